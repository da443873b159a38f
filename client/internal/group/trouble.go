package group

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// This file decides what Work does after a call. An error does not say whether one record is bad or the handler's
// database is down, so one rule serves both. The records of the failed call become suspects. Each claim repeats its
// suspects in calls of its own, and each failure there leaves only that call's records as suspects, and halves the
// next. Failures in a row slow all such calls down, and any success ends the pause. After an outage, a claim thus needs
// at most two calls before it shares full calls again.

// The ranges of the pauses.
const (
	minCallPause   = 10 * time.Millisecond // between failing calls of a member
	maxCallPause   = time.Second
	minRecordPause = 100 * time.Millisecond // between attempts at one record
	maxRecordPause = 5 * time.Second
)

// pacer spaces out attempts that keep failing.
type pacer struct {
	due     int64 // earliest time of the next attempt
	backoff wire.Backoff
}

func newPacer() pacer { return pacer{backoff: wire.NewBackoff(minCallPause, maxCallPause)} }

func (p *pacer) fail(now int64) { p.due = now + int64(p.backoff.Next()) }

func (p *pacer) succeed() {
	p.due = 0
	p.backoff.Reset()
}

// trouble is what failed calls have left in a claim. The zero value means none.
type trouble struct {
	suspects int   // how many of the next records were in the last failed call
	limit    int   // the most records in the next call, while there are suspects
	due      int64 // earliest time of the next call

	letterInDoubt bool // a request for letters has failed, but may have stored some

	// The record that holds up the claim, if attempts is not 0.
	offset   uint64
	attempts int
	backoff  wire.Backoff
}

// isolated reports whether the claim has calls of its own.
func (t *trouble) isolated() bool { return t.suspects > 0 }

// attemptsAt returns how often the record at offset has failed alone.
func (t *trouble) attemptsAt(offset uint64) int {
	if t.offset != offset {
		return 0
	}
	return t.attempts
}

// pacerOf returns the pacer of a claim's next call.
func (w *worker) pacerOf(c *claim) *pacer {
	if c.trouble.isolated() {
		return &w.retries
	}
	return &w.shared
}

// succeed lets the offsets pass the records of a call whose handler has returned nil.
func (w *worker) succeed() {
	w.shared.succeed()
	w.retries.succeed()
	w.patience = 0
	w.ceiling.succeed(len(w.records))
	for _, s := range w.callParts {
		s.batch.claim.stored = s.batch.End()
		w.pass(s)
	}
}

// pass marks the records of a call's part as handled.
func (w *worker) pass(s callPart) {
	c := s.batch.claim
	s.batch.handled, c.removed = s.batch.End(), nil
	c.forgetLetters(s.batch.End()) // if the log loses its end, other records get their offsets
	suspects := max(c.trouble.suspects-s.suspects(), 0)
	limit := min(c.trouble.limit, suspects)
	w.m.endTrouble(c)
	c.trouble.suspects, c.trouble.limit = suspects, limit
}

// endTrouble forgets the failures of a claim.
func (m *Member) endTrouble(c *claim) {
	if t := &c.trouble; t.attempts > 0 {
		m.peer.Log.Info("partition continues", "group", m.cfg.Group, "partition", c.name(), "offset", t.offset)
		m.noteHoldUp(c, t.offset, t.attempts, nil)
	}
	c.trouble = trouble{}
}

// fail handles the error of a call.
func (w *worker) fail(ctx context.Context, err error) {
	m, first := w.m, w.callParts[0]
	c := first.batch.claim
	w.doubtOffsets()
	verb, delay, chosen := queue.VerdictOf(err)
	alone := len(w.callParts) == 1 && first.records <= 1
	dead := verb == protocol.SettleDead
	if dead && !alone { // the handler works, so the search for the record needs no pause
		w.narrow()
		return
	}
	if dead && first.records == 1 {
		record := deadRecord{first.offset, err}
		if err = m.storeLetters(ctx, c, []deadRecord{record}); err == nil {
			m.logLetters(1, c, record)
			w.passLetter(ctx)
			return
		}
	}
	kind := protocol.FailingHandler
	if _, refused := errors.AsType[*letterError](err); refused {
		kind = protocol.FailingLetter
	} else if isNew := c.trouble.attemptsAt(first.offset) == 0; !chosen && isNew {
		w.ceiling.fail(len(w.records))
	}
	w.pacerOf(c).fail(m.now())
	if !alone && c.trouble.isolated() {
		w.slowRetries(delay)
	}
	w.narrow()
	switch {
	case queue.IsPostponed(err) && alone:
		w.delay(max(delay, untouchedPause))
	case queue.IsPostponed(err):
		w.delay(minCallPause)
	case alone:
		skipTo := first.end
		if len(c.removed) > 0 { // the handler may refuse only the gap before the record
			skipTo = first.offset
		}
		w.holdUp(c, first.offset, &holdUpCause{kind, skipTo, err})
		if chosen && !dead {
			w.delay(delay)
		}
	default:
		queue.VisibleLog(m.peer).Warn("millrace: the group's handler failed; its records come again in smaller calls",
			"group", m.cfg.Group, "records", len(w.records), "partitions", len(w.callParts), "err", err)
		w.delay(minCallPause)
	}
}

