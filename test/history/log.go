// Package history checks, for tests, that the answers which clients received are consistent with one log that loses
// nothing and one table of leases. It shares no logic with the broker, so it cannot repeat the broker's mistakes.
package history

import (
	"cmp"
	"fmt"
	"slices"
)

// Outcome is the result of a publish, as its sender saw it.
type Outcome uint8

// The outcomes.
const (
	Unknown Outcome = iota // no answer: it is in the log, or comes into it later, or never
	Acked                  // at an offset
	Refused                // it is not in the log and never will be
)

// Publish is one message of one client. Times are of one monotonic clock, in any unit.
type Publish struct {
	Partition uint32
	Value     string // unique in the history
	Invoked   int64
	Returned  int64 // when the answer came; of no meaning with Unknown
	Outcome   Outcome
	Offset    uint64 // of Acked
}

// Read is one message that one reader was handed.
type Read struct {
	Reader    string // a reader continues from its position; each seek starts a new reader
	Partition uint32
	Offset    uint64
	Value     string
	At        int64 // when the reader had it
}

// EndQuery is the answer to "where does the partition end".
type EndQuery struct {
	Partition uint32
	Offset    uint64 // the first unassigned offset
	Invoked   int64
	Returned  int64
}

// Log is what clients observed of the partitions of one topic.
//
// The offsets state the order that the broker claims, so no search is needed: each rule is one scan of sorted data, in
// O(n log n). The check is complete. A history that passes has a linearisation, namely the order of the offsets,
// without the publishes of unknown outcome that nobody read.
type Log struct {
	Publishes []Publish
	Reads     []Read
	Ends      []EndQuery

	// Kept reports whether the partition must still have the offset: false for what
	// retention or compaction took. nil = everything.
	Kept func(partition uint32, offset uint64) bool
	// Whole names readers that read their partitions from the first offset to the final end. Whatever they did not get
	// is lost.
	Whole []string
}

// Violation is a response that no correct log could have given.
type Violation struct {
	Rule      string
	Partition uint32
	Offset    uint64
	Detail    string
}

// String describes the violation in one line.
func (v Violation) String() string {
	return fmt.Sprintf("%d@%d: %s: %s", v.Partition, v.Offset, v.Rule, v.Detail)
}

// maxViolations limits the result of Check.
const maxViolations = 100

// address is an offset in a partition.
type address struct {
	partition uint32
	offset    uint64
}

// checker is the state of one Check.
type checker struct {
	*Log
	byValue map[string]*Publish
	acked   map[address]*Publish
	seen    map[address]string // values that a client read
	found   []Violation
}

// Check returns what is wrong with the history, at most 100 violations; nothing if it is right.
func (l *Log) Check() []Violation {
	j := &checker{Log: l, byValue: make(map[string]*Publish, len(l.Publishes)), acked: map[address]*Publish{}, seen: map[address]string{}}
	j.publishes()
	j.reads()
	j.order()
	j.readers()
	j.ends()
	j.losses()
	return j.found
}

func (j *checker) add(rule string, at address, format string, args ...any) {
	if len(j.found) < maxViolations {
		j.found = append(j.found, Violation{rule, at.partition, at.offset, fmt.Sprintf(format, args...)})
	}
}

// publishes checks that values are unique, that no offset was acknowledged twice, and that no answer precedes its
// request.
func (j *checker) publishes() {
	for i := range j.Publishes {
		p := &j.Publishes[i]
		at := address{p.Partition, p.Offset}
		if j.byValue[p.Value] != nil {
			j.add("values of a history are unique", at, "%q was sent twice", p.Value)
		}
		j.byValue[p.Value] = p
		if p.Outcome != Acked {
			continue
		}
		if p.Returned < p.Invoked {
			j.add("answers follow questions", at, "%q was sent at %d and answered at %d", p.Value, p.Invoked, p.Returned)
		}
		if other := j.acked[at]; other != nil {
			j.add("an offset is given once", at, "to %q and to %q", other.Value, p.Value)
		}
		j.acked[at] = p
	}
}

// reads checks that every reader saw the same value at an offset, that the value was sent to that partition before it
// was read, and that no value has two offsets.
func (j *checker) reads() {
	where := make(map[string]address, len(j.Publishes))
	for at, p := range j.acked {
		where[p.Value] = at
	}
	for i := range j.Reads {
		r := &j.Reads[i]
		at := address{r.Partition, r.Offset}
		if value, ok := j.seen[at]; ok && value != r.Value {
			j.add("an offset has one value", at, "%q, and %q for %s", value, r.Value, r.Reader)
		}
		j.seen[at] = r.Value
		p := j.byValue[r.Value]
		switch {
		case p == nil:
			j.add("what is read was sent", at, "%q for %s", r.Value, r.Reader)
			continue
		case p.Outcome == Refused:
			j.add("what was refused is not there", at, "%q for %s", r.Value, r.Reader)
		case p.Partition != r.Partition:
			j.add("messages stay in their partition", at, "%q was sent to %d", r.Value, p.Partition)
		case r.At < p.Invoked:
			j.add("nothing is read before it is sent", at, "%q at %d, sent at %d", r.Value, r.At, p.Invoked)
		}
		if first, ok := where[r.Value]; ok && first != at {
			j.add("a message is there once", at, "%q is at %d@%d as well", r.Value, first.partition, first.offset)
		}
		where[r.Value] = at
	}
}

