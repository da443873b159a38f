package flowstate

import (
	"bytes"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// A callback does not run after a failed part, unless it has flow.HeaderAllowFailedParts. It is stored all the same, and
// then becomes a dead letter, so that a redrive repairs the flow. A cancelled part has not failed.
//
// A part with a dead letter counts in its batch's lineage until it is redriven or cancelled. A part that ended without
// one is lost. That is noted in the callback's headers, which snapshots keep.

// headerLostParts marks the callback of a batch that has a lost part.
const headerLostParts = "x-lost-parts"

// The reasons why a callback must not run.
const (
	reasonDeadParts = "a part of its batch is dead; redrive or cancel that part, and redrive this callback"
	reasonLostParts = "a part of its batch expired or was discarded; redrive this callback to run it without that part"
)

// Died is told that the jobs [base, end) have been settled as dead. Those that are not remembered cannot be redriven
// into their batches.
func (t *Table) Died(base, end uint64) {
	if t == nil {
		return
	}
	for _, e := range t.overlapping(base, end) {
		for job := max(base, e.Base); job < min(end, e.End); job++ {
			if t.dead.byOffset[job] == nil {
				t.loseParts(e.batch)
				break
			}
		}
	}
}

// Expired is told that the jobs [base, end) have expired.
func (t *Table) Expired(base, end uint64) {
	if t == nil {
		return
	}
	for _, e := range t.overlapping(base, end) {
		t.loseParts(e.batch)
	}
}

// Trimming is told that the queue is about to drop its jobs in [base, end).
func (t *Table) Trimming(base, end uint64, jobs Jobs) {
	for _, b := range t.Waiting(base, end, jobs) {
		t.loseParts(b)
	}
}

// loseParts adds headerLostParts to the callback that a running batch holds.
func (t *Table) loseParts(b *Batch) {
	if b.Stage != Running {
		return
	}
	records := protocol.Records(b.Callback)
	if !records.Next() || hasHeader(records.Record.Headers, headerLostParts) {
		return
	}
	r := &records.Record
	marked := protocol.Batch{Prelude: b.Callback.Prelude()}
	headers, err := slices.Clone(r.Headers).Append(headerLostParts, []byte("yes"))
	if err != nil || marked.Add(r.Key, r.Value, headers) != nil { // flow.CallbackHeaderRoom prevents both
		return
	}
	callback := bytes.Clone(marked.Seal())
	t.bytes += int64(len(callback) - len(b.Callback))
	b.Callback = callback
}

// judge decides whether the callback that has just been stored for b may run.
func (t *Table) judge(b *Batch, callback protocol.Frame) {
	records := protocol.Records(callback)
	if !records.Next() || hasHeader(records.Record.Headers, flow.HeaderAllowFailedParts) {
		return
	}
	headers := records.Record.Headers
	l := t.dead.lineages[b.Parent]
	switch {
	case l != nil && l.failed > 0:
		b.Reason = reasonDeadParts
	case hasHeader(headers, headerLostParts) && !hasHeader(headers, jobwire.HeaderRedriven):
		b.Reason = reasonLostParts
	default:
		return
	}
	t.barred = append(t.barred, b)
}

func hasHeader(headers protocol.Headers, name string) bool {
	_, has := headers.Get(name)
	return has
}

// RejectBarred calls reject for each callback that must not run. reject returns false if the queue has not reached the
// callback yet, and is then called for it again the next time.
func (t *Table) RejectBarred(reject func(callback uint64, reason string) (reached bool)) {
	if t == nil {
		return
	}
	t.barred = slices.DeleteFunc(t.barred, func(b *Batch) bool {
		isBarred := b.Stage == Called && b.Reason != "" && len(b.members) > 0
		return !isBarred || reject(b.members[0].Base, b.Reason)
	})
}
