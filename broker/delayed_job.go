package broker

import (
	"context"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// CancelDelayedJob cancels a delayed message in one queue, and waits for the commit. It reports false if the message is
// no longer waiting there.
func (p *Partition) CancelDelayedJob(ctx context.Context, m *jobwire.DelayedJob) (done bool, err error) {
	if err := p.topic.broker.RequireLevel(meta.LevelDelayedCancels); err != nil {
		return false, err
	}
	s := p.topic.findSubscription(m.Queue)
	if s == nil {
		return false, partition.NoSubscription(p.topic.name, m.Queue)
	}
	return p.Delays().CancelJob(ctx, m, s.generation)
}
