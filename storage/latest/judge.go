// Package latest decides which records key compaction keeps: the latest of each key. It has no file, lock or clock,
// and is given the frames in log order.
package latest

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// Range is the part of the log that one round covers.
type Range struct {
	Clean uint64 // the offset below which each key has one record; the window starts here
	End   uint64 // the offset after the last record, which is always kept
	Index uint64 // of the last frame; later frames are kept and supersede nothing
}

// Report is the result of a compaction.
type Report struct {
	Rounds     int   // one, plus one for each time that the key map was full
	Rewritten  int   // segments
	Read       int64 // bytes
	Before     int64 // bytes of the segments that were rewritten
	After      int64 // bytes of their replacements
	Keys       int64 // distinct keys, summed over the rounds
	Records    int64 // removed, including tombstones
	Tombstones int64 // removed
	Frames     int64 // removed entirely
	Controls   int64 // control records removed or replaced by a placeholder
	Damaged    int   // rounds that skipped a damaged segment
	Blind      bool  // tombstones are kept, because earlier frames have keys that cannot be read or removed

	Merged  int // segments that became part of another
	Divided int // segments that were divided, because the disk had no room for their rewrite
}

// Tally counts what the verdicts on one segment remove or defer.
type Tally struct {
	Records    int64 // removed, including tombstones
	Tombstones int64 // removed
	Frames     int64 // removed entirely
	Controls   int64 // control records removed or replaced by a placeholder
	Waiting    int64 // tombstones and control records that a later round may remove
}

// Verdict is what compaction does with a frame.
type Verdict uint8

// The verdicts.
const (
	Whole Verdict = iota // kept unchanged
	Thin                 // kept without some of its records; a control record becomes a placeholder
	Gone                 // removed
)

// Judge is the state machine of one compaction. The caller passes the frames of the window to Learn in order, until
// the key map is full, and then passes every frame up to To to Look.
//
// Ownership: one goroutine.
type Judge struct {
	Tally Tally // of the segment; the caller may restore an earlier value

	// Blind reports that earlier frames have keys that cannot be read or removed. Later tombstones are kept, because the
	// values that they delete would otherwise return.
	Blind bool

	// Stuck reports that the round kept a superseded record, because its frame has no sparse form. Later rounds cannot
	// see that, so the range that this round cleaned keeps its tombstones permanently.
	Stuck bool

	// Aborted, if set, reports whether the frame that begins at an offset belongs to an aborted transaction.
	Aborted func(offset uint64) bool

	spent   func(protocol.Frame) bool
	hash    *keyHash
	keys    keyTable
	pending []keySlot           // fingerprints that are batched for insertion into keys
	deleted map[keySum]struct{} // keys whose tombstones Look has passed in this round; at most maxDeleted
	r       Range
	to      uint64

	// state of the current segment
	last      uint64 // index of its last frame
	graceOver bool   // its tombstones and spent control records may be removed

	live []bool // which records of the last judged frame are kept
	next int
}

// maxDeleted bounds Judge.deleted to a few MiB. Beyond that, messages for one queue are kept although a tombstone has
// deleted their key.
const maxDeleted = 1 << 16

// NewJudge returns a judge with a new secret for key fingerprints. spent reports which control records, and which
// tickets of released frames, are no longer needed; nil = none. Once it is true for a record it must stay true, and
// it may be true for a record that names a ticket only if it is true for the earlier SCHEDULE records.
func NewJudge(spent func(protocol.Frame) bool) (*Judge, error) {
	if spent == nil {
		spent = func(protocol.Frame) bool { return false }
	}
	h, err := newKeyHash()
	return &Judge{spent: spent, hash: h, deleted: map[keySum]struct{}{}, pending: make([]keySlot, 0, 64)}, err
}

// Begin starts a round.
//
// Bounds: the key map uses memory bytes, but holds at least 64 keys.
func (j *Judge) Begin(r Range, memory int64) {
	j.r, j.to, j.Blind, j.Stuck = r, r.End, false, false
	j.keys.reset(memory)
	clear(j.deleted)
}

