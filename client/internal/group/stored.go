package group

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// This file moves claims to the offsets that the application has stored; see Config.Load. The loop does it between
// batches, so the application's function never runs at the same time as its handler.

var errUnknownIdentity = errors.New("the topic was deleted, or the member is not connected")

// maxLoadPause limits the pause after loads that keep blocking.
const maxLoadPause = time.Minute

// loadTrouble is what failed loads have left in a claim. The zero value means none.
type loadTrouble struct {
	attempts int
	due      int64 // earliest time of the next
	backoff  wire.Backoff
}

// refusal is the error for an offset that was loaded, but from which reading would give wrong results.
type refusal struct {
	offset uint64
	reason string
}

func (r *refusal) Error() string { return r.reason }

// loadOffsets calls Config.Load for the claims that wait for it, until one fails. It returns the time until the next
// attempt, or 0 if none is needed.
func (m *Member) loadOffsets(ctx context.Context) (wait time.Duration) {
	if m.cfg.Load == nil {
		return 0
	}
	var ids map[string]uint64
	for _, c := range m.awaitingLoad() {
		began := m.now()
		if due := max(m.loads.due, c.loading.due); due > began {
			return time.Duration(due - began)
		}
		if ids == nil {
			ids = make(map[string]uint64)
		}
		err := m.loadOffset(ctx, c, ids)
		if ctx.Err() != nil {
			return 0
		}
		if err == nil {
			m.loads.succeed()
			continue
		}
		m.failLoad(c, time.Duration(m.now()-began), err)
		return minCallPause // the other partitions get a turn
	}
	return 0
}

// failLoad reports that a claim waits for its offset, and delays its next load. All partitions wait during a load, so
// the pause grows with the time that this one took.
func (m *Member) failLoad(c *claim, took time.Duration, cause error) {
	t, now, offset := &c.loading, m.now(), c.stored
	if r, refused := errors.AsType[*refusal](cause); refused {
		offset = r.offset
	} else {
		m.loads.fail(now)
	}
	if t.attempts == 0 {
		t.backoff = wire.NewBackoff(minRecordPause, maxRecordPause)
	}
	t.attempts++
	t.due = now + int64(max(t.backoff.Next(), min(took*time.Duration(t.attempts), maxLoadPause)))
	m.mu.Lock()
	c.heldUp = true
	m.mu.Unlock()
	queue.VisibleLog(m.peer).Error("millrace: the group has no usable stored offset, and the partition waits",
		"group", m.cfg.Group, "partition", c.name(), "attempts", t.attempts, "err", cause)
	m.noteHoldUp(c, offset, t.attempts, &holdUpCause{protocol.FailingResume, 0, fmt.Errorf("ResumeFrom: %w", cause)})
}

// awaitingLoad lists the claims whose offsets must be loaded, in the order in which they are due.
func (m *Member) awaitingLoad() (list []*claim) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range m.order {
		inquiring := c.inquiry != nil && !c.inquiry.done.Load()
		if c.loadDue && c.announced && c.phase == held && !inquiring {
			list = append(list, c)
		}
	}
	slices.SortStableFunc(list, func(a, b *claim) int { return cmp.Compare(a.loading.due, b.loading.due) })
	return list
}

// loadOffset loads the offset of a claim, and moves the claim if that is not the expected one. If the broker must be
// asked first, the claim waits, and the next call takes the answer.
func (m *Member) loadOffset(ctx context.Context, c *claim, ids map[string]uint64) error {
	if c.inquiry != nil {
		offset, err := m.conclude(c)
		if err != nil {
			return err
		}
		return m.adopt(c, offset)
	}
	offset, err := m.callLoad(ctx, c, ids)
	if err != nil {
		return err
	}
	if !m.needsInquiry(c, offset) {
		return m.adopt(c, offset)
	}
	c.inquiry = &inquiry{offset: offset}
	go m.inquire(c, c.inquiry)
	return nil
}

