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
	"github.com/millrace-mq/millrace/protocol"
)

// This file moves claims to the offsets that the application has stored; see Config.Load. The loop does it between
// batches, so the application's function never runs at the same time as its handler.

var errUnknownIdentity = errors.New("the topic was deleted, or the member is not connected")

// loadOffsets calls Config.Load for the claims that wait for it, until one fails. It returns the time until the next
// attempt, or 0 if none is needed.
func (m *Member) loadOffsets(ctx context.Context) (wait time.Duration) {
	if m.cfg.Load == nil {
		return 0
	}
	var ids map[string]uint64
	for _, c := range m.awaitingLoad() {
		if now := m.now(); m.loads.due > now {
			return time.Duration(m.loads.due - now)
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
		queue.VisibleLog(m.peer).Warn("millrace: the group's stored offset was not loaded, and its partition waits",
			"group", m.cfg.Group, "partition", c.name(), "err", err)
		c.loadFailedAt = m.now()
		m.loads.fail(c.loadFailedAt)
		return time.Duration(m.loads.due - c.loadFailedAt)
	}
	return 0
}

// awaitingLoad lists the claims whose offsets must be loaded. One that keeps failing comes last, so it stops no other.
func (m *Member) awaitingLoad() (list []*claim) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range m.order {
		if c.loadDue && c.announced && c.phase == held {
			list = append(list, c)
		}
	}
	slices.SortStableFunc(list, func(a, b *claim) int { return cmp.Compare(a.loadFailedAt, b.loadFailedAt) })
	return list
}

// loadOffset loads the offset of a claim, and moves the claim if that is not the expected one. ids has the topics that
// were identified since the claim was assigned.
func (m *Member) loadOffset(ctx context.Context, c *claim, ids map[string]uint64) error {
	ctx, cancel := context.WithTimeout(ctx, m.peer.RequestTimeout)
	defer cancel()
	defer context.AfterFunc(m.life, cancel)()
	if c.key == "" {
		id, err := m.identify(ctx, c.topic, ids)
		if err != nil {
			return err
		}
		c.key = fmt.Sprintf("%s/%s/%d/%x", m.cfg.Group, c.topic, c.partition, id)
	}
	var offset uint64
	load := func(ctx context.Context, c *claim) (err error) {
		offset, err = m.cfg.Load(ctx, c.topic, c.partition, c.key)
		return err
	}
	m.busy.Store(true) // checkStuck also times this function
	err := queue.Call(ctx, load, c)
	m.noteStep()
	m.busy.Store(false)
	if err != nil {
		return err
	}
	if offset > math.MaxInt64 {
		return fmt.Errorf("%d is not an offset; return 0 if none is stored", int64(offset))
	}
	if m.place(c, offset) {
		c.stored, c.damage = offset, wire.Damage{}
		m.endTrouble(c)
		m.send()
	}
	return nil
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
	if testDouble := conn.Hello.NodeID == 0; identity.ID() == 0 && !testDouble {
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
	c.unplaced, c.loadDue = false, false
	if !moved {
		return false
	}
	m.rewind(c, offset)
	// Offset 0 may have been removed long ago, which is no loss. handleSubscribed commits the start instead.
	c.started, c.from, c.retryAt = offset > 0, protocol.Start, 0
	if c.started {
		m.enqueue(c, offset, nil)
	}
	return true
}
