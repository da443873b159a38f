package client

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/protocol"
)

// TopicMaxBacklog limits the messages that wait for the topic's slowest subscription or group; 0 means no limit.
// Producers wait at the limit.
func TopicMaxBacklog(messages int64) TopicOption {
	return topicCount(protocol.SettingMaxBacklog, messages)
}

// FailOnBacklog fails a message as soon as the broker refuses it because of max_backlog, instead of retrying until
// DeliveryTimeout. Later messages are still sent.
func FailOnBacklog() ProducerOption {
	return func(c *producerConfig) error {
		c.failOnBacklog = true
		return nil
	}
}

// WaitOnBacklog lets a producer slow to the pace of the topic's consumers. For a message that waits because of
// max_backlog, DeliveryTimeout starts again whenever the topic's backlog changes.
func WaitOnBacklog() ProducerOption {
	return func(c *producerConfig) error {
		c.waitOnBacklog = true
		return nil
	}
}

// backlogWait observes the progress of a full partition for WaitOnBacklog.
type backlogWait struct {
	refusal string // the detail of the last refusal, which states the backlog's size; "" = the partition is not full
	renewed int64  // when DeliveryTimeout last restarted, by the producer's clock
}

// changed records the result of a publish, and reports whether it shows that the backlog has changed.
func (w *backlogWait) changed(err error) bool {
	before := w.refusal
	if err == nil {
		w.refusal = ""
	} else if IsBacklogFull(err) {
		w.refusal = protocol.AsError(err).Detail
	}
	return w.refusal != before
}

// timeoutLeft returns the remainder of a DeliveryTimeout that restarted at the given time of the producer's clock. It
// returns 0 if at is 0, which means no restart.
func (p *Producer) timeoutLeft(at int64) time.Duration {
	if at == 0 {
		return 0
	}
	return p.cfg.timeout - time.Duration(p.now()-at)
}

// noteBacklog records the result of a run, which is nil for success, for limitHolding. With WaitOnBacklog, messages may
// wait at a full topic for as long as consumers make progress. So a changed backlog in the refusal restarts
// DeliveryTimeout, and an unchanged one starts a check of the whole topic. The caller holds mu.
func (l *pipeline) noteBacklog(err error) {
	if !errors.Is(err, protocol.OutOfSequence) { // which follows the refusal of an earlier run
		l.lastResult = err
	}
	if !l.p.cfg.waitOnBacklog {
		return
	}
	if l.backlog.changed(err) {
		l.backlog.renewed = l.p.now()
		l.topic.noteProgress()
	} else if IsBacklogFull(err) { // the consumers may be busy with other partitions
		l.backlog.renewed = l.topic.progressedAt.Load()
		l.topic.measure()
	}
}

// noteProgress records that the backlog of a full topic has changed just now, which restarts the timeouts of
// WaitOnBacklog.
func (t *topic) noteProgress() {
	now := t.p.now()
	t.progressedAt.Store(now)
	t.p.progressedAt.Store(now)
}

// measure asks the broker in the background for the whole topic's backlog, and counts a change as progress for
// WaitOnBacklog. One partition can stay full while the consumers work on others. At most one request is in flight.
func (t *topic) measure() {
	if !t.measuring.CompareAndSwap(false, true) {
		return
	}
	go func() {
		defer t.measuring.Store(false)
		if t.p.backlogChanged(context.Background(), t.name, &t.backlog) {
			t.noteProgress()
		}
	}()
}

// backlogChanged stores a topic's current backlog in last, and reports whether the value changed.
func (p *Producer) backlogChanged(ctx context.Context, topic string, last *uint64) bool {
	b, err := p.c.Backlog(ctx, topic)
	if err != nil || b.Messages == *last {
		return false
	}
	*last = b.Messages
	return true
}

// limitHolding returns the limit, such as max_backlog, that last refused the producer in a topic of the given messages.
// It returns nil if no limit did. AckAndSend uses it when a publish has timed out, to learn whether the cause was a
// limit that is worth waiting for.
func (p *Producer) limitHolding(messages []Message) error {
	for _, t := range p.allTopics() {
		if !slices.ContainsFunc(messages, func(m Message) bool { return m.Topic == t.name }) {
			continue
		}
		for _, l := range t.allPipelines() {
			p.mu.Lock()
			last := l.lastResult
			p.mu.Unlock()
			if queue.IsLimit(last) {
				return last
			}
		}
	}
	return nil
}

// IsBacklogFull reports whether a message was not stored because its partition had reached max_backlog.
func IsBacklogFull(err error) bool {
	e, ok := errors.AsType[*protocol.Error](err)
	return ok && e.Code == protocol.Throttled && e.Setting == protocol.SettingMaxBacklog.Spec().Name
}

// Backlog measures a topic's backlog as max_backlog counts it, also if the topic has no limit.
func (c *Client) Backlog(ctx context.Context, topic string) (b protocol.Backlog, err error) {
	if err := protocol.ValidTopic(topic); err != nil {
		return b, err
	}
	reply, err := c.link.Request(ctx, protocol.OpTopicBacklog, 0, topic, nil)
	if err == nil {
		err = b.Decode(reply)
	}
	return b, err
}

// PauseSubscription stops the leasing of a subscription's messages until ResumeSubscription. DescribeSubscription
// reports it in Spec.Settings.Paused.
func (c *Client) PauseSubscription(ctx context.Context, topic, name string) error {
	return c.setPaused(ctx, protocol.OpSubscriptionPause, topic, name)
}

// ResumeSubscription ends a pause. It does nothing if the subscription is not paused.
func (c *Client) ResumeSubscription(ctx context.Context, topic, name string) error {
	return c.setPaused(ctx, protocol.OpSubscriptionResume, topic, name)
}

// setPaused implements PauseSubscription and ResumeSubscription; op says which.
func (c *Client) setPaused(ctx context.Context, op protocol.Opcode, topic, name string) error {
	if err := errors.Join(protocol.ValidTopic(topic), protocol.ValidGroup(name)); err != nil {
		return err
	}
	return c.link.Ask(ctx, op, topic, &protocol.SubscriptionName{Name: name}, nil)
}
