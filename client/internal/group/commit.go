package group

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// This file commits a member's offsets. A claim is a partition that the member owns under one epoch. Each claim keeps
// only its latest offset to commit, and one COMMIT request carries those of several claims as its items.

// maxCommitsInFlight limits the unanswered COMMITs of a member. Further commits are batched meanwhile.
const maxCommitsInFlight = 4

// commitRequest is a COMMIT: positions of partitions of one topic.
//
// Ownership: the request is reused after its response has been handled.
type commitRequest struct {
	wire.Call
	conn  *wire.Conn
	msg   protocol.Commit
	buf   []byte
	list  []*claim      // the claim of each item
	waits []itemWaiters // only for items that have waiters
	reply protocol.SettleReply
	bad   []int // for each item: its index in reply.Refused + 1, or 0 if it was stored
	outs  []outcome
}

// itemWaiters is the channels that wait for one item of a COMMIT.
type itemWaiters struct {
	item int
	list []chan error
}

// outcome is the result of a commit, and the channel of the goroutine that waits for it.
type outcome struct {
	to  chan error
	err error
}

// sendOutcomes sends the outcomes to their waiters. The channels are buffered, so it does not block.
func sendOutcomes(outs []outcome) {
	for _, o := range outs {
		o.to <- o.err
	}
}

// resolve fails the goroutines that wait for the claim's next commit. It appends err for each of them to outs, which
// the caller sends after unlocking. The caller holds mu.
func (c *claim) resolve(outs []outcome, err error) []outcome {
	for _, w := range c.waits {
		outs = append(outs, outcome{w, err})
	}
	c.waits = nil
	return outs
}

// enqueue queues a commit of offset that ends the pause between automatic commits. The caller holds mu, and calls send
// afterwards.
func (m *Member) enqueue(c *claim, offset uint64, wait chan error) {
	m.pausedUntil = 0
	if wait != nil {
		c.waits = append(c.waits, wait)
	}
	m.enqueuePaced(c, offset)
}

// enqueuePaced queues a commit of offset, which replaces one that is not yet sent. The caller holds mu, and calls send
// afterwards.
func (m *Member) enqueuePaced(c *claim, offset uint64) {
	c.wants, c.want = true, offset
	if !c.queued {
		c.queued = true
		m.dirty.Push(c)
	}
}

// Owns reports whether the member owns a partition and may commit it.
func (m *Member) Owns(topic string, partition uint32) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := m.claims[topicPartition{topic, partition}]
	return c != nil && c.phase < settling
}

// Commit commits a position in a partition that the member owns, and waits for the response. While the loop has a batch
// of the partition, the commit uses that batch's claim.
//
// Errors: *CommitError.
func (m *Member) Commit(ctx context.Context, topic string, partition uint32, offset uint64) error {
	m.mu.Lock()
	c := m.claims[topicPartition{topic, partition}]
	for _, h := range m.batchClaims {
		if h.topic == topic && h.partition == partition {
			c = h // the partition may have been lost and reassigned; the position belongs to the old claim
		}
	}
	m.mu.Unlock()
	if c == nil {
		return &CommitError{Topic: topic, Partition: partition, Offset: offset, Err: ErrFenced}
	}
	return c.commit(ctx, offset)
}

// commit commits an offset under this claim's epoch, and waits for the response. It also notes the offset as committed
// explicitly, so that the records before it are not delivered again as the remainder of their batch. The error says
// whether some attempt may have taken effect.
func (c *claim) commit(ctx context.Context, offset uint64) error {
	m := c.m
	failed := func(sent bool, err error) error {
		return &CommitError{Topic: c.topic, Partition: c.partition, Epoch: c.epoch, Offset: offset, Sent: sent, Err: err}
	}
	wait := make(chan error, 1)
	m.mu.Lock()
	switch {
	case c.closed:
		m.mu.Unlock()
		return failed(false, wire.ErrClosed)
	case c.phase >= settling:
		m.mu.Unlock()
		return failed(false, ErrFenced)
	}
	m.enqueue(c, offset, wait)
	unknownOutcomes := c.unknownOutcomes // if the count rises during the wait, an attempt may have been stored
	// An offset beyond what was read may be refused, so such an offset is noted only after it has succeeded.
	if offset <= c.next {
		c.explicit = max(c.explicit, offset)
	}
	m.mu.Unlock()
	m.send()
	select {
	case err := <-wait:
		m.mu.Lock()
		defer m.mu.Unlock()
		if err != nil { // a refusal of the last attempt says nothing about an earlier one
			return failed(c.unknownOutcomes != unknownOutcomes || errors.Is(err, wire.ErrClosed), err)
		}
		c.explicit = max(c.explicit, offset)
		if !c.announced { // the Assigned hook has chosen where to start
			c.started, c.next = true, offset
		}
		return nil
	case <-ctx.Done():
		return failed(true, ctx.Err())
	}
}

