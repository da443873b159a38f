package broker

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/filters"
	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// admitFlow checks a transaction that ends a job and continues its flow, and prepares the flow's records. A next step
// in another topic is refused if its queue does not exist or would filter the step out, because the flow could then
// never finish. The transaction's messages have already been admitted.
func (p *Partition) admitFlow(ctx context.Context, m *txn.Request) error {
	var e flow.Ending
	if err := e.Decode(m.Flow, len(m.Outputs)); err != nil {
		return err
	}
	if e.Kind == flow.KindThen && m.Outputs[e.Output].Target.Topic != p.topic.name {
		next, err := p.topic.broker.Topic(m.Outputs[e.Output].Target.Topic)
		if err != nil {
			return err
		}
		s := next.findSubscription(e.Queue)
		if s == nil { // nobody could wait for the chain
			return partition.NoSubscription(next.name, e.Queue)
		}
		if p := s.pattern.Load(); p != nil && !filters.Accepts(p, lastHeaders(m.Outputs[e.Output].Frames)) {
			return flow.Refusal("queue %q of topic %s would never run the step, because its filter does not match the step's header %q", e.Queue, next.name, p.Header)
		}
	}
	return p.Flows().Prepare(m, &e, stepTargets{ctx, p, &m.Input})
}

// stepTargets implements flows.OtherTopics for one request.
type stepTargets struct {
	ctx    context.Context
	source *Partition
	input  *txn.Input
}

func (s stepTargets) PartitionOfKey(topic string, key []byte) (partition uint32, ok bool) {
	t, err := s.source.topic.broker.Topic(topic)
	if err != nil || t.replacesByKey() {
		return 0, false
	}
	return t.Settings().KeyHash.Partition(key, uint32(len(t.Partitions()))), true
}

func (s stepTargets) Admit(output *txn.Output) error {
	const ofFlow = true
	source := s.source.BacklogLimiter().AsSource(s.input, output.Target.Topic)
	return s.source.topic.broker.admitOutput(s.ctx, output, source, ofFlow)
}

// replacesByKey reports whether a message replaces older ones of its key, through compaction or in a queue with latest.
func (t *Topic) replacesByKey() bool {
	for _, value := range t.subs.byGen.Range {
		if value.(*subscription).latest.Load() {
			return true
		}
	}
	return t.Settings().Cleanup&protocol.CleanupCompact != 0
}

// lastHeaders returns the headers of the last message in frames, which have been verified. admitFlow uses them to check
// that a queue's filter would accept the next step of a flow.
func lastHeaders(frames []byte) (headers protocol.Headers) {
	for len(frames) > 0 {
		var f protocol.Frame
		f, frames = txn.CutFrame(frames)
		for it := protocol.Records(f); it.Next(); {
			headers = it.Record.Headers
		}
	}
	return headers
}

// findSubscription returns the subscription of a name, or nil. It avoids subs.mu, which a change of the subscriptions
// holds while it waits for the disk.
func (t *Topic) findSubscription(name string) *subscription {
	for _, value := range t.subs.byGen.Range {
		if s := value.(*subscription); s.name == name {
			return s
		}
	}
	return nil
}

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