// To is the offset at which the window ends.
func (j *Judge) To() uint64 { return j.to }

// Keys is how many keys the window has.
func (j *Judge) Keys() int { return j.keys.used }

// Learn records the offset of each record of f as the latest of its key. It returns false when the key map is full, and
// the window then ends before the record that did not fit. Aborted frames and frames after the range are ignored,
// because they supersede nothing. Neither does a frame that is meant for one queue: readers skip it, and would be left
// without its keys.
func (j *Judge) Learn(f protocol.Frame) bool {
	if f.Index() > j.r.Index || j.aborted(f) || flow.QueueOnly(f) {
		return true
	}
	for it := protocol.Records(f); it.Next(); {
		r := &it.Record
		if r.Key == nil || r.Offset < j.r.Clean {
			continue
		}
		j.pending = append(j.pending, keySlot{j.hash.sum(r.Key), r.Offset + 1})
		if len(j.pending) == cap(j.pending) && !j.put() {
			return false
		}
	}
	return j.put()
}

// put inserts the pending keys into the table. They are collected in batches so that their cache misses overlap. If a
// key does not fit, put returns false and ends the window, the range whose keys this round knows, just before that
// record.
func (j *Judge) put() bool {
	list := j.pending
	j.pending = list[:0]
	j.keys.prefetch(list)
	for i := range list {
		if offset := list[i].next - 1; !j.keys.put(list[i].keySum, offset) {
			j.to = offset
			return false
		}
	}
	return true
}

// Segment starts a segment. last is the index of its last frame, which leaves at least a placeholder. over says that
// the grace period of its tombstones and control records has passed.
func (j *Judge) Segment(last uint64, over bool) { j.last, j.graceOver, j.Tally = last, over, Tally{} }

// Look decides whether f is kept whole, kept without some of its records, or removed, and counts what is removed in
// Tally. AppendThin then builds the frame for the verdict Thin.
//
// A frame whose records cannot be read is kept whole. A frame without any surviving record still leaves a placeholder
// if it is the last of its segment, or while a record of its ticket may exist, so that replay sees that the delayed
// message was released.
func (j *Judge) Look(f protocol.Frame) Verdict {
	switch {
	case f.Index() > j.r.Index: // it lies after the round's range
		return Whole
	case f.Header().RecordCount() == 0:
		return j.control(f)
	case j.aborted(f):
		return j.discard(f)
	}
	before, n := j.Tally, 0
	j.live, j.next = j.live[:0], 0
	learned := !flow.QueueOnly(f)
	it := protocol.Records(f)
	for it.Next() {
		r := &it.Record
		if learned {
			j.noteTombstone(r)
		}
		keep := j.keep(r, learned)
		j.live = append(j.live, keep)
		if keep {
			n++
			continue
		}
		j.Tally.Records++
		if r.Value == nil {
			j.Tally.Tombstones++
		}
	}
	p := f.Prelude()
	switch {
	case p.Codec != 0 && !f.Compressed() || it.Err() != nil:
		// The frame may hold values that later tombstones delete, so those must stay (Blind).
		j.Blind, j.Tally = true, before
		return Whole
	// No record survives, and the frame needs no placeholder.
	case n == 0 && f.Index() != j.last && (p.Flags&protocol.FlagTicket == 0 || j.removable(f)):
		j.Tally.Frames++
		return Gone
	case n < len(j.live):
		return Thin
	}
	return Whole
}

func (j *Judge) aborted(f protocol.Frame) bool {
	return j.Aborted != nil && f.Header().RecordCount() > 0 && j.Aborted(f.Header().Offset())
}

// discard judges a frame of an aborted transaction, none of whose records may stay. The frame is removed, unless it is
// the last of its segment or of the round's range. That one must remain to mark the end, so it becomes a placeholder
// without messages, or stays as it is if it already is one.
func (j *Judge) discard(f protocol.Frame) Verdict {
	_, end := f.Span()
	live := f.Live()
	j.Tally.Records += int64(live)
	switch {
	case f.Index() != j.last && end != j.r.End:
		j.Tally.Frames++
		return Gone
	case live > 0:
		return Thin
	}
	return Whole
}

