package group

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// Before Work reads from a stored offset, it asks the broker two things. Has the log lost records below that offset,
// whose offsets are now those of others? And which records from there on are dead letters of the group, and so count
// only as their redriven copies? Only a claim's owner adds letters, so the answer holds until the claim moves again.

const (
	maxInquiries     = 16 // a member's unanswered GROUP_RESUME requests
	maxLoggedLetters = 20 // offsets in the log line of one inquiry
)

// logView identifies the log of which the broker has spoken. A restore can repeat an epoch that a crash has used, but
// it ends every connection. The zero value stands for a test double, which is never asked.
type logView struct {
	conn  *wire.Conn
	epoch uint32
}

// inquiry asks about one stored offset. It has its own goroutine, so that a partition without a leader delays no other.
//
// Ownership: that goroutine until done is set, and then the loop.
type inquiry struct {
	offset uint64
	done   atomic.Bool

	view    logView
	intact  uint64   // below offset if the log has lost records
	latest  uint64   // the loss began between intact and this
	letters []uint64 // ascending
	err     error
}

// needsInquiry reports whether the broker must be asked before a claim goes on from a loaded offset.
func (m *Member) needsInquiry(c *claim, offset uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return c.unplaced || offset != c.stored || c.trouble.letterInDoubt
}

// inquire runs q, and wakes the loop.
func (m *Member) inquire(c *claim, q *inquiry) {
	defer concurrent.Wake(m.available)
	defer q.done.Store(true)
	msg := protocol.GroupResume{Partition: c.partition, Group: m.cfg.Group, Epoch: c.epoch, Offset: q.offset}
	q.intact = q.offset
	for !c.quit.Load() {
		reply, view, err := m.askToResume(c.topic, &msg)
		if errors.Is(err, protocol.Fenced) { // the partition has a newer owner
			m.mu.Lock()
			m.lose(c, err)
			m.mu.Unlock()
		}
		if err != nil {
			q.err = err
			return
		}
		if q.view.conn != nil && view != q.view { // the earlier pages are of another log
			q.view, q.letters, msg.From = view, nil, protocol.LetterPosition{}
			continue
		}
		q.view, q.intact, q.latest = view, reply.Intact, reply.Latest
		q.letters = append(q.letters, reply.Letters...)
		if !reply.More {
			slices.Sort(q.letters)
			return
		}
		msg.From = reply.Next
	}
}

// askToResume gets one page of the answer, and waits for it through a failover.
func (m *Member) askToResume(topic string, msg *protocol.GroupResume) (protocol.GroupResumeReply, logView, error) {
	m.inquiries <- struct{}{}
	defer func() { <-m.inquiries }()
	ctx, cancel := context.WithTimeout(m.life, m.peer.RequestTimeout)
	defer cancel()
	reply := protocol.GroupResumeReply{Intact: msg.Offset}
	backoff := m.peer.NewBackoff()
	for giveUpAt := m.now() + int64(letterPatience); ; {
		conn, payload, err := m.request(ctx, protocol.OpGroupResume, topic, msg.AppendTo(nil))
		if err == nil {
			err = reply.Decode(payload)
			return reply, logView{conn: conn, epoch: reply.LogEpoch}, err
		}
		if !wire.Retriable(err) || m.now() >= giveUpAt || !m.peer.Pause(ctx, backoff.Next()) {
			return reply, logView{}, err
		}
	}
}

// conclude applies the answer to a claim's finished inquiry, and returns its offset.
//
// Errors: *refusal.
func (m *Member) conclude(c *claim) (offset uint64, err error) {
	q := c.inquiry
	c.inquiry = nil
	if restored := q.offset == 0 && errors.Is(q.err, protocol.BadRequest); restored {
		return 0, m.refuseZero(c, "the topic was restored")
	}
	if q.err != nil {
		reason := fmt.Sprintf("the broker cannot say which records are dead letters: %v", q.err)
		return 0, &refusal{offset: q.offset, reason: reason}
	}
	if q.intact < q.offset {
		return 0, &refusal{offset: q.offset, reason: q.describeLoss(c.key)}
	}
	if n := len(q.letters); n > 0 {
		queue.VisibleLog(m.peer).Warn("millrace: records that have dead letters of the group are left out",
			"group", m.cfg.Group, "partition", c.name(), "records", n, "first_offsets", q.letters[:min(n, maxLoggedLetters)])
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	c.unplaced = c.unplaced || c.view != q.view // what was read ahead may be of another log
	c.view, c.letters, c.trouble.letterInDoubt = q.view, q.letters, false
	return q.offset, nil
}

// describeLoss says what to store under a key. Too low an offset counts records twice, so in doubt it names a range.
func (q *inquiry) describeLoss(key string) string {
	if q.latest == q.intact {
		return fmt.Sprintf("%d is stored, but the log was restored or cut at %d; store %d under the key %s",
			q.offset, q.intact, q.intact, key)
	}
	return fmt.Sprintf("%d is stored, but the log may have been restored or cut at an offset from %d to %d; "+
		"store that offset under the key %s, then seek the group to it", q.offset, q.intact, q.latest, key)
}

// leaveUnknownLog ends a new subscription to another log than that of the claim's last inquiry, and makes the loop load
// the offset again. It reports whether it did. The caller holds mu.
func (m *Member) leaveUnknownLog(c *claim, conn *wire.Conn, epoch uint32) bool {
	sameLog := c.view.conn == conn && c.view.epoch == epoch
	if c.view.conn == nil || sameLog {
		return false
	}
	m.stale = append(m.stale, m.stop(c))
	c.unplaced, c.loadDue = true, true
	concurrent.Wake(m.wake)
	concurrent.Wake(m.available)
	return true
}

// request makes one attempt on the member's connection, and returns that with the response.
func (m *Member) request(ctx context.Context, op protocol.Opcode, key string, args []byte) (*wire.Conn, []byte, error) {
	m.mu.Lock()
	conn := m.sendConn
	m.mu.Unlock()
	if conn == nil {
		return nil, nil, wire.ErrDisconnected
	}
	payload, _, err := conn.Start(wire.NewCall(), op, 0, key, args).Wait(ctx)
	return conn, payload, err
}
