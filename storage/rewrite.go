package storage

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage/latest"
)

// Compaction by key, thinning and pruning rewrite a segment in the same way. They differ only in their frameFilter.

// frameFilter chooses what a rewrite keeps. It gets the frames of one segment in order, possibly in several scans.
type frameFilter interface {
	// begin starts a scan of a segment.
	begin(s input)
	// part returns what stays of a frame, or nil. The last frame of a segment leaves at least a placeholder.
	part(f protocol.Frame) (part protocol.Frame, changed bool)
	// keepWhole takes back the last result of part, for which the segment has no room.
	keepWhole()
	// end follows the last scan of a segment. It returns how many tombstones stay, and how many were removed.
	end(s input, rewritten bool) (waiting, removed int64)
}

// filterSegment rewrites s without the frames and records that the filter drops, if there are any. On a nearly full
// disk it first waits until no other log is using the reserve for a rewrite.
func (c *compaction) filterSegment(ctx context.Context, s input, filter frameFilter) error {
	release, err := c.log.store.takeTurn(ctx, s.end.size)
	if err != nil {
		return err
	}
	defer release()
	return c.filterInPieces(ctx, s, filter)
}

// filterInPieces rewrites s for a caller that has called takeTurn. If the disk has no room for the result, it divides s
// and rewrites one piece after the other.
func (c *compaction) filterInPieces(ctx context.Context, s input, filter frameFilter) error {
	space, err := c.log.store.spaceForRewrite()
	if err != nil {
		return err
	}
	isTight := !space.isAmple(s.end.size)
	size, changed, err := c.previewFilter(ctx, s, filter, isTight)
	if err != nil {
		return err
	}
	if !changed && !c.hasUnmarkedGaps(s) { // the preview has found nothing to remove
		filter.end(s, false)
		return nil
	}

	if isTight {
		if err := space.checkGrowth(s, size, c.archives(s)); err != nil {
			return err
		}
	}
	if isTight && size > space.room {
		pieces, err := c.divideToFit(ctx, s, size, space)
		for i := 0; err == nil && i < len(pieces); i++ {
			err = c.filterInPieces(ctx, pieces[i], filter)
		}
		return err
	}

	// Later frames may shrink by more than earlier ones grow, so only an attempt shows whether the result fits an index.
	err = c.rewrite(ctx, s, filter, unlimitedGrowth)
	if errors.Is(err, errOutgrown) {
		c.log.store.noteError(fmt.Errorf("storage: %s would exceed %d bytes after compaction, so some of its batches keep their replaced messages, "+
			"and the tombstones of this compaction never expire; lower segment_bytes", s.path(), c.log.maxSegmentBytes))
		err = c.rewrite(ctx, s, filter, c.growthAllowed(s))
	}
	return err
}

// previewFilter runs the filter over s without writing anything, and reports whether it would change s. It stops at the
// first change, unless measure asks for the size of the result.
func (c *compaction) previewFilter(ctx context.Context, s input, filter frameFilter, measure bool) (size int64, changed bool, err error) {
	filter.begin(s)
	err = c.walk(ctx, s, func(f protocol.Frame) (bool, error) {
		part, differs := filter.part(f)
		size += int64(len(part))
		changed = changed || differs
		return measure || !changed, nil
	})
	return size, changed, err
}

// archives reports whether a rewrite of s moves the present version to the archive.
func (c *compaction) archives(s input) bool {
	c.log.mu.Lock()
	defer c.log.mu.Unlock()
	return !c.o.Prune && c.log.needsArchiving(s.segment)
}

