package workload

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// probeHeader marks the jobs of RequireDelivery.
const probeHeader = "probe"

// RequireDelivery publishes a job for each partition of each queue, and waits until a worker gets it. It lifts only what an
// operator has set to hold jobs back, so a queue that waits for anything else fails it. No other worker may be running.
func (e *Env) RequireDelivery(ctx context.Context) error {
	p, err := e.Connect(ctx, "prober")
	if err != nil {
		return err
	}
	var topics []string
	err = Eventually(ctx, func() error {
		topics = nil
		for t, err := range p.Topics(ctx) {
			if err != nil {
				return err
			}
			topics = append(topics, t.Name)
		}
		return nil
	})
	for _, topic := range topics {
		if err == nil {
			err = Eventually(ctx, func() error { return e.probeTopic(ctx, p, topic) })
		}
	}
	return err
}

// probeTopic works all queues of a topic at once, because each can keep the topic at its max_backlog.
func (e *Env) probeTopic(ctx context.Context, p *Process, topic string) error {
	var probes []*probe
	for info, err := range p.Subscriptions(ctx, topic) {
		if err != nil {
			return err
		}
		probes = append(probes, &probe{env: e, process: p, topic: topic, queue: info, delivered: map[uint32]bool{}})
	}
	producer, err := p.NewProducer()
	if err != nil {
		return err
	}
	defer producer.Close(ctx)
	var workers sync.WaitGroup
	defer workers.Wait()
	working, stop := context.WithCancel(ctx)
	defer stop()
	for _, q := range probes {
		if err := q.liftHolds(ctx); err != nil {
			return err
		}
		workers.Go(func() { q.work(working) })
	}
	for _, q := range probes {
		err := Eventually(ctx, func() error { return q.publishMissing(ctx, producer) })
		if err != nil {
			return err
		}
		e.Reach("queue probed")
	}
	return nil
}

// probe is the jobs that RequireDelivery publishes for one queue.
type probe struct {
	env     *Env
	process *Process
	topic   string
	queue   protocol.SubscriptionInfo
	sent    int

	mu        sync.Mutex
	delivered map[uint32]bool // by partition
}

// liftHolds ends a pause, the rates and a quiet period.
func (q *probe) liftHolds(ctx context.Context) error {
	spec := q.queue.Spec
	if spec.Settings.Paused() {
		if err := q.process.ResumeSubscription(ctx, q.topic, spec.Name); err != nil {
			return err
		}
	}
	change := protocol.SubscriptionSpec{Name: spec.Name}
	for _, id := range []protocol.SettingID{protocol.SettingRate, protocol.SettingKeyRate, protocol.SettingQuiet} {
		if spec.Settings.Get(id) != 0 {
			change.Settings = append(change.Settings, protocol.Setting{ID: id})
		}
	}
	if len(change.Settings) == 0 {
		return nil
	}
	_, err := q.process.AlterSubscription(ctx, q.topic, change)
	return err
}

// work acks every job until ctx ends. If it fails, no job is delivered, which is reported.
func (q *probe) work(ctx context.Context) {
	queue, err := q.process.Queue(q.topic, q.queue.Spec.Name, client.NoCreate())
	if err == nil {
		err = queue.Work(ctx, 4, func(_ context.Context, d *client.Delivery) error {
			if _, isProbe := d.Headers.Get(probeHeader); isProbe {
				q.mu.Lock()
				defer q.mu.Unlock()
				q.delivered[d.Partition] = true
			}
			return nil
		})
	}
	if ctx.Err() == nil {
		q.env.Note(q.process.Name, "cannot work %s of %s: %v", q.queue.Spec.Name, q.topic, err)
	}
}

// publishMissing publishes a job to each partition that has delivered none, and fails if there is such a partition.
func (q *probe) publishMissing(ctx context.Context, producer *client.Producer) (missing error) {
	headers := []client.Header{{Name: probeHeader, Value: []byte("yes")}}
	if name, values, filters := strings.Cut(q.queue.Spec.Match, "="); filters {
		first, _, _ := strings.Cut(values, ",")
		headers = append(headers, client.Header{Name: name, Value: []byte(strings.ReplaceAll(first, "*", "x"))})
	}
	for n := range uint32(len(q.queue.Partitions)) {
		q.mu.Lock()
		delivered := q.delivered[n]
		q.mu.Unlock()
		if delivered {
			continue
		}
		q.sent++
		key := fmt.Appendf(nil, "probe-%s-%d", q.queue.Spec.Name, q.sent)
		_, err := producer.Send(ctx, client.Message{Topic: q.topic, Partition: client.Partition(n), Key: key, Value: []byte("{}"), Headers: headers})
		missing = errors.Join(fmt.Errorf("queue %s of %s/%d delivers no new job", q.queue.Spec.Name, q.topic, n), err)
	}
	return missing
}