// control judges a control record, which is removed once it is no longer needed and its grace period has passed. The
// last frame of a segment must remain to mark its end, so it becomes a NOOP placeholder instead, and stays as it is if
// it already is one.
func (j *Judge) control(f protocol.Frame) Verdict {
	last := f.Index() == j.last
	if last && f.Opcode() == protocol.ControlNoop || !j.removable(f) {
		return Whole
	}
	j.Tally.Controls++
	if last {
		return Thin
	}
	return Gone
}

// removable reports whether f may be removed now: the caller no longer needs it (it is spent), and its segment's grace
// period has passed. A spent frame that must still wait is counted in Tally.Waiting, so that a later compaction returns
// to the segment.
func (j *Judge) removable(f protocol.Frame) bool {
	if !j.spent(f) {
		return false
	}
	if !j.graceOver {
		j.Tally.Waiting++
	}
	return j.graceOver
}

// keep reports whether a record is kept. A record without a key and the last record of the range always are. Any other
// is removed if a later record has its key. A tombstone is also removed after its grace period, unless an older value
// of its key may still exist (Blind).
//
// A message for one queue, which Learn ignores (learned is false), is also removed if a tombstone has deleted its key.
// It does not simply expire: after a compaction by release 0.9.0, the step of a chain can be the only record of its
// key.
func (j *Judge) keep(r *protocol.Record, learned bool) bool {
	switch {
	case r.Key == nil || r.Offset+uint64(r.Span) == j.r.End:
		return true
	case j.keys.used > 0 && r.Offset < j.to && j.superseded(r, learned):
		return false
	case !learned && j.isDeleted(r.Key):
		return false
	case r.Value != nil || j.Blind:
		return true
	case j.graceOver && r.Offset < j.r.Clean:
		return false
	}
	j.Tally.Waiting++ // a later round may remove this tombstone
	return true
}

// noteTombstone remembers the key of r if r is a tombstone.
func (j *Judge) noteTombstone(r *protocol.Record) {
	if r.Value == nil && r.Key != nil && len(j.deleted) < maxDeleted {
		j.deleted[j.hash.sum(r.Key)] = struct{}{}
	}
}

func (j *Judge) isDeleted(key []byte) bool {
	_, deleted := j.deleted[j.hash.sum(key)]
	return deleted
}

// superseded reports whether a later record in this round's window has the key of r, which must lie before the window's
// end. For a record inside the window, Learn has already marked the answer in a bitmap. Only the key of an older record,
// or of one that Learn has ignored, has to be hashed and looked up.
func (j *Judge) superseded(r *protocol.Record, learned bool) bool {
	if learned && r.Offset >= j.r.Clean {
		return j.keys.supersededIn(r.Offset)
	}
	return j.keys.superseded(j.hash.sum(r.Key), r.Offset)
}

// AppendThin appends to dst what Look kept of f, the last frame that it judged.
//
// Errors: TooLarge if f cannot be stored in that form. The frame is then kept unchanged and not counted, and the
// judge becomes Blind for later frames and Stuck for the round.
func (j *Judge) AppendThin(dst []byte, f protocol.Frame, before Tally) ([]byte, error) {
	if f.Opcode() != protocol.ControlNone {
		return protocol.AppendPlace(dst, f), nil
	}
	if j.aborted(f) {
		base, end := f.Span()
		place, err := Placeholder(base, protocol.Stamp{Timestamp: f.Header().Timestamp(), Offset: end, Index: f.Index(), Term: f.Term(), Flags: f.StampFlags()})
		return append(dst, place...), err
	}
	out, _, err := protocol.AppendSparse(dst, f, func(*protocol.Record) bool { j.next++; return j.live[j.next-1] })
	if err != nil {
		j.Blind, j.Stuck, j.Tally = true, true, before
	}
	return out, err
}
