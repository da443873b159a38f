package queue

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// This file keeps a delivery from losing an attempt when a limit of the broker refuses its settlement.

// settlePause is how long a partition sends no SETTLE after a limit has refused one.
const settlePause = 100 * time.Millisecond

// followUpPause is the time between the tries of a delivery that has stored follow-ups.
const followUpPause = 500 * time.Millisecond

// IsLimit reports whether a limit has refused a request on a connection that still works.
func IsLimit(err error) bool {
	return rpc.IsLimited(err) && !errors.Is(err, wire.ErrDisconnected)
}

// CountFollowUps adds n to the messages that may have been stored for d outside a transaction.
func CountFollowUps(d *Delivery, n int) {
	d.from.mu.Lock()
	defer d.from.mu.Unlock()
	d.followUps += n
}

// keepsAttempt reports whether d should be snoozed, which costs no attempt, if it stays unsettled. That is so if a
// limit has refused its settlement and it has stored no follow-ups. With follow-ups, every run of the job would store
// them again, and only the limit on attempts bounds that. The caller holds mu.
func (d *Delivery) keepsAttempt() bool { return d.limit != nil && d.followUps == 0 }

// WaitAtLimit decides whether to repeat a request of AckAndSend that a limit of the broker has refused with err, and
// pauses first if so. Normally such a job is snoozed, but one that has stored follow-up messages would store them
// again. So that job retries for as long as its lease and its handler's timeout allow.
func WaitAtLimit(ctx context.Context, d *Delivery, err error) (repeat bool) {
	if !IsLimit(err) {
		return false
	}
	c := d.from
	c.logLimit(err)
	c.mu.Lock()
	repeat = d.followUps > 0 && c.checkSettle(d, protocol.SettleAck) == nil && c.hasTimeUntil(d, c.now()+int64(followUpPause))
	if repeat {
		d.abandoned = false // the application is still trying, so keep extending the lease, and do not snooze the job
	}
	c.mu.Unlock()
	if repeat && concurrent.Sleep(ctx, followUpPause) != nil {
		FailedWith(d, err)
		return false
	}
	return repeat
}

// limitReason describes a refusal for the job's trace and status. It omits the broker's text, which can name a topic,
// group or user that their readers may not see.
func limitReason(err error) error {
	e := protocol.AsError(err)
	reason := flow.LimitPrefix + e.Code.Name()
	if e.Setting != "" {
		reason += " (" + e.Setting + ")"
	}
	return errors.New(reason)
}

// limitDetail describes a refusal for the log. The text of an error does not always have its setting.
func limitDetail(err error) error {
	e := protocol.AsError(err)
	if strings.Contains(e.Error(), e.Setting) {
		return fmt.Errorf("%s%w", flow.LimitPrefix, e)
	}
	return fmt.Errorf("%s%w (%s)", flow.LimitPrefix, e, e.Setting)
}

// logLimit logs a refusal, unless another was logged recently.
func (c *consumer) logLimit(err error) {
	c.mu.Lock()
	due := c.throttle.takeLogTurn(c.now())
	c.mu.Unlock()
	if due {
		c.peer.Log.Warn("a limit of the broker delays jobs", "topic", c.cfg.Topic, "subscription", c.cfg.Spec.Name,
			"reason", limitDetail(err))
	}
}

// noteFailure records why d is not settled, and whether a limit is to blame. An error that is no answer of the broker,
// such as the handler's deadline, leaves an earlier refusal by a limit in force. The caller holds mu.
func (c *consumer) noteFailure(d *Delivery, err error) {
	d.endErr = err
	switch {
	case IsLimit(err):
		d.limit = err
		c.throttle.refused(c.now())
	case !rpc.IsInterrupted(err) && !errors.Is(err, protocol.UnknownOutcome):
		d.limit = nil
	}
}

// limitVerdict returns the verdict that snoozes a delivery whose last settlement a limit has refused. The caller holds
// mu.
func (c *consumer) limitVerdict(d *Delivery) *verdict {
	delay := c.throttle.delay(c.now())
	return &verdict{verb: protocol.SettleSnooze, millis: millisOf(int64(delay)), err: limitReason(d.limit)}
}

// snoozeIfLimited replaces a handler's error with a snooze if a limit has refused the handler's last settlement, so
// that the job loses no attempt. The error need not wrap the refusal. A panic or an explicit verdict is returned
// unchanged.
func (c *consumer) snoozeIfLimited(d *Delivery, err error) error {
	if err == nil {
		return nil
	}
	_, panicked := errors.AsType[*PanicError](err)
	_, chosen := errors.AsType[*verdict](err)
	c.mu.Lock()
	defer c.mu.Unlock()
	if !d.keepsAttempt() || panicked || chosen {
		return err
	}
	return c.limitVerdict(d)
}

// snoozeAbandoned snoozes the deliveries that the application has left unsettled after a refusal by a limit, before
// their leases end. The caller holds mu, and calls send afterwards.
func (c *consumer) snoozeAbandoned(now int64) {
	for i := len(c.held) - 1; i >= 0 && !c.closed; i-- { // backwards, because a deleted topic's delivery is freed at once
		d := c.held[i]
		leftAtLimit := d.keepsAttempt() && d.abandoned && d.state == seen
		endsSoon := c.shuttingDown || d.deadline-now <= int64(d.lease.part.visibility)/4
		if leftAtLimit && endsSoon {
			v := c.limitVerdict(d)
			d.ownSettle = settle{verb: v.verb, millis: v.millis, reason: ReasonOf(v), byApp: true}
			c.enqueueDelivery(d)
		}
	}
}

// hasTimeUntil reports whether both the lease and the handler of d safely last until then. The caller holds mu.
func (c *consumer) hasTimeUntil(d *Delivery, then int64) bool {
	leaseLasts := c.autoExtends(d, then) || d.deadline-then > int64(d.lease.part.visibility)/2
	handlerLasts := d.timeout == 0 || then-d.handed < int64(d.timeout-c.cfg.Grace)
	return leaseLasts && handlerLasts && !d.lost()
}

// repeatsAtLimit reports whether the consumer itself sends a settlement again after a limit of the broker has refused
// it. It does unless a caller gets the refusal and can decide; THROTTLED is repeated even then. During shutdown, only
// settlements of the application are repeated. A snooze is no alternative, because the broker would refuse it too. The
// caller holds mu.
func (c *consumer) repeatsAtLimit(s *settle, refusal error) bool {
	if c.shuttingDown && !s.byApp {
		return false
	}
	// A callback cannot pause and try again. That of a release ends a command, which must not wait for disk space.
	returnsRefusal := s.wait != nil || s.then != nil && s.verb == protocol.SettleRelease
	return !returnsRefusal || errors.Is(refusal, protocol.Throttled)
}

// pauseSettles stops sending the acks and other settlements of the partition p for settlePause, after a limit of the
// broker has refused one. Repeating them at once would only spin. The caller holds mu.
func (c *consumer) pauseSettles(p *queuePart) {
	if p.settlesPaused {
		return
	}
	p.settlesPaused = true
	time.AfterFunc(settlePause, func() {
		c.mu.Lock()
		p.settlesPaused = false
		c.mu.Unlock()
		c.send()
	})
}
