package broker

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/leadercall"
	"github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
)

// forwardTransaction passes a transaction to the leader of its source. Unlike call it does not repeat a request that
// may have taken effect, because only the client knows whether it can.
func (m *member) forwardTransaction(ctx context.Context, t *Topic, n uint32, encoded []byte) error {
	return leadercall.Policy{Patience: time.Second}.Retry(ctx, leadercall.Once, func() error {
		_, err := m.send(ctx, t, n, &leaderRequest{Op: opTransact, Partitions: len(t.Partitions()), frames: encoded})
		return leadercall.Interrupted("the partition's leader did not answer", err)
	})
}

// admitRemote asks the leader of a target whether it has room for a share.
func (m *member) admitRemote(ctx context.Context, t *Topic, n uint32, run protocol.Run) error {
	ctx, cancel := context.WithTimeout(ctx, clusterTimeout)
	defer cancel()
	run.Bytes = nil
	_, err := m.call(ctx, t, n, &leaderRequest{Op: opAdmit, Partitions: len(t.Partitions()), Share: run})
	return err
}

// relay is Broker.deliver. Only the committed metadata can tell that a topic is deleted: this node may not have applied
// its creation.
func (m *member) relay(ctx context.Context, to txn.Target, d *txn.Delivery) error {
	t := m.topicByID(to.ID)
	if t == nil || !m.cluster.HasTopic(to.ID) {
		if err := m.sync(ctx); err != nil {
			return err
		}
		if !m.cluster.HasTopic(to.ID) {
			return partition.ErrTargetDeleted
		}
		if t = m.topicByID(to.ID); t == nil {
			return atTopic(to.Topic, errors.New("this node could not create the topic yet"))
		}
	}
	if p, err := t.Partition(to.Partition); err == nil {
		if err = p.receive(ctx, d); err == nil || p.Unavailable() == nil && !errors.Is(err, protocol.NotLeader) {
			return err
		}
	}
	_, err := m.call(ctx, t, to.Partition, &leaderRequest{Op: opReceive, Partitions: int(to.Partition) + 1, frames: d.AppendTo(nil)})
	return err
}

// serveTransaction is serve for the requests of transactions.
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
		return p.core.Admits(r.Share)
	}
	p.core.ReleaseTransactions()
	return nil
}
