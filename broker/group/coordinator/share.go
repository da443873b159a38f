package coordinator

import (
	"context"

	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// executeShare executes a request about Kafka's share groups, whose members consume a queue. It first confirms that
// this node still coordinates the groups.
func (s *Groups) executeShare(ctx context.Context, name string, q *kafkawire.GroupCall) (kafkawire.GroupReply, error) {
	if err := s.confirmCoordinator(ctx); err != nil {
		return kafkawire.GroupReply{}, err
	}
	if !s.coordinates() {
		return kafkawire.GroupReply{}, errNotCoordinator
	}
	return s.shares.Serve(ctx, name, q)
}

// isConsumerGroup reports whether a consumer group has members or offsets.
func (s *Groups) isConsumerGroup(name string) bool {
	members := 0
	if g := s.lockExisting(name); g != nil {
		members = g.machine.Members() + g.classic.Status().Members
		g.unlock()
	}
	topics, _ := s.topicsToDescribe(name, nil) // an unrelated partition without a leader must not block a new share group
	return members > 0 || len(topics) > 0
}
