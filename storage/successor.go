package storage

import (
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/scan"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// successor is the new file that a rewrite writes. It will replace a segment, a part of one, or several adjacent ones.
type successor struct {
	seg     *segment
	end     sealedEnd // without the size
	space   rewriteSpace
	file    vfs.File // nil = closed
	index   *index.Builder
	readers readerCounter
	buf     []byte
	pos     int64 // file position of buf[0]
}

// create creates the file that will hold the frames of old in the range (after, end]. Its id is first reserved in the
// manifest, so that recovery does not mistake the unlisted file for a segment newer than the manifest. The caller calls
// complete.
func (c *compaction) create(after End, end sealedEnd, old ...input) (_ *successor, err error) {
	n := &successor{seg: c.replacementFor(after, end, old...), end: end}
	if n.space, err = c.log.store.spaceForRewrite(); err != nil {
		return nil, err
	}
	if n.seg.id, err = c.reserveID(); err != nil {
		return nil, err
	}
	n.index = index.NewBuilder(n.seg.indexPlace())
	if n.file, err = c.log.fs.Create(n.seg.walName()); err != nil {
		return nil, err
	}
	n.buf = c.out[:0]
	return n, nil
}

// replacementFor returns the description of a segment that will hold the frames of old in the range (after, end]. It
// inherits their compaction state, and has no ID or files yet.
func (c *compaction) replacementFor(after End, end sealedEnd, old ...input) *segment {
	next := &segment{log: c.log, base: after.Offset, firstIndex: after.Index + 1, firstTS: end.firstTS, gaps: true, verified: true}
	for _, s := range old {
		next.cleanSince = max(next.cleanSince, s.cleanSince)
		next.removed = next.removed.Union(s.removed)
		next.tombstones += s.tombstones
		next.removals += s.removals
	}
	next.removed.Last = min(next.removed.Last, end.Index)
	return next
}

// complete ends the writing of a rewrite's new file n. err is the result of filling it. Without an error it makes the
// file durable; otherwise, or if that fails, it removes the file. In either case it takes back the output buffer for
// the next file.
func (c *compaction) complete(n *successor, err error) error {
	if err == nil {
		err = n.finish()
	}
	c.out = n.buf
	if err != nil {
		c.log.store.noteError(n.discard())
	}
	return err
}

// reserveID returns the ID for a rewrite's new segment. The manifest must have reserved the ID first, or recovery would
// take the unlisted file for a newer segment. IDs are reserved in batches, to save writes of the manifest. Each such
// write also allows deleting the outputs of earlier failed rewrites, which the old manifest may have listed.
func (c *compaction) reserveID() (uint64, error) {
	if c.ids.next == c.ids.end {
		l := c.log
		l.mu.Lock()
		defer l.mu.Unlock()
		if err := c.view.checkWritable(); err != nil {
			return 0, err
		}
		first := l.manifest.NextSegment
		l.manifest.NextSegment += uint64(len(c.list))
		gone, err := l.saveRemoving(l.draftOf(l.files.Load()), l.maybeListed)
		if err != nil {
			return 0, err
		}
		l.store.noteError(dropAll(gone))
		l.maybeListed = nil
		c.ids.next, c.ids.end = first, l.manifest.NextSegment
	}
	c.ids.next++
	return c.ids.next - 1, nil
}

// add appends a frame to the new segment, and enters it in the index and the usage counts. Frames are buffered, and
// written in steps of scan.WindowStep. It returns errOutgrown if the segment would become too large for an index.
func (n *successor) add(f protocol.Frame) error {
	h, pos := f.Header(), n.pos+int64(len(n.buf))
	if pos+int64(len(f)) > n.seg.log.maxSegmentBytes {
		return errOutgrown
	}
	e := index.Entry{Offset: h.Offset(), Index: f.Index(), Pos: pos, TS: h.Timestamp(), Flags: index.Flags(h, index.PreludeOf(f))}
	if err := n.index.Frame(e); err != nil {
		return err
	}
	n.seg.count(int64(len(f)), n.readers.next(f.Opcode(), int64(len(f))))
	if n.buf = append(n.buf, f...); len(n.buf) < scan.WindowStep {
		return nil
	}
	return n.flush()
}

// flush writes the buffered frames to the new file, after checking that the disk still has room. It may use the
// reserve, because the rewrite frees the old file afterwards. It does not make them durable; finish does.
func (n *successor) flush() error {
	if err := n.space.checkWrite(n.seg, int64(len(n.buf))); err != nil {
		return err
	}
	m, err := n.seg.log.store.writeBorrowing(n.file, n.buf, n.pos)
	n.pos += int64(m)
	n.buf = n.buf[:0]
	if err == nil && m >= scan.WindowStep { // at once, so that the flushes of publishes never wait behind more than one step
		err = n.file.StartWriteback(n.pos-int64(m), int64(m))
	}
	return err
}

// finish makes the file, its index and their directory entries durable.
func (n *successor) finish() error {
	err := n.flush()
	if err == nil {
		err = n.file.Sync()
	}
	err = errors.Join(err, n.file.Close())
	n.file = nil
	if err == nil {
		err = n.index.Write(true)
	}
	if err == nil {
		err = n.seg.log.fs.SyncDir(".")
	}
	end := n.end
	end.size = n.pos
	n.seg.sealed.Store(&end)
	// The index was built from the frames as they were written, so it needs no check.
	n.seg.trustIndex(n.index.Built())
	return err
}

// discard removes the files of a successor that no manifest names.
func (n *successor) discard() error {
	var err error
	if n.file != nil {
		err = n.file.Close()
	}
	return errors.Join(err, n.seg.remove())
}

// replace replaces adjacent segments of the view with rewritten ones that end at the same frame. Only the first segment
// of the log can get another beginning. With save, it archives the old ones if the log has an archive. After an error,
// the files of by are removed, now or later.
//
// Errors: errGone if the view is outdated, or one of old is no longer in the log; those of Append.
func (v view) replace(old, by []*segment, save bool) error {
	l := v.log
	l.mu.Lock()
	defer l.mu.Unlock()
	next, err := v.replacing(old, by)
	if err == nil && save {
		err = l.listInArchive(old)
	}
	if err != nil {
		l.store.noteError(dropAll(by))
		return err
	}
	saved := l.archivedOf(old)
	l.inheritArchived(old, by)
	gone, err := l.saveRemoving(l.draftOf(l.withSegments(next)), slices.Concat(old, l.maybeListed))
	if err != nil { // the manifest may be on disk anyway, so all files stay
		l.maybeListed = append(l.maybeListed, by...)
		return err
	}
	l.maybeListed = nil // a follower may never start another rewrite of its own
	l.publishRewritten(next, by)
	l.moveToArchive(saved)
	l.store.count.compacted.Add(uint64(len(by)))
	l.store.count.compactedBytes.Add(uint64(max(0, sizeOfSealed(old)-sizeOfSealed(by))))
	l.store.noteError(dropAll(gone))
	l.store.noteFreed()
	return nil
}

// replacing returns the log's list of segments with by in place of the adjacent segments old, without changing the log.
// A rewrite runs without the append lock, so it returns errGone if old is no longer in the log, or if by would leave a
// gap after the previous segment. The caller holds mu.
func (v view) replacing(old, by []*segment) ([]*segment, error) {
	if err := v.checkWritable(); err != nil {
		return nil, err
	}
	if len(old) == 0 { // they were removed before the view was taken
		return nil, errGone
	}
	list := v.log.segments()
	at := positionOf(list, old[0])
	present := at >= 0 && slices.Equal(old, list[at:min(at+len(old), len(list))])
	if !present || at > 0 && by[0].firstIndex != old[0].firstIndex {
		return nil, errGone
	}
	return slices.Concat(list[:at], by, list[at+len(old):]), nil
}

// inheritArchived marks the rewritten segments by as archived if all messages of the old segments that they replace are
// or were in the archive. That keeps a later compaction or retention from archiving the same range again in a poorer
// version. The caller holds mu.
func (l *Log) inheritArchived(old, by []*segment) {
	isArchived := func(s *segment) bool { return s.archived || l.isArchived(s) }
	isMissing := func(s *segment) bool { return s.hasMessages() && !isArchived(s) }
	archived := slices.ContainsFunc(old, isArchived) && !slices.ContainsFunc(old, isMissing)
	for _, s := range by {
		s.archived = archived
	}
}

// publishRewritten shows readers the new list of segments, which includes the rewritten segments by; mu is held. The
// manifest must have that list already, or a crash would bring back records that readers have seen removed.
func (l *Log) publishRewritten(list, by []*segment) {
	l.gaps.Store(max(l.gaps.Load(), by[len(by)-1].sealed.Load().Offset))
	l.files.Store(l.withSegments(list))
}

func sizeOfSealed(list []*segment) (bytes int64) {
	for _, s := range list {
		bytes += s.sealed.Load().size
	}
	return bytes
}
