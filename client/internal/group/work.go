package group

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
)

// This file is the loop of Work, which makes the calls of the handler. fill.go chooses their records, and trouble.go
// decides what follows a failure.

const (
	// A member that has caught up starts a call at most every callSpacing, or every spacingPerCall times the last one's
	// duration if that is less. Otherwise it would keep its database busy with a transaction for each record.
	callSpacing    = 4 * time.Millisecond
	spacingPerCall = 4

	// commitPause is the least time between automatic commits. Each costs the broker a flush, for which publishes
	// would wait, and a handler that keeps up is called for almost every message.
	commitPause = 100 * time.Millisecond

	// drainTimeout is how long the running call keeps its context and its partitions after a stop.
	drainTimeout = 30 * time.Second
)

var errDrainOver = fmt.Errorf("client: the handler did not return within %v of the stop", drainTimeout)

// Handler handles the records of one call. It must neither change nor keep the slice.
type Handler func(ctx context.Context, records []*wire.Record) error

// WorkConfig configures the calls of Work.
type WorkConfig struct {
	Size    int           // the most records; 0 = what the handler manages in time, see callSize
	Wait    time.Duration // for a call to fill
	Handler Handler
}

// Call describes a call of a Handler; see client.GroupCall.
type Call struct {
	Group    string
	Keys     []string
	From, To []uint64
	Removed  []wire.RemovedError

	letters letterDesk
}

type callKey struct{}

// CallOf returns the call that a handler's context belongs to, or nil.
func CallOf(ctx context.Context) *Call {
	call, _ := ctx.Value(callKey{}).(*Call) // another context has none
	return call
}

// callPart is the part of a call that is from one claim.
type callPart struct {
	batch   *Batch
	records int // 0 if the batch has only dead letters, which the stored offset must pass

	// The offsets of the first record, or of the whole batch if there is none.
	offset, end uint64
}

// worker is one running Work.
//
// Ownership: the goroutine that called Work, which is the member's loop.
type worker struct {
	m       *Member
	cfg     WorkConfig
	base    context.Context // parent of the handlers' contexts
	running context.Context // ends at the stop

	size        callSize
	ceiling     sizeCeiling
	shared      pacer         // of the calls of claims without trouble
	retries     pacer         // of the other calls
	patience    time.Duration // see slowRetries
	retryFirst  bool          // the two kinds take turns
	turns       uint64
	passedOver  bool          // the last shared call has left out a claim in favor of quieter ones
	behind      bool          // one of ready has more records than have arrived, or than the last call could take
	spacedUntil int64         // see callSpacing
	stuckAfter  time.Duration // of the next call
	ready       []*claim      // those with something to take, the longest unserved first
	collection  collection

	// The current call.
	callParts []callPart
	records   []*wire.Record
	bytes     int
}

