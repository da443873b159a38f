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

	// A merged segment has one grace period for its tombstones, which is that of its newest part. So DeleteRetention is
	// divided into graceIntervals, and only segments that became clean in the same interval are merged until it is over.
	graceIntervals = 8
)

// errUnordered stops a merge whose result a scan would take for damaged.
var errUnordered = errors.New("storage: the frames of adjacent segments do not ascend")

// mergeClass is equal for segments that may be merged.
type mergeClass struct {
	repaired bool   // see HistorySegment.Repaired
	dirty    bool   // compaction by key has not examined all of it
	expired  bool   // its grace period is over
	interval uint64 // otherwise, when that began
}

func (c *compaction) classOf(s input) mergeClass {
	class := mergeClass{repaired: s.repaired(), dirty: s.cleanSince == 0, expired: c.graceOver(s)}
	if s.cleanSince == neverClean {
		class.interval = neverClean
	} else if !class.expired {
		class.interval = s.cleanSince / uint64(max(1, c.o.DeleteRetention/graceIntervals))
	}
	return class
}

// repaired reports whether s may lack frames that compaction has not removed.
func (s *segment) repaired() bool { return s.gaps && s.removals == 0 }

// merge merges the runs of small segments before the pin.
func (c *compaction) merge(ctx context.Context) error {
	if err := c.selectSegments(); err != nil {
		return err
	}
	for _, run := range c.mergeableRuns() {
		err := c.mergeRun(ctx, run)
		if errors.Is(err, errUnordered) { // a repair has left them so
			continue
		}
		if err = c.ignoreSegmentError(err); err != nil {
			return err
		}
	}
	return nil
}

// mergeableRuns divides the segments into the longest runs that can become one, and returns those with several.
func (c *compaction) mergeableRuns() (runs [][]input) {
	l := c.log
	l.mu.Lock() // guards segment.archived
	defer l.mu.Unlock()
	limit := min(l.segmentBytes.Load(), maxMergedBytes)
	for rest := c.list; len(rest) > 0; {
		n, size := 0, int64(0)
		for n < len(rest) && c.mayMerge(rest[n]) && size+rest[n].end.size <= limit && c.continues(rest[:n], rest[n]) {
			size += rest[n].end.size
			n++
		}
		if n > 1 {
			runs = append(runs, rest[:n])
		}
		rest = rest[max(n, 1):]
	}
	return runs
}

// mayMerge reports whether s may become part of another segment. The History replaces whole segments with their archived
// versions, so s must wait until the archive is done with it.
func (c *compaction) mayMerge(s input) bool {
	if s.end.Index >= c.o.Pin || len(s.damaged()) > 0 || c.view.outdated() {
		return false
	}
	return !c.log.needsArchiving(s.segment) && len(c.log.archivedWithin(s.firstIndex, s.end.Index)) == 0
}

// continues reports whether next can follow the run in one segment.
func (c *compaction) continues(run []input, next input) bool {
	if len(run) == 0 {
		return true
	}
	first, last := run[0], run[len(run)-1]
	fitsIndex := next.end.Offset-first.base <= math.MaxUint32 && next.end.Index-first.firstIndex <= math.MaxUint32
	timeAscends := next.end.firstTS >= last.end.lastTS
	withinSpan := c.o.MergeSpan <= 0 || time.Duration(next.end.lastTS-first.end.firstTS) <= c.o.MergeSpan
	return fitsIndex && timeAscends && withinSpan && c.classOf(next) == c.classOf(first)
}

// mergeRun replaces adjacent segments with one that has all their frames.
func (c *compaction) mergeRun(ctx context.Context, run []input) error {
	out, err := c.create(run...)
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
	for _, s := range run {
		out.seg.tombstones += s.tombstones
		out.seg.removals += s.removals
		if err == nil {
			err = c.walk(ctx, s, add)
		}
	}
	if !run[0].repaired() {
		out.seg.removals++ // it is another version, and no repair even if nothing was ever removed
	}
	if err := c.install(err, out); err != nil {
		return err
	}
	c.report.Merged += len(run) - 1
	return nil
}
