package group

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// This file keeps a member from working on partitions that may have moved. The coordinator moves none until a session
// after it last heard from the member. So each request that it accepts gives the member a lease, which counts from when
// the request was sent and ends a little before the session. Without a lease, the member keeps its claims but hands out
// no records, and the running call is cancelled.

const (
	errLeaseOver   possibleLoss = "the broker has not answered the member's heartbeats in time"
	errHandoffOver possibleLoss = "another member has waited too long for the partition"
)

// possibleLoss is why a member has ended a call by its own clock. It matches ErrFenced, but leaves out its text, because
// no other member may have taken over.
type possibleLoss string

func (e possibleLoss) Error() string { return "client: the partition may move, because " + string(e) }

func (possibleLoss) Unwrap() error { return ErrFenced }

// leaseLength returns how long an accepted request lets the member work. A new coordinator knows only the default
// session of the members that have not reached it yet, so a longer one does not count. The last sixth allows for a former
// coordinator that answers before it learns of its successor, and gives the handler time to stop.
func (m *Member) leaseLength() time.Duration {
	session := min(time.Duration(m.times.SessionMillis)*time.Millisecond, defaultSession)
	return session - session/6
}

// renewLease extends the lease until end, unless it lasts longer already. The caller holds mu.
func (m *Member) renewLease(end int64) {
	left := time.Duration(end - m.now())
	if left <= 0 || end <= m.leaseEnd.Load() || m.closed {
		return
	}
	wasOver := !m.leased()
	m.leaseEnd.Store(end)
	m.lapsed.Store(false)
	m.leaseTimer.Reset(left)
	if wasOver {
		concurrent.Wake(m.available)
	}
}

// leased reports whether the member's partitions are certainly still its own.
func (m *Member) leased() bool { return m.now() < m.leaseEnd.Load() }

// endLease runs when the lease should be over, and stops the work on the current batch or call.
func (m *Member) endLease() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.leased() { // it was renewed just now
		return
	}
	m.lapsed.Store(true)
	if m.cancelCall != nil {
		m.cancelCall(errLeaseOver)
	}
}

// noteRevoked notes until when the running call may keep a claim that the coordinator has asked for. The request may
// be a lease old, and endOverdueHandoff runs only once in a heartbeat. The caller holds mu.
func (m *Member) noteRevoked(c *claim) {
	if c.handOverBy == 0 {
		handoff := time.Duration(m.times.HandoffMillis) * time.Millisecond
		c.handOverBy = m.now() + int64(handoff-2*m.leaseLength())
	}
}

// endOverdueHandoff cancels the running call before the coordinator takes one of its partitions by force.
func (m *Member) endOverdueHandoff(now int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range m.ending {
		if overdue := c.handOverBy != 0 && now >= c.handOverBy; overdue && c.hasBatch && m.cancelCall != nil {
			m.cancelCall(errHandoffOver)
		}
	}
}

// leasedContext is the context of a call. It reads the clock whenever it is asked, because the handler of a process that
// was suspended can wake up before the lease's timer does.
type leasedContext struct {
	context.Context
	m      *Member
	cancel context.CancelCauseFunc
}

func (c leasedContext) Done() <-chan struct{} {
	c.checkLease()
	return c.Context.Done()
}

func (c leasedContext) Err() error {
	c.checkLease()
	return c.Context.Err()
}

func (c leasedContext) checkLease() {
	if !c.m.leased() {
		c.cancel(errLeaseOver)
	}
}
