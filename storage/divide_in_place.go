package storage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A full disk has no room for a second copy of a large segment, and a file can shrink only at its end. So the segment is
// divided from its end, a few MiB at a time:
//
//	│ head                          │            1  the last frames are copied to a new segment
//	│ head                  ┊ moved │ │ piece │  2  the manifest lists the piece, and a shorter head
//	│ head                  │         │ piece │  3  the file of the head is truncated, which frees the space for the next step
//
// The log is complete after each step. Recovery finishes step 3.

const (
	// shorten tries this often, with this pause between the attempts, while a segment is still being read.
	readerAttempts = 200
	readerPause    = 10 * time.Millisecond

	// indexShare bounds the size of an index, which is at most the size of its segment divided by indexShare.
	indexShare = 512
)

// errInUse means that truncating the file of a segment would harm someone who reads it.
var errInUse = fmt.Errorf("%w: a slow consumer, a backup or a hard link keeps the segment from being divided on a full disk", ErrBusy)

// divideInPlace divides a segment that does not fit on the disk twice. It repeatedly copies the last frames to a new
// piece and truncates the original file, which frees the space for the next piece. It returns the pieces in order;
// after an error, those that it has made.
func (c *compaction) divideInPlace(ctx context.Context, s input, d *division) (pieces []input, err error) {
	defer func() { slices.Reverse(pieces) }()
	for end := len(d.boundaries) - 1; end > d.first; {
		space, err := c.log.store.spaceForRewrite()
		if err != nil {
			return pieces, err
		}
		start := min(d.startOfPiece(end, min(d.pieceBytes, space.room-s.end.size/indexShare)), end-1)
		from, to := d.boundaries[start], d.boundaries[end]
		if size := to.pos - from.pos; size > space.room {
			return pieces, space.tooSmallFor(s.segment, size)
		}
		piece, err := c.copyPiece(ctx, s, from, to)
		if err != nil {
			return pieces, err
		}
		made := inputOf(piece)
		if start == 0 { // the head is copied too, because its file keeps some of the moved frames
			if err := c.view.replace([]*segment{s.segment}, []*segment{piece}, false); err != nil {
				return pieces, err
			}
			return append(pieces, made), nil
		}
		if s, err = c.shorten(ctx, s, d.boundaries[0], from, piece); err != nil {
			return pieces, err
		}
		pieces = append(pieces, made)
		end = start
	}
	return append(pieces, s), nil
}

// shorten replaces s with two segments: a head with the frames between from and to, which keeps the file of s and is
// truncated, and piece, which already has a copy of the later frames. It returns the head. The file cannot be truncated
// while it is being read, so shorten retries for a short time. After an error, the files of piece are removed unless
// the log has it.
func (c *compaction) shorten(ctx context.Context, s input, from, to boundary, piece *segment) (input, error) {
	end := endOfPiece(from, to)
	head := c.replacementFor(from.End, end, s)
	head.id, head.removals = s.id, removalsOfPiece(s, to)
	head.sealed.Store(&end)
	head.count(end.size, to.readers)
	shortened := inputOf(head)

	built, err := c.indexOfHead(s, head)
	if err != nil {
		return input{}, errors.Join(err, piece.drop())
	}
	head.trustIndex(built.Built())
	for attempt := 1; ; attempt++ {
		err := c.view.replaceInPlace(s.segment, head, piece, built)
		if !errors.Is(err, errInUse) {
			return shortened, err
		}
		if attempt < readerAttempts {
			err = concurrent.Sleep(ctx, readerPause)
		}
		if err != nil {
			return input{}, errors.Join(err, piece.drop())
		}
	}
}

// indexOfHead builds the index of the first part of s from the index of s.
func (c *compaction) indexOfHead(s input, head *segment) (*index.Builder, error) {
	open, err := c.view.acquire(s.segment)
	if err != nil {
		return nil, err
	}
	defer open.release()
	size := head.sealed.Load().size
	return extendIndex(head, open.file, open.entriesBefore(size), size)
}

