package broker

import (
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/internal/message/flow"
	"github.com/millrace-mq/millrace/internal/message/txn"
)

// admitFlow refuses the ending of a job unless it can work. The shares have been admitted.
func (p *Partition) admitFlow(m *txn.Request) error {
	var e flow.Ending
	if err := e.Decode(m.Flow, len(m.Shares)); err != nil {
		return err
	}
	if err := p.topic.broker.requireLevel(meta.LevelFlows); err != nil {
		return err
	}
	if e.Kind == flow.KindThen && m.Shares[e.Share].Target.Topic != p.topic.name {
		next, err := p.topic.broker.Topic(m.Shares[e.Share].Target.Topic)
		if err != nil {
			return err
		}
		if !next.hasSubscription(e.Queue) { // nobody could wait for the chain
			return partition.NoSubscription(next.name, e.Queue)
		}
	}
	return partition.Flows(p.core).Prepare(m, &e)
}

// hasSubscription takes no lock, which a change of the subscriptions holds while it appends.
func (t *Topic) hasSubscription(name string) (found bool) {
	t.subs.byGen.Range(func(_, s any) bool {
		found = s.(*subscription).name == name
		return !found
	})
	return found
}
