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
	"github.com/millrace-mq/millrace/protocol"
)

// This file is the loop of Work. A call is one batch from each of some claims. The claims without trouble share their
// calls, and each of the others has calls of its own; see trouble.go.

const (
	maxCallRecords = 10_000
	maxCallBytes   = 4 << 20 // after decompression; a call ends with the record that reaches it

	// A member that has caught up starts a call at most every callSpacing, or every spacingPerCall times the last one's
	// duration if that is less. Otherwise it would keep its database busy with a transaction for each record.
	callSpacing    = 4 * time.Millisecond
	spacingPerCall = 4

	// commitPause is the least time between automatic commits. Each costs the broker a flush, for which publishes
	// would wait, and a handler that keeps up is called for almost every message.
	commitPause = 100 * time.Millisecond

	// drainTimeout is how long the running call keeps its context after a stop.
	drainTimeout = 30 * time.Second
)

var errDrainOver = fmt.Errorf("client: the handler did not return within %v of the stop", drainTimeout)

// Handler handles the records of one call. It must not change the slice.
type Handler func(ctx context.Context, records []*wire.Record) error

// Call describes a call of a Handler. Package client documents it.
type Call struct {
	Group    string
	Keys     []string
	From, To []uint64
	Removed  []wire.RemovedError
}

type callKey struct{}

// CallOf returns the call that a handler's context belongs to.
func CallOf(ctx context.Context) Call {
	call, _ := ctx.Value(callKey{}).(Call) // another context has the zero value
	return call
}

// share is the part of a call that is from one claim.
type share struct {
	batch   *Batch
	records int
}

// worker is one running Work.
//
// Ownership: the goroutine that called Work, which is the member's loop.
type worker struct {
	m       *Member
	handler Handler
	base    context.Context // parent of the handlers' contexts
	running context.Context // ends at the stop

	size        callSize
	shared      pacer         // of the calls of claims without trouble
	retries     pacer         // of the other calls
	patience    time.Duration // see slowRetries
	retryFirst  bool          // the two kinds take turns
	turns       uint64
	behind      bool     // one of ready has more records than have arrived, or than the last call could take
	spacedUntil int64    // see callSpacing
	ready       []*claim // those with something to take, the longest unserved first

	// The current call.
	shares  []share
	records int // how many are in the member's recordStore
	bytes   int
	buffer  []byte // its decompressed frames
}

// Work starts a member and calls handler until ctx ends; see client.Group.Work. It calls entered before the first call,
// and left after the member has ended.
//
// Errors: those that end the member.
func Work(ctx context.Context, peer *wire.Peer, cfg *Config, handler Handler, entered, left func(*Member)) error {
	if ctx.Err() != nil {
		return nil
	}
	paced := *cfg
	paced.commitPause = commitPause
	m := start(peer, &paced)
	entered(m)
	defer left(m)
	defer m.shutdown()

	base, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancel(nil)
	drain := time.AfterFunc(math.MaxInt64, func() { cancel(errDrainOver) })
	defer drain.Stop()
	defer context.AfterFunc(ctx, func() { drain.Reset(drainTimeout) })()

	w := &worker{m: m, handler: handler, running: ctx, shared: newPacer(), retries: newPacer()}
	w.size.limit = firstCallRecords
	w.base = context.WithValue(base, callKey{}, Call{Group: cfg.Group})
	defer w.endCall() // also if the handler ends the goroutine
	for ctx.Err() == nil {
		loadWait := m.loadOffsets(ctx)
		wait, err := w.fillCall()
		switch {
		case err != nil:
			return err
		case len(w.shares) == 0:
			m.awaitAvailable(ctx, sooner(wait, loadWait))
		case ctx.Err() == nil:
			w.call()
			w.endCall()
		}
	}
	return nil
}

