package storage

import (
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// Split divides the compacted segment that holds offset in two, so that Trim can remove the messages before offset. A
// merged segment can reach from the oldest message to nearly the newest. It reports whether it has changed the log, and
// leaves alone a segment that could not be merged. As after a merge, a follower of release 0.7.0 or earlier cannot copy
// the result.
//
// Durability, Errors: those of Compact. The next one may merge the parts again.
func (l *Log) Split(ctx context.Context, offset uint64) (bool, error) {
	if !l.compacting.CompareAndSwap(false, true) {
		return false, ErrBusy
	}
	defer l.compacting.Store(false)
	c := compaction{log: l}
	c.o.setDefaults(l.store.opts.Now)
	if err := c.selectSegments(); err != nil {
		return false, err
	}
	i := slices.IndexFunc(c.list, func(s input) bool { return s.base < offset && offset < s.end.Offset })
	if i < 0 || !c.maySplit(c.list[i]) {
		return false, nil
	}
	at, err := c.lastMessageBefore(ctx, c.list[i], offset)
	if err == nil && at.Index > 0 {
		err = c.split(ctx, c.list[i], at)
	}
	return err == nil && at.Index > 0, c.explain(c.ignoreSegmentError(err))
}

func (c *compaction) maySplit(s input) bool {
	c.log.mu.Lock()
	defer c.log.mu.Unlock()
	return s.gaps && s.end.size <= maxMergedBytes && c.mayMerge(s)
}

// lastMessageBefore returns the end of the last message frame of s that lies entirely before offset; zero if there is none.
func (c *compaction) lastMessageBefore(ctx context.Context, s input, offset uint64) (at sealedEnd, err error) {
	err = c.walk(ctx, s, func(f protocol.Frame) (bool, error) {
		base, end := f.Span()
		if base < end && end <= offset {
			at = sealedEnd{End: End{end, f.Index()}, firstTS: s.end.firstTS, lastTS: f.Header().Timestamp()}
		}
		return end < offset, nil
	})
	return at, err
}

// split replaces s with two segments, of which the first ends at at.
func (c *compaction) split(ctx context.Context, s input, at sealedEnd) error {
	first, err := c.createPart(s, End{s.base, s.firstIndex - 1}, at)
	if err != nil {
		return err
	}
	second, err := c.createPart(s, at.End, sealedEnd{End: s.end.End, firstTS: at.lastTS, lastTS: s.end.lastTS})
	if err != nil {
		return errors.Join(err, first.discard())
	}
	first.seg.removals = min(s.removals, 1) // a merge adds the counts, and 0 would mean a repair
	err = c.walk(ctx, s, func(f protocol.Frame) (bool, error) {
		if f.Index() <= at.Index {
			return true, first.add(f)
		}
		return true, second.add(f)
	})
	if err := c.install(err, first, second); err != nil {
		return err
	}
	c.log.mu.Lock()
	defer c.log.mu.Unlock()
	if err := c.view.checkWritable(); err != nil {
		return err
	}
	return c.log.writeManifest() // recovery could not find the parts if the previous manifest still listed s
}

// createPart creates the file for the frames of s that follow after, up to end.
func (c *compaction) createPart(s input, after End, end sealedEnd) (*successor, error) {
	n, err := c.createRange([]input{s}, after, end)
	if err == nil {
		n.seg.tombstones, n.seg.removals = s.tombstones, s.removals // the next compaction counts the tombstones of each
	}
	return n, err
}
