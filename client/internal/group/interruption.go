package group

import "github.com/millrace-mq/millrace/client/internal/wire"

// This file slows the retries of a partition whose subscriptions are accepted but keep ending, as at an unreadable
// segment. Each partition has its own pause, so the member reads the others meanwhile.

// interruption is a series of subscriptions to one partition that have ended without progress.
type interruption struct {
	offset  uint64 // the claim's next offset when the series began
	backoff wire.Backoff
}

// noteInterruption records that a fault has ended the subscription of a claim, and delays the next one if that has
// happened before. An idle partition makes no progress that would show its recovery, so a series also ends once twice
// the longest pause has passed. The caller holds mu.
func (m *Member) noteInterruption(c *claim) {
	now := m.now()
	recent := now-c.retryAt <= int64(2*m.peer.BackoffHigh)
	repeated := c.interruption != nil && c.interruption.offset == c.next && recent
	c.retryAt = now
	if repeated {
		c.retryAt += int64(c.interruption.backoff.Next())
		return
	}
	c.interruption = &interruption{offset: c.next, backoff: m.peer.NewBackoff()}
}

// noteLostConnection counts the end of the connection as an interruption of each partition whose stored records were
// still to arrive. A broker closes the connection if it fails to send them, and cannot name the partition then.
func (m *Member) noteLostConnection() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range m.order {
		if c.sub != 0 && c.behind {
			m.noteInterruption(c)
		}
	}
}

// backOff delays the next subscription of a claim after an error, unless an interruption already delays it for longer.
// The caller holds mu.
func (m *Member) backOff(c *claim) {
	c.retryAt = max(c.retryAt, m.now()+int64(c.backoff.Next()))
}
