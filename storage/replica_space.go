package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/latest"
	"github.com/millrace-mq/millrace/storage/scan"
)

// A follower normally copies the leader's smaller segments before it frees its own. On a full disk they do not fit. It then
// divides its own segments, and gives each piece the leader's frames of that range.

// shrinkTo replaces this log's segments with a span of the leader's that has fewer frames. If the disk has no room for
// a copy of the span beside them, it first shrinks its own segments in place.
func (r *Replica) shrinkTo(ctx context.Context, ask func([]byte) ([]byte, error), span segmentSpan, files *listing, commit uint64) error {
	release, err := r.log.store.takeTurn(ctx, span.version().Size)
	if err != nil {
		return err
	}
	defer release()
	if err := r.removeHead(ctx, span, files, commit); err != nil {
		return err
	}
	if ours := span.counterpart(r.log.view()); len(ours) == 0 || !isOtherVersion(span, ours) {
		return nil
	}
	fits, err := r.fits(span)
	if err == nil && !fits {
		err = r.shrinkInPlace(ctx, ask, span, files.Clean)
		if err == nil {
			fits, err = r.fits(span)
		}
	}
	// If the leader's files still do not fit, the shrunken pieces stay until there is room for them.
	if err != nil || !fits {
		return err
	}
	return r.adopt(ask, span, files.Clean)
}

// removeHead handles a span that begins inside a segment of this log, because the leader has removed the messages
// before it. It divides that segment and removes the first part. Copying the span would drop those messages too, but
// would not archive them, and needs room beside them.
func (r *Replica) removeHead(ctx context.Context, span segmentSpan, files *listing, commit uint64) error {
	c := r.rewriteOf(span)
	if startsLater := len(c.list) > 0 && span[0].Base > c.list[0].base; !startsLater {
		return nil
	}
	fits, err := r.fits(span)
	// With enough room and no archive, copying the span is sufficient.
	if err != nil || fits && !r.log.opts.Load().Archive {
		return err
	}
	if err := r.removeParts(); err != nil {
		return err
	}
	if _, err := c.divideBefore(ctx, c.list[0], span[0].Base); err != nil && !isCorrupt(err) {
		return err
	}
	return r.mirrorRemovals(files, commit)
}

// fits reports whether the disk has room for a copy of a span.
func (r *Replica) fits(span segmentSpan) (bool, error) {
	space, err := r.log.store.spaceForRewrite()
	return r.bytesToFetch(span) <= space.room, err
}

// bytesToFetch returns the size of some segments, without what an earlier attempt has copied.
func (r *Replica) bytesToFetch(segments []segmentEntry) (bytes int64) {
	for i := range segments {
		part, _ := r.log.fs.Stat(partName(&segments[i])) // a missing file has size 0
		bytes += max(0, segments[i].Size-part.Size)
	}
	return bytes
}

// checkRoomForSnapshot returns ErrNoRoomForBoth if only this log's own segments keep a snapshot from fitting.
func (r *Replica) checkRoomForSnapshot(segments []segmentEntry) error {
	space, err := r.log.store.spaceForRewrite()
	if err != nil {
		return err
	}
	own, _ := r.log.Size()
	missing := r.bytesToFetch(segments)
	if missing > space.room && missing-own <= space.aboveReserve {
		return fmt.Errorf("%w: %s needs %d bytes, and %d are free", ErrNoRoomForBoth, r.log.dir, missing, space.free)
	}
	return nil
}

// explainFailedShrink turns a lack of space into ErrNoRoomForBoth if only a rebuild can help: the disk is too full to
// shrink even in place, but would not be full with the leader's spans instead of this log's. Shrinking in place needs
// some room, because each piece of a division costs a few blocks until it has been rewritten.
func (r *Replica) explainFailedShrink(cause error, spans []segmentSpan) error {
	store := r.log.store
	space, err := store.spaceForRewrite()
	if err != nil || !errors.Is(cause, ErrNoSpace) || space.aboveReserve > 0 {
		return cause
	}
	freed := int64(0)
	for _, span := range spans {
		for _, s := range r.rewriteOf(span).list {
			freed += s.end.size
		}
		freed -= span.version().Size
	}
	if freed <= store.publishReserve()-space.free {
		return cause
	}
	return fmt.Errorf("%w: %w", ErrNoRoomForBoth, cause)
}

// shrinkInPlace makes this follower's segments as small as a span of the leader's, on a disk that has no room for a
// copy of the span. It rewrites its own segments one piece at a time with the leader's frames, so that each step frees
// space for the next. It does nothing if deleting the incomplete copies already makes room for the span.
func (r *Replica) shrinkInPlace(ctx context.Context, ask func([]byte) ([]byte, error), span segmentSpan, clean uint64) error {
	c := r.rewriteOf(span)
	if !slices.ContainsFunc(c.list, func(s input) bool { return s.mirrors != span.version() }) { // an earlier call has done it
		return nil
	}
	if err := r.removeParts(); err != nil {
		return err
	}
	if fits, err := r.fits(span); fits || err != nil {
		return err
	}

	source := &leaderFrames{ask: ask, span: span}
	defer source.window.Release()
	for _, s := range c.list {
		if err := c.rewriteLike(ctx, source, s); err != nil {
			return err
		}
	}
	return r.log.noteAdopted(span, clean)
}

