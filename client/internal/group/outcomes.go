package group

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// This file tells the broker what became of records that the handler of Work cannot handle. Work calls noteHoldUp and
// storeDeadLetter between calls of the handler, with no lock held.

// These bound the wait for a dead letter, during which the member's other partitions wait too.
const (
	letterPatience = 5 * time.Second        // enough for a failover
	repeatPatience = 250 * time.Millisecond // after the record's letter has failed once
)

// patientEvery says how seldom a repeat gets letterPatience, so that a broker that is only slow can answer it too.
const patientEvery = 20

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
		if f := c.failure; f != nil {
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

// storeDeadLetter returns nil once a dead letter of r is durable. Only then does the claim's offset pass r. After an
// error, r holds up the claim, and the handler gets it again. ctx is that of the handler.
func (m *Member) storeDeadLetter(ctx context.Context, c *claim, r *wire.Record, attempts int, cause error) error {
	since := m.failingSince(c, r.Offset)
	msg := protocol.GroupDeadLetter{
		Partition: c.partition, Group: m.cfg.Group, Epoch: c.epoch, Offset: r.Offset, Attempts: uint32(attempts),
		AgeMillis: millisSince(since, m.now()), Holder: cmp.Or(m.cfg.Instance, m.peer.Name),
		Error: queue.ReasonOf(cause),
	}
	patience := letterPatience
	repeats := m.letterFailed(c, r.Offset) && attempts%patientEvery != 0
	if repeats {
		patience = repeatPatience
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	backoff := m.peer.NewBackoff()
	for {
		// The broker copies the record from its log, so the request has only its address.
		_, _, err := m.request(ctx, protocol.OpGroupDeadLetter, c.topic, msg.AppendTo(nil))
		if errors.Is(err, context.DeadlineExceeded) {
			return fmt.Errorf("no answer in time, as when the dead-letter partition has no leader: %w", err)
		}
		if err == nil || repeats || !wire.Retriable(err) || !m.peer.Pause(ctx, backoff.Next()) {
			return err
		}
	}
}

// letterFailed reports whether the last attempt at the record at offset ended without its dead letter being stored.
func (m *Member) letterFailed(c *claim, offset uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return c.failure != nil && c.failure.offset == offset && c.failure.kind == protocol.FailingLetter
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
