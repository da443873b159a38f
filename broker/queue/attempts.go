package queue

import (
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// AttemptLimits returns a message's own limit on attempts, or 0 if it has none; see Config.OwnLimit. It is
// called only for messages that fail. nil = no message has one.
type AttemptLimits func(offset uint64) uint16

// LimitReader reads the limits of the leased messages [base, end), which have failed. After an error their outcome is
// not decided: a nack is refused with that error, and an expired lease lasts for another second. nil = no message has
// its own limit.
type LimitReader func(base, end uint64) (AttemptLimits, error)

// limitRetry is the time by which an error of a LimitReader prolongs an expired lease, in ns.
const limitRetry = int64(time.Second)

func (read LimitReader) of(base, end uint64) (AttemptLimits, error) {
	if read == nil {
		return nil, nil
	}
	return read(base, end)
}

// read adapts own to a LimitReader that never fails.
func (own AttemptLimits) read(_, _ uint64) (AttemptLimits, error) { return own, nil }

// limitOf returns the limit on attempts of the message at base: its own limit if it has one, and otherwise the queue's.
// The messages [base, stop) have the same limit, so the caller can record their failure as one range. stop is at most
// end.
func (q *Queue) limitOf(own AttemptLimits, base, end uint64) (limit uint16, stop uint64) {
	if own == nil {
		return q.c.MaxAttempts, end
	}
	limit, stop = own(base), base+1
	for stop < end && own(stop) == limit {
		stop++
	}
	return q.c.AttemptLimit(limit), stop
}

// defaultMaxAttempts is the limit of a queue that names none.
var defaultMaxAttempts = uint16(protocol.SettingMaxAttempts.Spec().Default)

// The Python library creates the queues of tasks with this name, and with this limit unless the application has one.
const (
	taskQueue       = "workers"
	taskMaxAttempts = 20
)

// purpose is what a queue holds, as far as that changes its limit on attempts.
type purpose uint8

const (
	forJobs        purpose = iota
	forTasks               // its default limit is taskMaxAttempts
	forDeadLetters         // they have nowhere else to go, so no limit applies
)

func purposeOf(topic string, spec *protocol.SubscriptionSpec) purpose {
	switch {
	case settingrules.IsLastStop(topic, spec):
		return forDeadLetters
	case spec.Name == taskQueue:
		return forTasks
	}
	return forJobs
}

// OwnLimit returns a message's own limit on attempts, given the one in its header. In the argument and the result,
// 0 means no limit.
//
// An ordered queue without a limit ignores the header, so that it never skips a job. A call is skipped anyway once it
// expires, and its caller waits to hear of the failure, so it has a limit in every queue.
func (c *Config) OwnLimit(header uint16, isCall bool) uint16 {
	neverSkips := c.Ordered && c.MaxAttempts == 0
	switch {
	case isCall:
		return max(header, 1)
	case neverSkips:
		return 0
	}
	return header
}

// AttemptLimit returns the limit on attempts of a message whose OwnLimit is own. In the argument and the result, 0
// means no limit.
//
// A publisher does not know every queue of its topic, so a message can lower a limit that a queue has chosen, but not
// raise it. The stored settings do not show whether a user asked for the default value, so a queue with the default
// counts as having chosen no limit.
func (c *Config) AttemptLimit(own uint16) uint16 {
	isDefault := c.MaxAttempts == defaultMaxAttempts || c.purpose == forTasks && c.MaxAttempts == taskMaxAttempts
	switch {
	case own == 0, c.purpose == forDeadLetters:
		return c.MaxAttempts
	case c.MaxAttempts == 0, isDefault:
		return own
	}
	return min(own, c.MaxAttempts)
}

// nack records a failed attempt for the leased messages that all describes. Each is retried after a delay, or dies if
// that was its last attempt. Messages may have their own limits on attempts, so there is one item for each range that
// shares a limit.
func (q *Queue) nack(all protocol.Settled, it *protocol.SettleItem, own AttemptLimits, now int64, rec *protocol.SettleRecord) {
	delay := int64(it.Millis) * 1e6
	if it.Millis == protocol.BackoffMillis {
		delay = q.c.backoff(all.Attempts, it.Base)
	}
	for base := all.Base; base < all.End(); {
		limit, end := q.limitOf(own, base, all.End())
		s := all
		s.Base, s.Records = base, uint32(end-base)
		q.markFailed(&s, protocol.SettledRetry, it.Reason, limit, now, delay)
		q.apply(&s)
		appendItem(rec, &s)
		base = end
	}
}