// removeParts removes the incomplete copies of segments, which take the space that is needed.
func (r *Replica) removeParts() error {
	found, err := r.log.fs.ReadDir(incomingDir)
	for _, f := range found {
		if err == nil && path.Ext(f.Name) == ".part" {
			err = r.log.fs.Remove(path.Join(incomingDir, f.Name))
		}
	}
	return ignoreMissing(err)
}

// rewriteOf prepares a rewrite of this log's segments that overlap a span of the leader's. If the span still has all
// messages, the rewrite counts as a pruning, so that the old versions are not archived.
func (r *Replica) rewriteOf(span segmentSpan) *compaction {
	l := r.log
	c := &compaction{log: l, o: CompactOptions{Prune: !span.removed().Messages}}
	c.o.setDefaults(l.store.opts.Now)
	l.mu.Lock()
	defer l.mu.Unlock()
	c.view = l.view()
	c.list = inputsOf(span.counterpart(c.view))
	return c
}

// rewriteLike replaces the follower's segment s with one that has the leader's frames of the same range, which are the
// next ones of source. If the disk has no room for that, it divides s and replaces one piece after the other. It
// refuses a segment that has to be archived, because keeping the old version would free no space.
func (c *compaction) rewriteLike(ctx context.Context, source *leaderFrames, s input) error {
	space, err := c.log.store.spaceForRewrite()
	if err != nil {
		return err
	}
	if c.archives(s) { // that frees nothing
		return space.tooSmallFor(s.segment, source.span.version().Size)
	}
	pieces := []input{s}
	if s.end.size > space.room {
		if pieces, err = c.divideToFit(ctx, s, s.end.size, space); err != nil {
			return err
		}
	}
	for _, piece := range pieces {
		out, err := c.create(piece.start(), *piece.end, piece)
		if err != nil {
			return err
		}
		if err := c.complete(out, source.copyTo(out)); err != nil {
			return err
		}
		source.span.describe(out.seg)
		if err := c.view.replace([]*segment{piece.segment}, []*segment{out.seg}, false); err != nil {
			return err
		}
	}
	return nil
}

// describe sets the compaction state of s, a new segment that holds some of the span's frames, from the leader's
// segments that overlap it. If this replica leads later, it then compacts s as the former leader would have. s counts
// as clean only if all of those segments do.
func (span segmentSpan) describe(s *segment) {
	end := s.sealed.Load()
	// mirrors records which version of the leader's files s was rewritten to match.
	s.mirrors, s.removals = span.version(), s.removals+1
	s.removed, s.tombstones, s.cleanSince = Removed{}, 0, 0
	isDirty := false
	for i := range span {
		e := &span[i]
		if e.EndIndex < s.firstIndex || e.FirstIndex > end.Index {
			continue
		}
		s.removed = s.removed.Union(e.WhatWasRemoved())
		s.tombstones += e.Tombstones
		s.cleanSince = max(s.cleanSince, e.CleanSince)
		isDirty = isDirty || e.CleanSince == 0
	}
	s.removed.Last = min(s.removed.Last, end.Index)
	if isDirty && s.cleanSince != neverClean {
		s.cleanSince = 0
	}
}

// leaderFrames reads the verified frames of a span from the leader, in order.
type leaderFrames struct {
	ask  func([]byte) ([]byte, error)
	span segmentSpan

	at     int   // the segment that is being read
	pos    int64 // of its next frame
	window scan.Window
	term   uint32 // of the last frame that was passed
}

// ReadAt reads from the leader's segment that is being copied, with as many requests as it takes to fill p.
func (f *leaderFrames) ReadAt(p []byte, pos int64) (n int, err error) {
	for n < len(p) {
		chunk, err := f.ask(fileRequest(requestSegment, f.span[f.at].ID, pos+int64(n)))
		if err != nil {
			return n, err
		}
		if len(chunk) == 0 {
			return n, io.ErrUnexpectedEOF
		}
		n += copy(p[n:], chunk)
	}
	return n, nil
}

// peek returns the next frame, or nil after the last.
func (f *leaderFrames) peek() (protocol.Frame, error) {
	for f.at < len(f.span) && f.pos == f.span[f.at].Size {
		f.at, f.pos = f.at+1, 0
	}
	if f.at == len(f.span) {
		return nil, nil
	}
	if f.pos == 0 {
		f.window.Reset(f, f.span[f.at].Size)
	}
	frame, why, err := f.window.FrameAt(f.pos)
	return frame, errors.Join(why, err)
}

// copyTo adds the leader's frames to out, up to the index at which out must end. A segment must end with a frame at its
// last index, so if the leader has removed that frame, copyTo adds a placeholder without messages.
func (f *leaderFrames) copyTo(out *successor) error {
	reached := End{out.seg.base, out.seg.firstIndex - 1}
	for reached.Index < out.end.Index {
		frame, err := f.peek()
		if err != nil {
			return err
		}
		if frame == nil || frame.Index() > out.end.Index {
			end := protocol.Stamp{Offset: out.end.Offset, Index: out.end.Index, Timestamp: out.end.lastTS, Term: max(f.term, 1)}
			placeholder, err := latest.Placeholder(reached.Offset, end)
			if err != nil {
				return err
			}
			return out.add(placeholder)
		}
		f.pos += int64(len(frame))
		f.term = frame.Term()
		if frame.Index() <= reached.Index { // this log has removed it already
			continue
		}
		if err := out.add(frame); err != nil {
			return err
		}
		_, reached.Offset = frame.Span()
		reached.Index = frame.Index()
	}
	return nil
}
