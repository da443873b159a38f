package producer

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/protocol"
)

// This file restarts DeliveryTimeout while a producer makes progress. Over a slow link, the buffer may hold more than
// can be sent within the timeout. Its messages then wait for their turn, and a full buffer slows the caller.
// With WaitOnBacklog, the progress of a full topic's consumers counts too.

// checksPerTimeout is how often, within a DeliveryTimeout, a pipeline with messages looks at its connection's progress.
const checksPerTimeout = 4

// noteStored records that the broker has stored r. The caller holds mu.
func (l *pipeline) noteStored(r *produceRun, now int64) {
	l.progressedAt = now
	l.p.progressedAt.Store(now)
	if s := l.sender; s != nil {
		s.storedAt = now
		s.storedUpTo = max(s.storedUpTo, r.sentAt)
	}
}

// timeoutStart returns when the pipeline's DeliveryTimeout last restarted, or 0 if it never has. The progress of other
// partitions counts while the pipeline waits behind them. The caller holds mu.
func (l *pipeline) timeoutStart() int64 {
	if l.waitsForLink() {
		l.progressedAt = max(l.progressedAt, l.sender.storedAt)
	}
	return max(l.progressedAt, l.backlog.renewed)
}

// waitsForLink reports whether only earlier runs on its connection keep the pipeline waiting. That is not so if the
// partition refuses it, or if the broker has stored a run that was sent later. The caller holds mu.
func (l *pipeline) waitsForLink() bool {
	switch {
	case l.sender == nil || l.lastResult != nil:
		return false
	case l.inFlight.Len() > 0:
		return l.inFlight.All()[0].sentAt >= l.sender.storedUpTo
	}
	return l.inReadyList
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
	return p.cfg.Timeout - time.Duration(p.now()-at)
}

// noteBacklog records the result of a run, which is nil for success, for limitHolding. With WaitOnBacklog, messages may
// wait at a full topic for as long as consumers make progress. So a changed backlog in the refusal restarts
// DeliveryTimeout, and an unchanged one starts a check of the whole topic. The caller holds mu.
func (l *pipeline) noteBacklog(err error) {
	if !errors.Is(err, protocol.OutOfSequence) { // which follows the refusal of an earlier run
		l.lastResult = err
	}
	if !l.p.cfg.WaitOnBacklog {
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
	var b protocol.Backlog
	err := p.set.Link.Ask(ctx, protocol.OpTopicBacklog, topic, nil, &b)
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
