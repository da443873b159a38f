package storage

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// A rewrite leaves at least one frame of each segment, so a compacted log would gain files for as long as it is written.
// Merging concatenates adjacent segments. The next compaction then removes the placeholders that had ended them.

const (
	// maxMergedBytes limits a merged segment. A larger one would save few files, and each later rewrite and each copy to a
	// follower would cost more time and free space.
	maxMergedBytes = 64 << 20

	// A merged segment has one grace period for its tombstones, which is that of its newest part. To limit that delay,
	// DeleteRetention is divided into graceIntervals. Segments whose grace period is still running are merged only if they
	// became clean in the same interval.
	graceIntervals = 8
)

// errUnordered stops a merge whose result a scan would take for damaged.
var errUnordered = errors.New("storage: the frames of adjacent segments do not ascend")

// mergeClass is equal for segments that may be merged.
type mergeClass struct {
	repaired bool   // see Removed.Lost
	dirty    bool   // compaction by key has not examined all of it
	expired  bool   // its grace period is over
	interval uint64 // otherwise, when that began
}

// classOf returns the properties that segments must share to be merged. A merged segment has only one state of
// compaction and one grace period for its tombstones, so mixing classes would lose information or delay expiry.
func (c *compaction) classOf(s input) mergeClass {
	class := mergeClass{repaired: s.repaired(), dirty: s.cleanSince == 0, expired: c.graceOver(s)}
	if s.cleanSince == neverClean {
		class.interval = neverClean
	} else if !class.expired {
		class.interval = s.cleanSince / uint64(max(1, c.o.DeleteRetention/graceIntervals))
	}
	return class
}

// merge joins spans of small adjacent segments after a compaction, so that the number of files does not grow for ever.
// A merged segment stays within the log's segment size, maxMergedBytes and the free space. A span that is damaged or
// out of order is skipped.
func (c *compaction) merge(ctx context.Context) error {
	if err := c.selectSegments(); err != nil {
		return err
	}
	space, err := c.log.store.spaceForRewrite()
	if err != nil {
		return err
	}
	// Merging frees nothing, so it leaves the reserve alone.
	limit := min(c.log.segmentBytes.Load(), maxMergedBytes, space.aboveReserve)
	for _, span := range c.mergeableSpans(limit) {
		err := c.mergeSpan(ctx, span)
		if errors.Is(err, errUnordered) { // a repair has left their terms out of order
			continue
		}
		if err = c.ignoreSegmentError(err); err != nil {
			return err
		}
	}
	return nil
}

// mergeableSpans returns the spans of two or more adjacent segments that can each become one segment of at most limit
// bytes. It goes from the oldest segment on, and makes each span as long as possible. A span never mixes messages that
// are archived with messages that are not.
func (c *compaction) mergeableSpans(limit int64) (spans [][]input) {
	l := c.log
	l.mu.Lock() // guards segment.archived
	defer l.mu.Unlock()
	for rest := c.list; len(rest) > 0; {
		n, size, archival := 0, int64(0), archivalIrrelevant
		for ; n < len(rest); n++ {
			next := rest[n]
			size += next.end.size
			archival = archival.with(l.archivalOf(next.segment))
			if !c.mayMerge(next) || size > limit || archival == archivalMixed || !c.continues(rest[:n], next) {
				break
			}
		}
		if n > 1 {
			spans = append(spans, rest[:n])
		}
		rest = rest[max(n, 1):]
	}
	return spans
}

// mayMerge reports whether s may be merged with its neighbors. It must end before the pin, which is the first index
// that compaction has to leave alone, and have no damage, which a rewrite would drop. Nothing is merged after a
// truncation has outdated the view.
func (c *compaction) mayMerge(s input) bool {
	return s.end.Index < c.o.Pin && len(s.damaged()) == 0 && !c.view.outdated()
}

// archival is how the messages of some segments relate to the archive. A segment is archived once and whole, so
// segments that differ in this must not be merged.
type archival uint8

const (
	archivalIrrelevant archival = iota // there are no messages
	archivalNone                       // the archive does not have them, and will not get them
	archivalDue                        // it gets them when they are rewritten or removed
	archivalDone                       // it has all of them
	archivalMixed
)

// with returns the archival of two adjacent ranges.
func (a archival) with(b archival) archival {
	switch {
	case a == archivalIrrelevant || a == b:
		return b
	case b == archivalIrrelevant:
		return a
	}
	return archivalMixed
}

// archivalOf returns whether the messages of a sealed segment are in the archive, are due to go there, or neither. A
// segment of which the archive has only a part is archivalMixed, and cannot be merged. The caller holds mu.
func (l *Log) archivalOf(s *segment) archival {
	end := s.sealed.Load()
	parts := l.archivedWithin(s.firstIndex, end.Index)
	switch {
	case l.isArchived(s): // its move to the archive has failed halfway
		return archivalMixed
	case len(parts) > 0 && covers(parts, s.base, end.Offset):
		return archivalDone
	case len(parts) > 0:
		return archivalMixed
	case !s.hasMessages():
		return archivalIrrelevant
	case l.needsArchiving(s):
		return archivalDue
	}
	return archivalNone
}

// continues reports whether next can be merged onto the end of span. The merged segment must fit the 32-bit columns of
// an index, keep its times in order and stay within MergeSpan, and all of its parts must have the same mergeClass.
func (c *compaction) continues(span []input, next input) bool {
	if len(span) == 0 {
		return true
	}
	first, last := span[0], span[len(span)-1]
	fitsIndex := next.end.Offset-first.base <= math.MaxUint32 && next.end.Index-first.firstIndex <= math.MaxUint32
	timeAscends := next.end.firstTS >= last.end.lastTS
	withinSpan := c.o.MergeSpan <= 0 || time.Duration(next.end.lastTS-first.end.firstTS) <= c.o.MergeSpan
	return fitsIndex && timeAscends && withinSpan && c.classOf(next) == c.classOf(first)
}

// mergeSpan replaces adjacent segments with one that has all their frames.
func (c *compaction) mergeSpan(ctx context.Context, span []input) error {
	first, last := span[0], span[len(span)-1]
	end := sealedEnd{End: last.end.End, firstTS: first.end.firstTS, lastTS: last.end.lastTS}
	out, err := c.create(first.start(), end, span...)
	if err != nil {
		return err
	}
	var term uint32
	add := func(f protocol.Frame) (bool, error) {
		if f.Term() < term {
			return false, errUnordered
		}
		term = f.Term()
		return true, out.add(f)
	}
	var old []*segment
	for _, s := range span {
		old = append(old, s.segment)
		if err == nil {
			err = c.walk(ctx, s, add)
		}
	}
	if err := c.complete(out, err); err != nil {
		return err
	}
	if !first.repaired() {
		// Count the merge as a removal. The result is another version, and a count of 0 marks a repair.
		out.seg.removals++
	}
	if err := c.view.replace(old, []*segment{out.seg}, false); err != nil {
		return err
	}
	c.report.Merged += len(span) - 1
	return nil
}
