package gate

import (
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// checkTxnAdd requires the right to write to each topic. An open transaction can delay a topic's retention.
func checkTxnAdd(g *Gate, r *Request) error {
	var m txn.Add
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

// checkTxnOffsets authorizes a transaction to commit a group's offsets. It requires what COMMIT does: the right to read
// each of the topics, and the group.
func checkTxnOffsets(g *Gate, r *Request) error {
	var m txn.Offsets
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

// checkTxnForce authorizes an operator's request to end a transaction. Ending it in only one partition needs the right
// admin, because the other partitions may end it differently, and because the request names a producer that need not
// belong to the transactional ID that was authorized.
func checkTxnForce(g *Gate, r *Request) error {
	var m txn.Force
	if err := m.Decode(r.Args); err != nil || !m.InPartition() {
		return err
	}
	return g.require(r, protocol.RightAdmin, access.ResourceCluster, "")
}

// forceText describes a TXN_FORCE for the audit log.
func forceText(id string, m *txn.Force) string {
	switch {
	case !m.InPartition():
		return "abort " + id
	case m.Commit:
		return fmt.Sprintf("commit in %s %s", m.Partition, id)
	}
	return fmt.Sprintf("abort in %s %s", m.Partition, id)
}
