package filters

import (
	"encoding/binary"
	"iter"
	"math"
	"math/bits"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/match"
)

// Filter is the filter of one queue in one partition. The zero value lets every message pass.
//
//	          in the queue, or filtered    no match    not read
//	log  ├──────────────────────────────┼───────────┼───────────┤
//	                                 examined    scanned      stable
//
// Ownership: guarded by the partition's lock.
type Filter struct {
	text    string
	pattern *match.Pattern // nil = none; each change and each rebuild makes a new one

	// These follow from the log.
	examined uint64
	filtered uint64 // messages, by all patterns that the queue has had
	missed   uint64 // messages, by this pattern
	matched  bool   // this pattern has let a message pass

	scanned   uint64
	announced uint64 // consumers were woken for the messages before this offset
	lag       lag

	// These cover what this pattern has read since the partition was opened, because the log does not say which value matched.
	compared      uint64          // messages
	matchedValues *match.ValueSet // nil without a pattern
}

// Set changes the pattern to text, which the caller has validated, or removes it if text is empty. If the filter had no
// pattern before, the messages before the offset from pass unexamined.
func (f *Filter) Set(text string, from uint64) {
	if text == f.text {
		return
	}
	if f.Active() {
		from = f.examined
	}
	pattern, _ := match.Parse(text) // nil for the empty text
	*f = Filter{text: text, pattern: pattern, examined: from, scanned: from, filtered: f.filtered}
	if f.Active() {
		f.matchedValues = new(match.ValueSet)
	}
}

// Active reports whether there is a pattern.
func (f *Filter) Active() bool { return f.pattern != nil }

// Pattern returns the pattern, or nil.
func (f *Filter) Pattern() *match.Pattern { return f.pattern }

// Limit is the offset up to which the queue may take messages.
func (f *Filter) Limit() uint64 {
	if !f.Active() {
		return math.MaxUint64
	}
	return f.examined
}

// Advance raises Limit, because the messages before end are examined or removed.
func (f *Filter) Advance(end uint64) {
	f.examined = max(f.examined, end)
	f.scanned = max(f.scanned, end)
}

// Count adds the messages that a FILTER record has let pass and kept out to the filter's statistics. A diagnosis uses
// them to notice a pattern that has never matched, and so may be misspelled.
func (f *Filter) Count(passed, filtered uint64) {
	f.filtered += filtered
	f.missed += filtered
	f.matched = f.matched || passed > 0
}

// CountBacklog is Count for messages that the queue had taken before. They do not show that the pattern is misspelled.
func (f *Filter) CountBacklog(filtered uint64) { f.filtered += filtered }

// Filtered is the number of messages that were ever kept out of the queue.
func (f *Filter) Filtered() uint64 { return f.filtered }

// Results returns how many messages the present pattern has kept out, and whether it has let any pass.
func (f *Filter) Results() (missed uint64, matched bool) { return f.missed, f.matched }

// UnmatchedValues returns the values in the pattern that no message has matched yet, which a diagnosis shows as
// possible typos, and how many messages were compared. It lists only as many values as fit in mostBytes.
func (f *Filter) UnmatchedValues(mostBytes int) (values []string, compared uint64) {
	if !f.Active() {
		return nil, 0
	}
	for value := range f.pattern.Unmarked(f.matchedValues) {
		if mostBytes -= len(value); mostBytes < 0 {
			break
		}
		values = append(values, value)
	}
	return values, f.compared
}

// Unrecorded returns how many messages the scanner has read without finding a match, and has not logged yet. Such
// ranges get their FILTER record later, so that a rare match does not cause a record for every publish.
func (f *Filter) Unrecorded() uint64 { return f.scanned - f.examined }

// isCurrent reports whether a round would change nothing, because all messages before stable are recorded and announced.
func (f *Filter) isCurrent(stable uint64) bool {
	return f.announced >= stable && f.Unrecorded() == 0 && f.lag == lag{reachedEnd: true}
}

// Behind reports whether readable messages were left when the scanner last stopped reading for this filter.
func (f *Filter) Behind() bool { return f.lag.goal != 0 }

// CatchingUp reports whether the filter may have unread messages, and is reading them faster than new ones arrive. Only
// then is it worth waiting for.
func (f *Filter) CatchingUp() bool {
	if !f.Behind() {
		return f.Active() && !f.lag.reachedEnd
	}
	return !f.lag.growing
}

// Memory estimates the bytes of the text and the pattern.
func (f *Filter) Memory() int64 {
	const valueBytes, setBytes = 24, match.MaxValues / 8
	if !f.Active() {
		return 0
	}
	return 2*int64(len(f.text)) + valueBytes*int64(f.pattern.Len()) + setBytes
}

// lag follows the distance between a filter and the end of the log.
type lag struct {
	goal, distance uint64 // the stable offset at the last measurement, and how far that was; 0 = it is not behind
	growing        bool   // messages arrive at least as fast as they are read
	reachedEnd     bool   // at least once
	waited         int    // rounds; see maxWaitRounds
}

// note is called after each step, and finds out whether the filter is falling behind. Whenever it reaches the offset at
// which the log ended at the last measurement, it compares the new distance to the end with the earlier one.
func (l *lag) note(scanned, stable uint64) {
	switch {
	case scanned >= stable:
		*l = lag{reachedEnd: true}
	case scanned >= l.goal:
		l.growing = l.goal != 0 && stable-scanned >= l.distance
		l.goal, l.distance = stable, stable-scanned
	}
}

// Used reports whether a checkpoint must save the filter: it has a pattern, or an earlier pattern has kept messages
// out.
func (f *Filter) Used() bool { return f.Active() || f.filtered > 0 }

const snapshotSize = 25

// AppendSnapshot appends the state except for the pattern, which is in the queue's definition.
//
//	examined u64 | filtered u64 | missed u64 | matched u8
func (f *Filter) AppendSnapshot(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(dst, f.examined)
	dst = binary.BigEndian.AppendUint64(dst, f.filtered)
	dst = binary.BigEndian.AppendUint64(dst, f.missed)
	if f.matched {
		return append(dst, 1)
	}
	return append(dst, 0)
}

// Restore loads the position and the counts that AppendSnapshot has saved. The pattern is not among them, so the caller
// calls Set first.
func (f *Filter) Restore(b []byte) error {
	if len(b) != snapshotSize {
		return checkpoint.ErrFormat
	}
	fields := protocol.FieldsOf(b)
	f.Advance(fields.U64())
	f.filtered = fields.U64()
	f.missed = fields.U64()
	f.matched = fields.U8() != 0
	return nil
}

// FilteredRanges yields the ranges [base, end) of the messages that a FILTER record keeps out, in ascending order. The
// record has one bit for each message that passed, so the ranges are the gaps between its set bits.
func FilteredRanges(r *protocol.FilterRecord) iter.Seq2[uint64, uint64] {
	return func(yield func(base, end uint64) bool) {
		base := r.Base
		for i := range len(r.Passed) {
			for set := r.Passed[i]; set != 0; set &= set - 1 {
				passed := min(r.Base+uint64(8*i+bits.TrailingZeros8(set)), r.End())
				if base < passed && !yield(base, passed) {
					return
				}
				base = passed + 1
			}
		}
		if base < r.End() {
			yield(base, r.End())
		}
	}
}

// Accepts reports whether a message with these headers matches a pattern.
func Accepts(p *match.Pattern, headers protocol.Headers) bool {
	value, found := headers.Get(p.Header)
	return found && p.Matches(value)
}