// rewrite writes what the filter keeps of s to a new file, which then replaces s, and adds the result to the report.
// Removing records can make a frame larger, since the rest change their layout. A frame that would exceed the allowed
// growth stays whole, and if no change is left, the new file is discarded.
func (c *compaction) rewrite(ctx context.Context, s input, filter frameFilter, allowed growth) error {
	out, err := c.create(s.start(), *s.end, s)
	if err != nil {
		return err
	}
	removals := removalCount{Removed: Removed{Messages: !c.o.Prune}}
	if c.o.Expires && s.hasMessages() {
		removals.Thinned = s.end.Offset
	}
	filter.begin(s)
	err = c.walk(ctx, s, func(f protocol.Frame) (bool, error) {
		part, changed := filter.part(f)
		if changed && !allowed.take(f, part) {
			filter.keepWhole()
			changed = false
		}
		if !changed {
			return true, out.add(f)
		}
		removals.add(f, part)
		removals.Links = removals.Links || c.o.IsLink != nil && c.o.IsLink(f)
		if part == nil {
			return true, nil
		}
		return true, out.add(part)
	})
	// The frames were all kept whole, because none of the changed ones fitted the allowed growth.
	if keptAll := removals.Last == 0; keptAll && err == nil && !c.hasUnmarkedGaps(s) {
		filter.end(s, false)
		return out.discard()
	}
	if err := c.complete(out, err); err != nil {
		return err
	}

	waiting, tombstones := filter.end(s, true)
	out.seg.tombstones = waiting
	out.seg.removed = s.removed.Union(removals.Removed)
	out.seg.removals = s.removals + max(1, removals.records+removals.frames+removals.controls) // each version has its own count
	if err := c.view.replace([]*segment{s.segment}, []*segment{out.seg}, !c.o.Prune); err != nil {
		return err
	}
	c.report.Rewritten++
	c.report.Before += s.end.size
	c.report.After += out.pos
	c.report.Records += removals.records
	c.report.Tombstones += tombstones
	c.report.Frames += removals.frames
	c.report.Controls += removals.controls
	return nil
}

// removalCount is what one rewrite has removed from a segment.
type removalCount struct {
	Removed
	records  int64
	frames   int64 // of messages, removed entirely
	controls int64 // removed, or replaced by a placeholder
}

// add counts what a rewrite has removed from the frame f, of which part stays; part is nil if nothing does. It also
// notes the frame's index, and whether the frame recorded an aborted transaction, for the segment's record of what it
// lacks.
func (r *removalCount) add(f, part protocol.Frame) {
	r.Last = f.Index()
	switch {
	case f.Header().RecordCount() == 0:
		r.controls++
		r.Aborts = r.Aborts || isAbort(f)
	case part == nil:
		r.frames++
		r.records += int64(f.Live())
	default:
		r.records += int64(f.Live()) - int64(part.Live())
	}
}

// isAbort reports whether f may end a transaction without committing it.
func isAbort(f protocol.Frame) bool {
	var end txn.End
	return f.Opcode() == protocol.ControlTxnEnd && (end.Decode(f.Body()) != nil || !end.Commit)
}

// keyFilter is the frameFilter of compaction by key. It keeps the latest record of each key.
type keyFilter struct {
	*compaction
	wasBlind bool         // the judge, before the present segment
	before   latest.Tally // before the last frame
}

// begin starts a scan of s. The judge may drop the segment's tombstones only if their grace period is over. It must
// also not be blind, which means that an earlier value of a key may have stayed, as in a damaged segment.
func (k *keyFilter) begin(s input) {
	k.judge.Segment(s.end.Index, k.graceOver(s))
	k.judge.Blind = k.wasBlind || k.damaged
}

// part returns what compaction by key keeps of a frame: nothing, all of it, or a sparse frame with only the surviving
// records. A frame that cannot be rewritten in that form is kept whole. It saves the judge's counts first, so that
// keepWhole can take the result back.
func (k *keyFilter) part(f protocol.Frame) (part protocol.Frame, changed bool) {
	k.before = k.judge.Tally
	switch k.judge.Look(f) {
	case latest.Gone:
		return nil, true
	case latest.Thin:
		var err error
		if k.sparse, err = k.judge.AppendThin(k.sparse[:0], f, k.before); err == nil {
			return k.sparse, true
		}
	}
	return f, false
}

// keepWhole takes back the last result of part, when the frame has to stay whole for lack of room. Its superseded
// records then remain, so the judge is told that later tombstones must stay too, or those records would come back.
func (k *keyFilter) keepWhole() {
	k.judge.Blind, k.judge.Stuck = true, true
	k.judge.Tally = k.before
}

// end finishes a segment, and returns how many of its tombstones stay and how many were removed. It carries over to the
// next segment whether superseded records may remain. For a segment that was not rewritten, it keeps the count for
// finish to store.
func (k *keyFilter) end(s input, rewritten bool) (waiting, removed int64) {
	k.wasBlind = k.judge.Blind
	if !rewritten {
		k.tombstones[s.segment] = k.judge.Tally.Waiting
	}
	return k.judge.Tally.Waiting, k.judge.Tally.Tombstones
}