// sooner returns the shorter of two waits, of which 0 means for ever.
func sooner(a, b time.Duration) time.Duration {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// fillCall gathers the next call. If it finds no records, wait is the time until some are due, or 0 if none wait.
//
// Errors: those that end the member.
func (w *worker) fillCall() (wait time.Duration, err error) {
	if err := w.findReady(); err != nil {
		return 0, err
	}
	now := w.m.now()
	if len(w.ready) > 0 && !w.behind && now < w.spacedUntil {
		return time.Duration(w.spacedUntil - now), nil
	}
	w.retryFirst = !w.retryFirst
	for _, retry := range [...]bool{w.retryFirst, !w.retryFirst} {
		for _, c := range w.ready {
			if c.trouble.isolated() != retry {
				continue
			}
			if due := max(c.trouble.due, w.pacerOf(c).due); due > now {
				wait = sooner(wait, time.Duration(due-now))
				continue
			}
			if err := w.takeFrom(c); err != nil {
				return 0, err
			}
			alone := retry && w.records > 0 || w.onlyStoresOffset()
			if alone || w.records >= w.size.limit || w.bytes >= maxCallBytes {
				break
			}
		}
		if w.records > 0 {
			return 0, nil
		}
	}
	return wait, nil
}

// onlyStoresOffset reports whether the call stands for dead letters, so that its handler gets no records.
func (w *worker) onlyStoresOffset() bool {
	return len(w.shares) > 0 && w.shares[0].batch.claim.trouble.hasLetter(w.m.records.places[0].Offset)
}

// findReady lists the claims that have something to take.
//
// Errors: those that end the member.
func (w *worker) findReady() error {
	m := w.m
	clear(w.ready)
	w.ready, w.behind = w.ready[:0], false
	m.mu.Lock()
	for _, c := range m.order {
		if c.phase == held && c.pending() {
			w.ready = append(w.ready, c)
			w.behind = w.behind || c.behind || c.rest != nil
		}
	}
	err := m.ended()
	m.mu.Unlock()
	slices.SortFunc(w.ready, func(a, b *claim) int { return cmp.Compare(a.turn, b.turn) })
	return err
}

// takeFrom adds the waiting records of a claim to the call, as far as they fit.
//
// Errors: those that end the member.
func (w *worker) takeFrom(c *claim) error {
	m := w.m
	w.turns++
	c.turn = w.turns
	m.mu.Lock()
	b, fault := m.popFrom(c)
	m.mu.Unlock()
	if fault != nil {
		w.handleFault(c, fault)
		concurrent.Wake(m.available) // records may wait behind it
	}
	if b == nil {
		return nil
	}
	if c.fromZero && b.first > 0 {
		w.noteRemoved(c, &wire.RemovedError{
			Topic: c.topic, Partition: c.partition, To: b.first, Err: protocol.OffsetOutOfRange,
		})
	}
	c.fromZero = false
	if err := m.gather(b, maxCallBytes-w.bytes); err != nil {
		m.free(b)
		return err
	}
	limit := w.size.limit
	if c.trouble.isolated() {
		limit = min(limit, c.trouble.limit)
	} else {
		// The handler does not get these. Compaction may have removed some, so a search must not count on them.
		limit += c.lettersInARow(b.first)
	}
	before := w.records
	damage := w.decode(b, limit)
	if postponed := w.omitLetters(c, before); postponed {
		c.turn = 0 // it comes first in the next call
		m.settle(b)
		return nil
	}
	if w.records > before { // any damage comes again, at the start of the next batch
		w.shares = append(w.shares, share{batch: b, records: w.records - before})
		return nil
	}
	b.handled = b.End() // these offsets have no records for the group
	m.settle(b)
	m.send()
	if damage != nil {
		w.holdUp(c, b.End(), &holdUpCause{protocol.FailingDamage, damage.To, damage})
	}
	concurrent.Wake(m.available) // more may wait behind the batch
	return nil
}

// decode adds records of b to the call, until that has limit records or maxCallBytes, and ends b after them. It also
// ends b before a frame with malformed records, and returns the error for that.
func (w *worker) decode(b *Batch, limit int) (damage *wire.CorruptError) {
	c, store := b.claim, &w.m.records
	first, whole := b.first, b.End()
	end := whole
	n, bytes, buffered := w.records, w.bytes, len(w.buffer)
frames:
	for f := range b.frames {
		base, frameEnd := f.Span()
		if base >= whole {
			break
		}
		base = max(base, first)
		if n >= limit || bytes >= maxCallBytes {
			end = base
			break
		}
		before := n
		lane := wire.LaneIn(f)
		it := protocol.Records(w.decompressed(f))
		for r := store.at(n); it.NextInto(&r.Record) && r.Offset < whole; r = store.at(n) {
			if r.Offset+uint64(r.Span) <= first {
				continue
			}
			if n >= limit || bytes >= maxCallBytes {
				end = r.Offset
				break frames
			}
			r.Topic, r.Partition, r.Lane = c.topic, c.partition, lane
			bytes += len(r.Key) + len(r.Value) + len(r.Headers)
			n++
		}
		if err := it.Err(); err != nil {
			damage = &wire.CorruptError{Topic: c.topic, Partition: c.partition, From: base, To: frameEnd, Err: err}
			n, end = before, base
			break
		}
	}
	if n == w.records { // no call may follow, whose end would empty the buffer
		w.buffer, bytes = w.buffer[:buffered], w.bytes
	}
	w.records, w.bytes = n, bytes
	b.spare = whole - end
	b.end.Store(end)
	return damage
}

// decompressed returns the frame f, decompressed if necessary. It is valid until endCall.
func (w *worker) decompressed(f protocol.Frame) protocol.Frame {
	if !f.Compressed() {
		return f
	}
	start := len(w.buffer)
	longer, err := protocol.AppendDecompressed(w.buffer, f)
	if err != nil {
		return f // the iterator reports the error
	}
	w.buffer = longer
	return longer[start:]
}

// call makes the current call, unless one of its claims is being given up.
func (w *worker) call() {
	ctx, cancel := context.WithCancelCause(w.describeCall())
	defer cancel(nil)
	if w.watch(cancel) {
		w.run(ctx, *w.m.records.places[0])
	}
}

// run runs the handler, and decides what becomes of the records. first is a copy, because the handler may change them.
func (w *worker) run(ctx context.Context, first wire.Record) {
	m := w.m
	records := m.records.places[:w.records]
	if w.shares[0].batch.claim.trouble.hasLetter(first.Offset) {
		records = nil // the handler only stores the offset
	}
	began := m.now()
	m.noteStep()
	m.busy.Store(true) // checkStuck times the handler from here
	err := queue.Call(ctx, w.handler, records)
	switch {
	case err == nil:
		took := time.Duration(m.now() - began)
		w.size.adapt(len(records), took, m.cfg.Hold)
		w.spacedUntil = began + int64(min(spacingPerCall*took, callSpacing))
		w.succeed()
	case w.running.Err() != nil && errors.Is(err, w.running.Err()) && ctx.Err() == nil:
		// The handler has used the context of Work, and the stop is no fault of the records.
	case ctx.Err() == nil:
		w.fail(ctx, &first, err)
	case errors.Is(context.Cause(ctx), errDrainOver):
		queue.VisibleLog(m.peer).Warn("millrace: the group's handler did not finish in time after the stop; "+
			"its records come again", "group", m.cfg.Group, "records", w.records, "err", err)
	default: // a partition was lost, which is no fault of the records
		w.doubtOffsets()
	}
}

// describeCall returns the context that CallOf reads.
func (w *worker) describeCall() context.Context {
	call := Call{Group: w.m.cfg.Group}
	for _, s := range w.shares {
		call.Removed = append(call.Removed, s.batch.claim.removed...)
	}
	if w.m.cfg.Load != nil {
		n := len(w.shares)
		call.Keys, call.From, call.To = make([]string, n), make([]uint64, n), make([]uint64, n)
		for i, s := range w.shares {
			call.Keys[i], call.From[i], call.To[i] = s.batch.claim.key, s.batch.claim.stored, s.batch.End()
		}
	}
	if call.Keys == nil && call.Removed == nil {
		return w.base
	}
	return context.WithValue(w.base, callKey{}, call)
}

// watch makes the loss of one of the call's claims cancel it. It returns false if one is being given up already.
func (w *worker) watch(cancel context.CancelCauseFunc) bool {
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	w.m.cancelCall = cancel
	return w.m.err == nil && !slices.ContainsFunc(w.shares, func(s share) bool { return !s.batch.Held() })
}

// endCall commits what was handled of the call, and leaves the other records to their claims.
func (w *worker) endCall() {
	m := w.m
	m.noteStep()
	m.busy.Store(false)
	m.mu.Lock()
	m.cancelCall = nil
	m.mu.Unlock()
	for _, s := range w.shares {
		m.settle(s.batch)
	}
	m.send()
	m.peer.Poison.Release(w.buffer)
	if cap(w.buffer) > maxKeptBuffer {
		w.buffer = nil
	}
	clear(w.shares)
	w.shares, w.records, w.bytes, w.buffer = w.shares[:0], 0, 0, w.buffer[:0]
}

// settle queues a commit of the handled records of a batch of Work, keeps the others as its claim's remainder, and
// frees it. The caller calls send afterwards.
func (m *Member) settle(b *Batch) {
	c, end := b.claim, b.End()
	m.mu.Lock()
	done := min(max(b.first, b.handled, c.explicit), end)
	// Offsets without records pass without a call. Their commit must not hide removed records from the next owner's
	// handler, or look like work whose stored offset is missing.
	nothingStored := m.cfg.Load != nil && c.stored == 0
	if b.handled > b.first && len(c.removed) == 0 && !nothingStored {
		m.autoCommit(c, done)
	}
	if done < end+b.spare && c.phase == held {
		c.rest = b.remainder(done)
	}
	c.heldUp = c.trouble.isolated()
	m.mu.Unlock()
	m.free(b)
}