// Work starts a member and calls the handler until ctx ends; see client.Group.Work. It calls entered before the first
// call, and left after the member has ended.
//
// Errors: those that end the member.
func Work(ctx context.Context, peer *wire.Peer, cfg *Config, work WorkConfig, entered, left func(*Member)) error {
	if ctx.Err() != nil {
		return nil
	}
	own := *cfg
	own.commitPause, own.hasHandler = commitPause, true
	m := start(peer, &own)
	entered(m)
	defer left(m)
	defer m.shutdown()

	base, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancel(nil)
	drain := time.AfterFunc(math.MaxInt64, func() {
		cancel(errDrainOver)
		m.beginLeaving() // the handler may ignore its context
	})
	defer drain.Stop()
	defer context.AfterFunc(ctx, func() { drain.Reset(drainTimeout) })()

	w := &worker{m: m, cfg: work, base: base, running: ctx, shared: newPacer(), retries: newPacer(), stuckAfter: firstStuckAfter}
	w.size.limit = firstCallRecords
	defer w.endCall() // also if the handler ends the goroutine
	for ctx.Err() == nil {
		loadWait := m.loadOffsets(ctx)
		wait, err := w.fillCall()
		switch {
		case err != nil:
			return err
		case len(w.callParts) == 0:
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

// call makes the current call, unless one of its claims is being given up or may be lost.
func (w *worker) call() {
	call := w.describeCall()
	ctx, cancel := context.WithCancelCause(context.WithValue(w.base, callKey{}, call))
	defer cancel(nil)
	call.letters.cancel = cancel
	if w.watch(cancel) {
		w.run(leasedContext{ctx, w.m, cancel})
	}
}

// run runs the handler, and decides what becomes of the records.
func (w *worker) run(ctx context.Context) {
	m := w.m
	began := m.now()
	m.noteStep()
	m.busy.Store(true) // checkStuck times the handler from here
	err := w.invoke(ctx)
	cause := context.Cause(ctx)
	_, letterRefused := errors.AsType[*letterError](cause)
	switch {
	case err == nil:
		took := time.Duration(m.now() - began)
		w.size.adapt(len(w.records), took, m.cfg.Hold)
		w.spacedUntil = began + int64(min(spacingPerCall*took, callSpacing))
		w.stuckAfter = max(stuckAfter, stuckFactor*took)
		w.succeed()
	case w.running.Err() != nil && errors.Is(err, w.running.Err()) && (cause == nil || letterRefused):
		// The handler has used the context of Work, and the stop is no fault of the records.
	case cause == nil || letterRefused:
		w.fail(ctx, err)
	case errors.Is(cause, errDrainOver):
		queue.VisibleLog(m.peer).Warn("millrace: the group's handler did not finish in time after the stop; "+
			"its records come again", "group", m.cfg.Group, "records", len(w.records), "err", err)
	default: // a partition was lost, which is no fault of the records
		queue.VisibleLog(m.peer).Warn("millrace: a call of the group's handler was cancelled; its records come again",
			"group", m.cfg.Group, "records", len(w.records), "cause", cause)
		w.doubtOffsets()
	}
}

// invoke returns the handler's result. A dead letter that was not stored fails the call, whatever the handler says.
func (w *worker) invoke(ctx context.Context) (err error) {
	desk := &CallOf(ctx).letters
	desk.open(w)
	defer func() {
		if refusal := desk.close(); refusal != nil {
			err = refusal
		}
	}()
	return queue.Call(ctx, w.cfg.Handler, w.records)
}

// describeCall returns what CallOf says of the current call.
func (w *worker) describeCall() *Call {
	call := &Call{Group: w.m.cfg.Group}
	for _, s := range w.callParts {
		call.Removed = append(call.Removed, s.batch.claim.removed...)
	}
	if w.m.cfg.Load != nil {
		n := len(w.callParts)
		call.Keys, call.From, call.To = make([]string, n), make([]uint64, n), make([]uint64, n)
		for i, s := range w.callParts {
			call.Keys[i], call.From[i], call.To[i] = s.batch.claim.key, s.batch.claim.stored, s.batch.End()
		}
	}
	return call
}

// watch makes the loss of one of the call's claims cancel it, and lets the member report it if it is stuck. It returns
// false if a claim is being given up already, or may be lost.
func (w *worker) watch(cancel context.CancelCauseFunc) bool {
	m, first, now := w.m, w.callParts[0], w.m.now()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.cancelCall = cancel
	m.call = runningCall{claim: first.batch.claim, offset: first.offset, since: now, stuckAt: now + int64(w.stuckAfter)}
	return m.err == nil && m.leased() && !slices.ContainsFunc(w.callParts, func(s callPart) bool { return !s.batch.Held() })
}

// endCall commits what was handled of the call, and leaves the other records to their claims.
func (w *worker) endCall() {
	m := w.m
	m.noteStep()
	m.busy.Store(false)
	m.mu.Lock()
	m.cancelCall = nil
	m.forgetCall()
	m.mu.Unlock()
	for _, s := range w.callParts {
		m.settle(s.batch)
	}
	m.send()
	clear(w.callParts)
	clear(w.records)
	w.callParts, w.records, w.bytes = w.callParts[:0], w.records[:0], 0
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
