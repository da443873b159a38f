package broker

import (
	"context"
	"errors"
	"maps"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/txn/txncommit"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// relay delivers a committed transaction's messages to one target partition. Until that succeeds, the source topic has
// the only copy. So after a failure it makes sure that the source has relayMark, which keeps it from being deleted
// while messages are undelivered.
func (m *clusterNode) relay(ctx context.Context, to txn.Target, d *txn.Delivery) error {
	err := m.deliver(ctx, to, d)
	if source := m.topics.withID(d.Source.Topic); err != nil && to.ID != d.Source.Topic && source != nil {
		_ = source.markRelaying() // version 0.2.0 may have decided them; the next attempt tries again
	}
	return err
}

// deliver passes a transaction's messages to their target partition, directly if this node leads it and otherwise
// through its leader. A target counts as deleted only after a sync, because this node may not have applied its creation
// yet.
func (m *clusterNode) deliver(ctx context.Context, to txn.Target, d *txn.Delivery) error {
	t := m.topics.withID(to.ID)
	if t == nil || !m.cluster.HasTopic(to.ID) {
		if err := m.sync(ctx); err != nil {
			return err
		}
		if !m.cluster.HasTopic(to.ID) {
			return txncommit.ErrTargetDeleted
		}
		if t = m.topics.withID(to.ID); t == nil {
			return code.AtTopic(to.Topic, errors.New("this node could not create the topic yet"))
		}
	}
	// Try the local partition first. If it turns out not to be served here, the call below goes to its leader.
	if p, err := t.Partition(to.Partition); err == nil {
		if err = p.receive(ctx, d); err == nil || p.PartLog().Unavailable() == nil && !errors.Is(err, protocol.NotLeader) {
			return err
		}
	}
	_, err := m.call(ctx, t, to.Partition, &leaderRequest{Op: opReceive, Partitions: int(to.Partition) + 1, frames: d.AppendTo(nil)})
	return err
}

// deletedTopics keeps those of ids that the current metadata does not have. It returns none if it cannot catch up.
func (m *clusterNode) deletedTopics(ctx context.Context, ids map[uint64]bool) map[uint64]bool {
	if m.sync(ctx) != nil {
		return nil
	}
	maps.DeleteFunc(ids, func(id uint64, _ bool) bool { return m.cluster.HasTopic(id) })
	return ids
}

// serveTransaction executes another node's request about a transaction at the partition's leader. opTransact decides a
// transaction here, opReceive stores the messages of one that was decided elsewhere, and opAdmit checks beforehand that
// they would be accepted. The remaining request, opRelease, lets transactions continue after a deletion of the topic
// was refused.
func (p *Partition) serveTransaction(ctx context.Context, r *leaderRequest) error {
	switch r.Op {
	case opTransact:
		var m txn.Request
		if _, err := m.Decode(p.topic.name, r.frames); err != nil {
			return err
		}
		return p.transact(ctx, &m)
	case opReceive:
		var d txn.Delivery
		if err := d.Decode(r.frames); err != nil {
			return err
		}
		return p.receive(ctx, &d)
	case opAdmit:
		return p.admitsOutput(r.Output, r.Source, r.Groups)
	}
	p.Transactions().Release()
	return nil
}