// send starts COMMIT requests while commits are pending and the in-flight limit allows.
func (m *Member) send() {
	for {
		m.mu.Lock()
		r := m.nextRequest()
		m.mu.Unlock()
		if r == nil {
			return
		}
		r.conn.Start(&r.Call, protocol.OpCommit, 0, r.list[0].topic, r.buf)
	}
}

// nextRequest builds the next COMMIT, or returns nil if none can be sent now. A request has one topic and one set of
// flags, so it takes the pending commits that match the oldest one. The caller holds mu.
func (m *Member) nextRequest() *commitRequest {
	if m.sendConn == nil || m.commitsInFlight >= maxCommitsInFlight || m.dirty.Len() == 0 || m.commitDue() > m.now() {
		return nil
	}
	r := m.newRequest()
	topic := m.dirty.All()[0].topic
	r.Flags = m.commitFlags(m.dirty.All()[0])
	// m.dirty holds the claims that have an offset to commit, oldest first.
	for i := 0; i < m.dirty.Len() && len(r.list) < protocol.MaxSettleItems; {
		c := m.dirty.All()[i]
		if c.topic != topic || m.commitFlags(c) != r.Flags {
			i++
			continue
		}
		m.dirty.Remove(i)
		c.queued = false
		if c.phase == gone {
			continue
		}
		if len(c.waits) > 0 {
			r.waits = append(r.waits, itemWaiters{len(r.list), c.waits})
			c.waits = nil
		}
		c.commitsInFlight++
		c.highest = max(c.highest, c.want)
		r.list = append(r.list, c)
		r.msg.Items = append(r.msg.Items, protocol.GroupStart{Partition: c.partition, Epoch: c.epoch, Committed: c.want})
	}
	if len(r.list) == 0 { // all of the claims are gone
		m.spare = append(m.spare, r)
		return m.nextRequest()
	}
	r.buf = r.msg.AppendTo(r.buf[:0])
	m.commitsInFlight++
	if m.cfg.commitPause > 0 && m.dirty.Len() == 0 {
		m.pausedUntil = m.now() + int64(m.cfg.commitPause)
		concurrent.Wake(m.wake) // run times the end of the pause
	}
	return r
}

// commitDue returns the earliest time for the next COMMIT. A handover does not wait for the pause. The caller holds mu.
func (m *Member) commitDue() int64 {
	if handsOver := m.leaving || m.goAway || len(m.ending) > 0; handsOver {
		return m.commitAt
	}
	return max(m.commitAt, m.pausedUntil)
}

// commitFlags returns CommitMonotonic for a claim's next commit, unless the program is moving its offset back. The
// broker then ignores a commit below the stored offset. Otherwise a COMMIT that a node forwards long after its
// connection was lost, and that still has the right epoch, would undo later ones. The caller holds mu.
func (m *Member) commitFlags(c *claim) uint16 {
	if c.want >= c.highest && m.sendConn.Hello.Features&protocol.FeatureMonotonicCommit != 0 {
		return protocol.CommitMonotonic
	}
	return 0
}

// newRequest returns a recycled or new request. The caller holds mu.
func (m *Member) newRequest() *commitRequest {
	var r *commitRequest
	if n := len(m.spare); n > 0 {
		r = m.spare[n-1]
		m.spare = m.spare[:n-1]
	} else {
		r = &commitRequest{msg: protocol.Commit{Group: m.cfg.Group}}
		r.Then = func(*wire.Call) { m.handleCommitResponse(r) }
	}
	r.Call = wire.Call{Then: r.Then}
	r.conn, r.list, r.msg.Items = m.sendConn, r.list[:0], r.msg.Items[:0]
	return r
}

