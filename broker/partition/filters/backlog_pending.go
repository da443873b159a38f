package filters

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/match"
)

// Backlog is the part of a queue that an earlier, wider filter has let in, and that the present one has yet to examine.
// The zero value is empty.
//
// Progress is not logged. Examining a job twice is harmless, so a replay begins again.
//
// Ownership: guarded by the partition's lock.
type Backlog struct {
	due span // has waiting jobs that may not match
	// running spans the jobs that do not match, but were leased when they were examined. They may finish, but one that
	// returns to the queue is due again.
	running span
}

// span is the offsets [base, end).
type span struct{ base, end uint64 }

func (s span) empty() bool { return s.base >= s.end }

// with returns the smallest span that contains both.
func (s span) with(o span) span {
	switch {
	case o.empty():
		return s
	case s.empty():
		return o
	}
	return span{min(s.base, o.base), max(s.end, o.end)}
}

func (s span) within(o span) span { return span{max(s.base, o.base), min(s.end, o.end)} }

// FilterChanged notes a change of the filter of a queue that has taken the messages before end.
func (b *Backlog) FilterChanged(before, after string, end uint64) {
	switch {
	case after == "":
		*b = Backlog{}
	case match.Narrows(before, after):
		*b = Backlog{due: span{0, end}}
	}
}

// Pending reports whether jobs remain to be examined.
func (b *Backlog) Pending() bool { return !b.due.empty() }

// Due returns the offsets [base, end) that remain to be examined in a queue that ends at limit. base is at least end if
// there are none.
func (b *Backlog) Due(limit uint64) (base, end uint64) { return b.due.base, min(b.due.end, limit) }

// Examined notes that the jobs in [base, end) have been examined, so that all which still wait there match the filter.
func (b *Backlog) Examined(base, end uint64) {
	if base <= b.due.base { // otherwise an earlier job has returned meanwhile
		b.due.base = max(b.due.base, end)
	}
}

// Watch notes a leased job that does not match.
func (b *Backlog) Watch(offset uint64) { b.running = b.running.with(span{offset, offset + 1}) }

// NoteDecisions looks for watched jobs (see Watch) that the queue's decisions return to the queue, as a retry does. It
// makes them due for another examination, and reports whether it found any. floor is the queue's oldest unsettled
// offset.
func (b *Backlog) NoteDecisions(items []protocol.Settled, floor uint64) (returned bool) {
	b.running.base = max(b.running.base, floor)
	if b.running.empty() {
		return false
	}
	for i := range items {
		it := &items[i]
		watched := b.running.within(span{it.Base, it.Base + uint64(it.Records)})
		if returnsJobs(it.Verb) && !watched.empty() {
			b.due = b.due.with(watched)
			returned = true
		}
	}
	return returned
}

func returnsJobs(verb protocol.SettledVerb) bool {
	switch verb {
	case protocol.SettledRetry, protocol.SettledReleased, protocol.SettledLost, protocol.SettledSnoozed:
		return true
	}
	return false
}

// Used reports whether a checkpoint must save the backlog.
func (b *Backlog) Used() bool { return !b.due.with(b.running).empty() }

const backlogSnapshotSize = 16

// AppendSnapshot appends the offsets that must be examined after a restart.
//
//	base u64 | end u64
func (b *Backlog) AppendSnapshot(dst []byte) []byte {
	all := b.due.with(b.running)
	dst = binary.BigEndian.AppendUint64(dst, all.base)
	return binary.BigEndian.AppendUint64(dst, all.end)
}

// Restore loads what AppendSnapshot has saved.
func (b *Backlog) Restore(snapshot []byte) error {
	if len(snapshot) != backlogSnapshotSize {
		return checkpoint.ErrFormat
	}
	fields := protocol.FieldsOf(snapshot)
	b.due.base = fields.U64()
	b.due.end = fields.U64()
	return nil
}