// replaceInPlace replaces the segment old with head, which takes over its file in shortened form, and piece. built is
// the index of head. It does not wait for readers of old, but fails with errInUse, so that the append lock is not held
// for long.
//
// Errors: errInUse, which leaves the piece alone; those of replace.
func (v view) replaceInPlace(old, head, piece *segment, built *index.Builder) error {
	l := v.log
	l.mu.Lock()
	defer l.mu.Unlock()
	by := []*segment{head, piece}
	next, err := v.replacing([]*segment{old}, by)
	if err == nil {
		err = l.leaveJournal() // or a replay would write the moved frames again
	}
	if err != nil {
		return errors.Join(err, piece.drop())
	}
	l.inheritArchived([]*segment{old}, by)

	old.mu.Lock() // no reader acquires it meanwhile
	published, err := l.commitShortening(old, next, by, built)
	old.mu.Unlock()
	if published {
		l.store.files.forget(old)
	}
	return err
}

// commitShortening carries out steps 2 and 3: it publishes list, in which the head and the piece in by replace old, and
// truncates the file of old. It returns errInUse if a reader, a backup or a hard link could see that truncation.
// published reports whether the log has changed, also after an error. mu and old.mu are held.
func (l *Log) commitShortening(old *segment, list, by []*segment, built *index.Builder) (published bool, err error) {
	head, piece := by[0], by[1]
	if old.readers > 0 || l.images.Load() > 0 || l.isArchived(old) {
		return false, errInUse
	}
	if err := old.detachLocked(); err != nil {
		return false, errors.Join(err, piece.drop())
	}
	file, err := l.fs.OpenWrite(old.walName())
	if err != nil {
		return false, errors.Join(err, piece.drop())
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	if isShared(file) {
		return false, errInUse
	}
	files := l.withSegments(list)
	if err := l.writeManifestOf(files); err != nil { // it may be on disk anyway, so the piece stays
		l.maybeListed = append(l.maybeListed, piece)
		return false, err
	}

	unwritten := built.Write(true)
	head.indexStale = unwritten != nil // the first reader rebuilds it
	l.store.noteError(unwritten)
	err = l.writeManifestOf(files) // the previous manifest must not list the frames that are about to go
	// A backup may have opened the file meanwhile. One that opens it from now on finds the new manifest.
	if err == nil && !isShared(file) {
		err = truncateDurably(file, sizeSparingSockets(file, head.sealed.Load().size, old.sealed.Load().size))
	}
	old.dropped = true
	l.publishRewritten(list, by)
	return true, err
}

// sizeSparingSockets returns the size to which a file can safely be truncated if its first keep bytes are to stay. A
// truncation in the middle of a page cache folio zeroes the rest of that folio, and sendfile may have left a reference
// to it in a socket. So keep is rounded up to the largest folio, which is a huge page.
func sizeSparingSockets(f vfs.File, keep, size int64) int64 {
	if _, hasDescriptor := f.Fd(); !hasDescriptor {
		return keep
	}
	const pageTableEntry = 8 // bytes
	page := int64(os.Getpagesize())
	folio := min(page/pageTableEntry*page, reclaimStep())
	aligned := (keep + folio - 1) / folio * folio
	if actual, err := f.Size(); err == nil {
		size = actual // an earlier step may have left more
	}
	return min(aligned, size)
}

// finishDivisions truncates the files of segments that were divided in place and still hold frames that have moved to a
// later piece, as after a crash. A file that a backup or a hard link shares is left as it is.
func (r *recovery) finishDivisions() error {
	if len(r.overlong) == 0 {
		return nil
	}
	if err := r.log.writeManifest(); err != nil { // as in commitShortening
		return err
	}
	for _, s := range r.overlong {
		f, err := r.log.fs.OpenWrite(s.walName())
		if err != nil {
			return err
		}
		if !isShared(f) {
			err = truncateDurably(f, s.sealed.Load().size)
		}
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	return nil
}