// read decodes the response to a COMMIT, and notes in r.bad which items were refused. A malformed response counts as a
// lost connection, so that the commits are sent again on a new one.
func (r *commitRequest) read() error {
	r.bad = append(r.bad[:0], make([]int, len(r.list))...)
	if r.Err != nil {
		return r.Err
	}
	err := r.reply.Decode(r.Payload)
	for i := 0; err == nil && i < len(r.reply.Refused); i++ {
		if k := r.reply.Refused[i]; int64(k.Item) >= int64(len(r.list)) || k.Status == protocol.OK {
			err = &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("COMMIT of %d items: the response has %d for item %d", len(r.list), k.Status, k.Item)}
		} else {
			r.bad[k.Item] = i + 1
		}
	}
	if err != nil {
		return fmt.Errorf("%w: %w", wire.ErrDisconnected, err)
	}
	return nil
}

// handleCommitResponse processes the response to a request. It runs on the connection's reader, or on the goroutine
// that found the connection dead. After a retriable error, the partition's latest position is sent again.
func (m *Member) handleCommitResponse(r *commitRequest) {
	err := r.read()
	// The response is malformed if the call succeeded but its payload cannot be read.
	malformed := r.Err == nil && err != nil
	m.mu.Lock()
	retry := false
	// Apply the outcome of each partition. r.bad[i] is 0 for an accepted item, and otherwise its position in Refused
	// plus 1.
	for i, c := range r.list {
		cause := err
		if cause == nil && r.bad[i] > 0 {
			cause = r.reply.Refused[r.bad[i]-1].Err()
		}
		var waiting []chan error
		if len(r.waits) > 0 && r.waits[0].item == i {
			waiting = r.waits[0].list
			r.waits = r.waits[1:]
		}
		c.commitsInFlight--
		retry = m.completeItem(c, r, i, waiting, cause) || retry
	}
	switch {
	// Back off before the retry; after a lost connection, reconnecting does that.
	case retry && !errors.Is(err, wire.ErrDisconnected):
		m.commitAt = m.now() + int64(max(m.commitWait.Next(), r.Pause))
	case !retry:
		m.commitWait.Reset()
	}
	if errors.Is(err, wire.ErrDisconnected) && m.sendConn == r.conn {
		m.sendConn = nil // until the member has reconnected
	}
	if m.commitsInFlight--; m.commitsInFlight == 0 {
		m.idle.Broadcast()
	}
	// run times the retry, and a release or a departure may be waiting for this answer.
	wake := retry || len(m.ending) > 0 || m.leaving || m.goAway
	conn := r.conn
	m.mu.Unlock()
	sendOutcomes(r.outs)
	if malformed {
		conn.Fail(err)
	}
	if wake {
		concurrent.Wake(m.wake)
	}
	m.recycle(r)
	m.send()
}

// mayBeStored reports whether an item that failed with cause may have taken effect.
func (r *commitRequest) mayBeStored(cause error) bool {
	unanswered := errors.Is(cause, wire.ErrDisconnected) && r.Sent()
	return unanswered || errors.Is(cause, protocol.UnknownOutcome) || errors.Is(cause, protocol.Timeout) || errors.Is(cause, protocol.StorageFailed)
}

// completeItem applies the broker's answer for one partition of a COMMIT; cause is nil on success, and waiting has the
// goroutines that wait for it. FENCED means that the partition is lost. After a retriable error the partition's latest
// offset is queued again, and again is true. The caller holds mu.
func (m *Member) completeItem(c *claim, r *commitRequest, item int, waiting []chan error, cause error) (again bool) {
	tell := func(err error) {
		for _, w := range waiting {
			r.outs = append(r.outs, outcome{w, err})
		}
	}
	if r.mayBeStored(cause) {
		c.unknownOutcomes++
	}
	switch {
	case cause == nil:
		tell(nil)
	case errors.Is(cause, protocol.Fenced) || c.phase == gone:
		m.lose(c, cause)
		tell(fencedBy(cause))
	case wire.Retriable(cause) && !m.closed:
		c.waits = append(waiting, c.waits...)
		if !c.queued {
			c.queued = true
			m.dirty.Push(c)
		}
		return true
	default:
		m.peer.Log.Warn("commit refused", "group", m.cfg.Group, "partition", c.name(), "offset", r.msg.Items[item].Committed, "err", cause)
		tell(cause)
	}
	if c.startPending {
		c.startPending = false
		concurrent.Wake(m.available)
	}
	return false
}

// recycle keeps a request for reuse.
func (m *Member) recycle(r *commitRequest) {
	clear(r.list)
	clear(r.outs)
	r.outs, r.waits, r.conn, r.Payload = r.outs[:0], nil, nil, nil
	m.mu.Lock()
	if len(m.spare) < maxCommitsInFlight {
		m.spare = append(m.spare, r)
	}
	m.mu.Unlock()
}