// order checks that a message which was acknowledged before another was sent has the lower offset.
func (j *checker) order() {
	sorted := make([]*Publish, 0, len(j.acked))
	for i := range j.Publishes {
		if p := &j.Publishes[i]; p.Outcome == Acked {
			sorted = append(sorted, p)
		}
	}
	// A publish without an answer has an offset too, if it was read. It is treated as never having returned.
	for at, value := range j.seen {
		if p := j.byValue[value]; p != nil && p.Outcome == Unknown {
			sorted = append(sorted, &Publish{Partition: at.partition, Offset: at.offset, Value: value, Invoked: p.Invoked, Returned: 1<<63 - 1})
		}
	}
	slices.SortFunc(sorted, func(a, b *Publish) int {
		return cmp.Or(cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Offset, b.Offset))
	})
	// Of the publishes at lower offsets in this partition, latest is the one that was sent last.
	var latest *Publish
	for _, p := range sorted {
		if latest != nil && latest.Partition != p.Partition {
			latest = nil
		}
		if latest != nil && p.Returned < latest.Invoked {
			j.add("offsets follow time", address{p.Partition, p.Offset}, "%q was answered at %d; %q at %d was sent at %d and lies before it",
				p.Value, p.Returned, latest.Value, latest.Offset, latest.Invoked)
		}
		if latest == nil || p.Invoked > latest.Invoked {
			latest = p
		}
	}
}

// readers checks that each reader moves forward and skips no offset that is kept.
func (j *checker) readers() {
	type view struct {
		reader    string
		partition uint32
	}
	last := make(map[view]*Read)
	for i := range j.Reads {
		r := &j.Reads[i]
		v := view{r.Reader, r.Partition}
		at := address{r.Partition, r.Offset}
		if prior := last[v]; prior != nil {
			switch {
			case r.Offset <= prior.Offset:
				j.add("readers go forward", at, "%s was at %d", r.Reader, prior.Offset)
			case r.At < prior.At:
				j.add("readers go forward", at, "%s had it at %d and %d before it at %d", r.Reader, r.At, prior.Offset, prior.At)
			default:
				j.between(at, prior.Offset+1, "%s went from %d to %d", r.Reader, prior.Offset, r.Offset)
			}
		}
		last[v] = r
	}
}

// between is called when a reader has moved to at and should have read first next. It adds a violation for each offset
// in between, except those that retention or compaction may have removed.
func (j *checker) between(at address, first uint64, format string, args ...any) {
	for o := first; o < at.offset && len(j.found) < maxViolations; o++ {
		if j.kept(address{at.partition, o}) {
			j.add("readers leave nothing out", address{at.partition, o}, format, args...)
		}
	}
}

func (j *checker) kept(at address) bool { return j.Kept == nil || j.Kept(at.partition, at.offset) }

// bound says that from the time at on, a partition's end was at least end.
type bound struct {
	at  int64
	end uint64
}

// rising sorts what was observed of a partition's end by time, and raises each end to the highest before it. before can
// then find, with one binary search, how far the log was known to reach at any time.
func rising(list []bound) []bound {
	slices.SortFunc(list, func(a, b bound) int { return cmp.Compare(a.at, b.at) })
	for i := 1; i < len(list); i++ {
		list[i].end = max(list[i].end, list[i-1].end)
	}
	return list
}

// before returns the highest end that was known before t. list is a result of rising.
func before(list []bound, t int64) uint64 {
	n, _ := slices.BinarySearchFunc(list, t, func(b bound, t int64) int { return cmp.Compare(b.at, t) })
	if n == 0 {
		return 0
	}
	return list[n-1].end
}

// ends checks the answers to end queries. An end covers every message that was acknowledged before the query, is not
// lower than an end that was reported before the query, and does not exceed the number of messages sent until its
// answer.
func (j *checker) ends() {
	// For each partition, collect the ends that acks imply (answered), the ends that queries have returned (told), and
	// the times at which messages were sent.
	answered, told := map[uint32][]bound{}, map[uint32][]bound{}
	sent := map[uint32][]int64{}
	for i := range j.Publishes {
		p := &j.Publishes[i]
		if p.Outcome == Acked {
			answered[p.Partition] = append(answered[p.Partition], bound{p.Returned, p.Offset + 1})
		}
		if p.Outcome != Refused {
			sent[p.Partition] = append(sent[p.Partition], p.Invoked)
		}
	}
	for _, e := range j.Ends {
		told[e.Partition] = append(told[e.Partition], bound{e.Returned, e.Offset})
	}
	for partition := range told {
		answered[partition], told[partition] = rising(answered[partition]), rising(told[partition])
		slices.Sort(sent[partition])
	}
	for _, e := range j.Ends {
		at := address{e.Partition, e.Offset}
		if least := before(answered[e.Partition], e.Invoked); e.Offset < least {
			j.add("ends cover what was acknowledged", at, "asked at %d, when %d had been answered", e.Invoked, least-1)
		}
		if least := before(told[e.Partition], e.Invoked); e.Offset < least {
			j.add("ends do not go back", at, "asked at %d, when %d had been told", e.Invoked, least)
		}
		if n, _ := slices.BinarySearch(sent[e.Partition], e.Returned+1); e.Offset > uint64(n) {
			j.add("ends lie before what comes", at, "told at %d, when %d messages had been sent", e.Returned, n)
		}
	}
}

// losses checks that each reader in Whole got every acknowledged message that is kept.
func (j *checker) losses() {
	for _, reader := range j.Whole {
		got := make(map[address]bool)
		for i := range j.Reads {
			if r := &j.Reads[i]; r.Reader == reader {
				got[address{r.Partition, r.Offset}] = true
			}
		}
		for i := range j.Publishes {
			p := &j.Publishes[i]
			if at := (address{p.Partition, p.Offset}); p.Outcome == Acked && j.kept(at) && !got[at] {
				j.add("what was answered is there", at, "%q was not read by %s", p.Value, reader)
			}
		}
	}
}