// passLetter passes the only record of the call, whose dead letter is durable. A stored offset must pass it first, or
// the next owner would handle the record, and a redrive would repeat it. That call follows at once, so that neither a
// stop nor a rebalance comes between.
func (w *worker) passLetter(ctx context.Context) {
	if w.m.cfg.Load == nil {
		w.pass(w.callParts[0])
		return
	}
	clear(w.records)
	w.records, w.callParts[0].records = w.records[:0], 0
	w.run(ctx)
}

// slowRetries handles the delay that a handler has asked for in a call of several suspects. It may be meant for one of
// them, so the others must not wait for it. But the longer no call succeeds, the likelier it is meant for all, as with
// a rate limit. So the pause between such calls doubles until it reaches the delay.
func (w *worker) slowRetries(delay time.Duration) {
	w.patience = min(max(2*w.patience, minCallPause), delay)
	w.retries.due = max(w.retries.due, w.m.now()+int64(w.patience))
}

// suspects counts the records of a call's part. One that has only dead letters counts as one record.
func (s callPart) suspects() int { return max(s.records, 1) }

// narrow makes the records of the call the suspects of their claims.
func (w *worker) narrow() {
	for _, s := range w.callParts {
		t := &s.batch.claim.trouble
		t.suspects, t.limit = s.suspects(), s.suspects()
		if len(w.callParts) == 1 {
			t.limit = (s.suspects() + 1) / 2
		}
	}
}

// delay makes the claims of the call wait for d.
func (w *worker) delay(d time.Duration) {
	due := w.m.now() + int64(d)
	for _, s := range w.callParts {
		s.batch.claim.trouble.due = due
	}
}

// holdUp reports that a claim cannot get past offset, and delays its next attempt.
func (w *worker) holdUp(c *claim, offset uint64, cause *holdUpCause) {
	m, t := w.m, &c.trouble
	if t.attemptsAt(offset) == 0 {
		t.offset, t.attempts, t.backoff = offset, 0, wire.NewBackoff(minRecordPause, maxRecordPause)
	}
	t.attempts++
	t.due = m.now() + int64(t.backoff.Next())
	m.mu.Lock()
	c.heldUp = true
	c.loadDue = m.cfg.Load != nil // an operator skips the record by storing a later offset
	m.mu.Unlock()
	queue.VisibleLog(m.peer).Error("millrace: a record holds up its partition, and is tried again",
		"group", m.cfg.Group, "partition", c.name(), "offset", offset, "attempts", t.attempts, "err", cause.err)
	m.noteHoldUp(c, offset, t.attempts, cause)
}

// handleFault handles records that cannot be read. Damage may be repaired, so it holds up the claim. Removed records
// never return, and waiting for them would only lose more.
func (w *worker) handleFault(c *claim, fault error) {
	m := w.m
	damage, damaged := errors.AsType[*wire.CorruptError](fault)
	if !damaged {
		m.endTrouble(c)
		removed, _ := errors.AsType[*wire.RemovedError](fault) // there is no third kind of fault
		if beyondEnd := m.cfg.Load != nil && removed.Lost && c.stored > removed.From; beyondEnd {
			m.refuseBeyondEnd(c, removed.From)
		} else {
			w.noteRemoved(c, removed)
		}
		return
	}
	w.holdUp(c, damage.From, &holdUpCause{protocol.FailingDamage, damage.To, fault})
	c.damage = wire.Damage{}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.rewind(c, damage.From)
	c.retryAt = c.trouble.due
}

// noteRemoved keeps a range of removed records for the claim's calls, until one of them succeeds.
func (w *worker) noteRemoved(c *claim, r *wire.RemovedError) {
	queue.VisibleLog(w.m.peer).Error("millrace: records are gone, and the handler's next call continues after them",
		"group", w.m.cfg.Group, "err", r)
	for i := range c.removed {
		if known := &c.removed[i]; known.Lost == r.Lost {
			known.From, known.To = min(known.From, r.From), max(known.To, r.To)
			return
		}
	}
	c.removed = append(c.removed, *r)
}

// doubtOffsets makes the claims of a failed call load their offsets again. The handler's transaction may have committed
// after all, or have found that another member or a restore has changed them.
func (w *worker) doubtOffsets() {
	if w.m.cfg.Load == nil {
		return
	}
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	for _, s := range w.callParts {
		s.batch.claim.loadDue = true
	}
}