// callLoad calls Config.Load. ids has the topics that were identified since the claim was assigned.
func (m *Member) callLoad(ctx context.Context, c *claim, ids map[string]uint64) (offset uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, m.peer.RequestTimeout)
	defer cancel()
	defer context.AfterFunc(m.life, cancel)()
	if c.key == "" {
		id, err := m.identify(ctx, c.topic, ids)
		if err != nil {
			return 0, err
		}
		c.key = fmt.Sprintf("%s/%s/%d/%016x", m.cfg.Group, c.topic, c.partition, id)
	}
	load := func(ctx context.Context, c *claim) (err error) {
		offset, err = m.cfg.Load(ctx, c.topic, c.partition, c.key)
		return err
	}
	m.busy.Store(true) // checkStuck also times this function
	err = queue.Call(ctx, load, c)
	m.noteStep()
	m.busy.Store(false)
	if err == nil && offset > math.MaxInt64 {
		err = fmt.Errorf("%d is not an offset; return 0 if none is stored", int64(offset))
	}
	return offset, err
}

// adopt lets a claim go on from a loaded offset.
//
// Errors: *refusal.
func (m *Member) adopt(c *claim, offset uint64) error {
	if r := m.refusalOf(c); r != nil && r.offset == offset {
		return r
	}
	delete(m.beyondEnd, c.key)
	if c.loading.attempts > 0 {
		m.noteHoldUp(c, offset, c.loading.attempts, nil)
		c.loading = loadTrouble{}
	}
	if m.place(c, offset) {
		c.stored, c.fromZero = offset, offset == 0
		c.damage, c.removed = wire.Damage{}, nil
		m.endTrouble(c)
		m.send()
	}
	return nil
}

// refusalOf returns the stored offset that a claim must not start from, or nil.
func (m *Member) refusalOf(c *claim) *refusal {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !c.wouldRepeat {
		return m.beyondEnd[c.key]
	}
	return m.refuseZero(c, fmt.Sprintf("the group has committed %d", c.lastCommit()))
}

// refuseZero is the refusal to begin a claim at the start of its log, because that may repeat records.
func (m *Member) refuseZero(c *claim, why string) *refusal {
	return &refusal{reason: fmt.Sprintf("0 is stored, but %s; store the right offset "+
		"under the key %s, or handle all records again with millrace groups seek %s %s --to start",
		why, c.key, display.ShellWord(m.cfg.Group), c.name())}
}

// refuseBeyondEnd holds up a claim whose stored offset is beyond the end of its log. New records reuse the offsets in
// between, so that offset stays wrong when the end has passed it.
func (m *Member) refuseBeyondEnd(c *claim, end uint64) {
	reason := fmt.Sprintf("the stored offset %d was beyond the end of a log that has lost records; "+
		"store the offset of the first lost record, at most %d, under the key %s", c.stored, end, c.key)
	m.beyondEnd[c.key] = &refusal{offset: c.stored, reason: reason}
	m.mu.Lock()
	defer m.mu.Unlock()
	c.wants, c.highest = false, min(c.highest, end) // the broker has refused to commit the stored offset
	m.unplace(c)
}

// unplace stops reading a claim until an offset is loaded and accepted. The caller holds mu, and the loop has no batch
// of it.
func (m *Member) unplace(c *claim) {
	m.rewind(c, c.next)
	c.unplaced, c.loadDue = true, true
	concurrent.Wake(m.available)
}

// lastCommit returns the offset that the group has committed or is about to commit, or 0. The caller holds mu.
func (c *claim) lastCommit() uint64 {
	if c.wants {
		return c.want
	}
	return c.highest
}

// identify returns the id of the topic that has the name now.
func (m *Member) identify(ctx context.Context, topic string, ids map[string]uint64) (uint64, error) {
	if id, known := ids[topic]; known {
		return id, nil
	}
	m.mu.Lock()
	conn := m.sendConn
	m.mu.Unlock()
	if conn == nil {
		return 0, errUnknownIdentity
	}
	var identity wire.Identity
	if _, err := identity.Changed(ctx, conn, topic); err != nil {
		return 0, err
	}
	if identity.ID() == 0 {
		return 0, errUnknownIdentity
	}
	ids[topic] = identity.ID()
	return identity.ID(), nil
}

// place lets a claim go on after its offset was loaded, and reports whether that has moved its reader and its commit.
func (m *Member) place(c *claim, offset uint64) (moved bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	moved = c.phase == held && (c.unplaced || offset != c.stored)
	c.unplaced, c.loadDue, c.wouldRepeat = false, false, false
	if !moved {
		return false
	}
	m.rewind(c, offset)
	// Offset 0 stands for the start of the log, which handleSubscribed checks and commits.
	c.started, c.from, c.retryAt = offset > 0, protocol.Start, 0
	if c.started {
		m.enqueue(c, offset, nil)
	}
	return true
}
