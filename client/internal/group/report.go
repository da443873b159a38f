package group

import (
	"cmp"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// This file tells the coordinator what holds up a member of Work: records that fail, and a call that does not return.

// A call is stuck once it has run for stuckAfter, and for stuckFactor times as long as the last one that succeeded. Until
// one has, it gets firstStuckAfter, which is how long the broker lets any group go without a commit.
const (
	stuckAfter      = 15 * time.Second
	stuckFactor     = 3
	firstStuckAfter = 40 * time.Second
)

// runningCall is the call of the handler that has not returned yet. The zero value means none.
type runningCall struct {
	claim   *claim // of its first record
	offset  uint64
	since   int64
	stuckAt int64
}

func (r *runningCall) stuck(now int64) bool { return r.claim != nil && now >= r.stuckAt }

// forgetCall notes that the handler has returned, and withdraws a report of it. The caller holds mu.
func (m *Member) forgetCall() {
	if m.call.stuck(m.now()) {
		m.failuresChanged = true
		concurrent.Wake(m.wake)
	}
	m.call = runningCall{}
}

// holdUpCause is why a claim cannot continue.
type holdUpCause struct {
	kind   string // see protocol.GroupFailure
	skipTo uint64
	err    error
}

// failure is a record that holds up a claim.
type failure struct {
	offset   uint64
	attempts int
	since    int64
	text     string
	kind     string
	skipTo   uint64
}

func millisSince(then, now int64) uint64 { return uint64(time.Duration(now - then).Milliseconds()) }

// noteHoldUp is called each time that the record at offset has failed alone or could not be read, with the number of
// such attempts. When it no longer holds up the claim, cause is nil. There is no such last call if the member gives up
// or loses the claim first. It must not block.
func (m *Member) noteHoldUp(c *claim, offset uint64, attempts int, cause *holdUpCause) {
	var next *failure
	if cause != nil {
		text := queue.ReasonOf(cause.err)
		if cause.kind == protocol.FailingLetter { // it begins with the broker's refusal, which must stay whole
			text = display.Clip(text, protocol.MaxFailingError)
		}
		text = queue.Shorten(display.ErrorLine(text), protocol.MaxFailingError)
		next = &failure{offset: offset, attempts: attempts, since: m.failingSince(c, offset), text: text}
		next.kind, next.skipTo = cause.kind, cause.skipTo
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	sameRecord := next != nil && c.failure != nil && c.failure.offset == offset
	c.failure = next
	if !sameRecord { // further attempts are reported with the next heartbeat
		m.failuresChanged = true
		concurrent.Wake(m.wake)
	}
}

// failingSince returns when the record at offset first failed alone, or the present time if it has not.
func (m *Member) failingSince(c *claim, offset uint64) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if c.failure != nil && c.failure.offset == offset {
		return c.failure.since
	}
	return m.now()
}

// reportFailures sends the records that hold up partitions to the coordinator, if they have changed. With repeat it
// also sends a list that has not, because the coordinator forgets it in a reconnect or a failover.
func (m *Member) reportFailures(now int64, repeat bool) {
	if !m.joined || m.leaveSent {
		return
	}
	msg := protocol.GroupFailing{Member: m.id}
	m.mu.Lock()
	changed := m.failuresChanged
	m.failuresChanged = false
	if changed || repeat {
		msg.Items = m.failures(now)
	}
	m.mu.Unlock()
	if !changed && len(msg.Items) == 0 {
		return
	}
	// The list only informs operators, so a refusal changes nothing.
	m.conn.Start(&wire.Call{Then: func(*wire.Call) {}}, protocol.OpGroupFailing, 0, m.cfg.Group, msg.AppendTo(nil))
}

// failures lists the records that have failed the longest, as many as one request takes. The caller holds mu.
func (m *Member) failures(now int64) (list []protocol.GroupFailure) {
	for _, c := range m.order {
		f := c.failure
		if r := &m.call; r.claim == c && r.stuck(now) {
			f = &failure{offset: r.offset, attempts: 1, since: r.since, kind: protocol.FailingRunning}
			f.text, f.skipTo = "the call has not returned", r.offset+1
		}
		if f != nil {
			list = append(list, protocol.GroupFailure{
				Topic: c.topic, Partition: c.partition, Epoch: c.epoch, Offset: f.offset,
				Attempts: uint32(f.attempts), AgeMillis: millisSince(f.since, max(now, f.since)), Error: f.text,
				Kind: f.kind, SkipTo: f.skipTo, OwnOffsets: m.cfg.Load != nil,
			})
		}
	}
	slices.SortFunc(list, func(a, b protocol.GroupFailure) int { return cmp.Compare(b.AgeMillis, a.AgeMillis) })
	return list[:min(len(list), protocol.MaxGroupFailing)]
}
