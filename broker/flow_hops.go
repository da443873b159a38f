package broker

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// FlowHops asks the leader of the jobs' partition how each job's flow continues. The answers are empty, which ends the
// flow, if the topic or the queue was deleted. During an upgrade they are also empty if the leader does not know the
// request.
func (t topicHooks) FlowHops(ctx context.Context, jobs []jobwire.Link) ([]logindex.FlowHop, error) {
	gone := make([]logindex.FlowHop, len(jobs))
	target, exists := t.broker.topics.get(jobs[0].Topic)
	if !exists || target.id != jobs[0].TopicID {
		// A node whose metadata lags must not take a new topic for a deleted one.
		if err := t.broker.catalog.sync(ctx); err != nil {
			return nil, err
		}
		if target, exists = t.broker.topics.get(jobs[0].Topic); !exists || target.id != jobs[0].TopicID {
			return gone, nil
		}
	}
	reply, err := t.broker.catalog.call(ctx, target, jobs[0].Partition, &leaderRequest{Op: opFlowHops, Jobs: jobs})
	if errors.Is(err, protocol.UnknownSubscription) {
		return gone, nil
	}
	return reply.Hops, err
}
