package gate

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/message/txncall"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// checkTxnAdd requires the right to write to each topic. An open transaction can delay a topic's retention.
func checkTxnAdd(g *Gate, r *Request) error {
	var m txncall.Add
	if err := m.Decode(r.Args); err != nil {
		return err
	}
	for _, p := range m.Partitions {
		if err := g.require(r, protocol.RightWrite, access.ResourceTopic, p.Topic); err != nil {
			return err
		}
	}
	return nil
}

// checkTxnOffsets requires the rights of COMMIT.
func checkTxnOffsets(g *Gate, r *Request) error {
	var m txncall.Offsets
	if err := m.Decode(r.Args); err != nil {
		return err
	}
	for _, it := range m.Items {
		if err := g.require(r, protocol.RightRead, access.ResourceTopic, it.Partition.Topic); err != nil {
			return err
		}
	}
	return g.require(r, protocol.RightRead, access.ResourceGroup, m.Group)
}

// checkTxnForce leaves the ending of a transaction in one partition to admins, because it can tear the transaction,
// and names a producer that need not belong to the ID in the key.
func checkTxnForce(g *Gate, r *Request) error {
	var m txncall.Force
	if err := m.Decode(r.Args); err != nil || !m.InPartition() {
		return err
	}
	return g.require(r, protocol.RightAdmin, access.ResourceCluster, "")
}

// forceText describes a TXN_FORCE for the audit log.
func forceText(id string, m *txncall.Force) string {
	switch {
	case !m.InPartition():
		return "abort " + id
	case m.Commit:
		return fmt.Sprintf("commit in %s %s", m.Partition, id)
	}
	return fmt.Sprintf("abort in %s %s", m.Partition, id)
}
