package broker

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// A partition with an old filter skips messages for good. So a request that names a filter succeeds only once every
// partition has that filter in its log, where later leaders find it too. A leader that is cut off from the metadata
// keeps the filter of its log, and a partition that is added later starts with the new one.

// filterUser says who needs a filter to be in force: an administrative request, or a worker.
type filterUser uint8

const (
	anyRequest filterUser = iota
	// anyWorker asks again after each failover, or with each receive. It waits for all partitions only while a change
	// is known to be unconfirmed, because one partition without a leader would otherwise stop every worker.
	anyWorker
)

// declaresFilter reports whether a request names the filter that the queue has, so that the request must wait until
// that filter is in force in every partition. A request with an older revision than the queue's is not applied, and so
// does not wait.
func declaresFilter(request, queue *protocol.SubscriptionSpec) bool {
	return settingrules.NamesFilter(queue, request.Match) && !settingrules.CompareQueueRevision(request.Settings, queue.Settings).Outdated()
}

// awaitsConfirmation reports whether the leaders have yet to confirm the filter of s, which may be nil.
func awaitsConfirmation(s *meta.Subscription) bool { return s != nil && s.Unconfirmed != 0 }

// confirmFilter waits until the leader of every partition has committed the queue's current filter. It then records
// that in the metadata, so that later requests need not ask.
func (m *clusterNode) confirmFilter(ctx context.Context, t *Topic, name string, _ filterUser) error {
	s := t.meta.Load().Subscription(name)
	if !awaitsConfirmation(s) {
		return nil
	}
	if _, err := m.callAll(ctx, t, &leaderRequest{Op: opReconcile, Sync: true}); err != nil {
		return unconfirmedFilter(t.name, name, protocol.NoQuorum, err, "millrace cluster status")
	}
	c := meta.ConfirmFilter{Topic: t.id, Generation: s.Generation, Change: s.Unconfirmed}
	_ = m.propose(ctx, t.name, meta.Command{ConfirmFilter: &c}) // the filter is in force; after a failure, the next request asks again
	return nil
}

// confirmFilter completes an interrupted change in every partition. A worker needs nothing here, because Consume
// repairs the partition that it reads.
func (standalone) confirmFilter(_ context.Context, t *Topic, name string, user filterUser) error {
	if user == anyWorker {
		return nil
	}
	t.subs.mu.Lock()
	defer t.subs.mu.Unlock()
	for _, p := range t.Partitions() {
		if !p.unreconciled.Load() {
			continue
		}
		if err := p.reconcileWithTable(); err != nil {
			return unconfirmedFilter(t.name, name, code.Of(err).Code, err, "millrace health")
		}
	}
	return nil
}

// unconfirmedFilter returns the error for a filter that is stored but not in force everywhere.
func unconfirmedFilter(topic, queue string, as protocol.Code, cause error, statusCommand string) *protocol.Error {
	return &protocol.Error{Code: as, Setting: "match",
		Detail: fmt.Sprintf("the filter of queue %s of topic %s is not in force in every partition yet: %s", queue, topic, code.Of(cause).Detail),
		Hint:   "repeat the request until it succeeds, and publish messages that only the new filter takes after that; see " + statusCommand}
}

// confirmRequestedFilter is the last step of a request that names a filter. If the request has changed the
// subscription, a failure becomes UNKNOWN_OUTCOME, because a refusal would say that nothing changed.
func (t *Topic) confirmRequestedFilter(ctx context.Context, name string, changed bool) error {
	err := t.broker.catalog.confirmFilter(ctx, t, name, anyRequest)
	if err == nil || !changed {
		return err
	}
	unknown := *code.Of(err)
	unknown.Code = protocol.UnknownOutcome // the change is stored, and reaches the other partitions when it can
	return &unknown
}

// requireAllPartitions refuses to change a filter on a standalone broker while a partition is unavailable. That
// partition would come back with the old filter.
func (t *Topic) requireAllPartitions(queue string) error {
	for _, p := range t.Partitions() {
		if err := p.PartLog().Unavailable(); err != nil {
			cause := code.Of(err)
			return &protocol.Error{Code: cause.Code, Setting: "match",
				Detail: fmt.Sprintf("the filter of queue %s was not changed, because partition %d is not served: %s", queue, p.number, cause.Detail),
				Hint:   "repeat the request when every partition is served; see millrace health"}
		}
	}
	return nil
}

// ConfirmFilter is called for a worker of the HTTP API or the gateway. It waits until a change of the queue's filter is
// in force in every partition, if one is known to be unconfirmed.
func (b *Broker) ConfirmFilter(ctx context.Context, topic, queue string) error {
	t, err := b.Topic(topic)
	if err != nil {
		return err
	}
	return b.catalog.confirmFilter(ctx, t, queue, anyWorker)
}

// FilterHeader returns the name of the header that a queue's filter reads, or "" if there is no such filter.
func (b *Broker) FilterHeader(topic, queue string) string {
	t, _ := b.find(topic)
	if t == nil {
		return ""
	}
	for _, value := range t.subs.byGen.Range {
		s := value.(*subscription)
		if pattern := s.pattern.Load(); s.name == queue && pattern != nil {
			return pattern.Header
		}
	}
	return ""
}
