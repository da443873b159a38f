package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"sort"
	"sync"

	"github.com/millrace-mq/millrace/internal/storage/diskwatch"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Cursor is a reader's position in a log. The zero value is invalid; use Seek.
type Cursor struct {
	Offset uint64 // base offset of the frame at which the next section begins
	seg    *segment
	pos    int64

	history bool // reads the archive, too
	gaps    bool // the previous segment has gaps, possibly at its end
}

// Section is a range of complete frames in one file.
//
// Ownership: the bytes do not change and the file stays open until Release, which is called exactly once on every
// section with Size > 0.
type Section struct {
	Size int64
	pos  int64
	seg  *segment
	gaps bool
}

// File is the file that holds the section.
func (s *Section) File() vfs.File { return s.seg.file }

// Pos is the section's first byte in the file.
func (s *Section) Pos() int64 { return s.pos }

// Gaps reports whether frames may be missing in or before the section, because compaction removed them or the
// history lacks them.
func (s *Section) Gaps() bool { return s.gaps }

// MayHaveLZ4 reports whether the section's segment has an LZ4 frame. It reads nothing.
func (s *Section) MayHaveLZ4() bool { return s.Size > 0 && s.seg.index.Has(index.LZ4) }

// MayHaveKafka is MayHaveLZ4 for Kafka frames.
func (s *Section) MayHaveKafka() bool { return s.Size > 0 && s.seg.index.Has(index.Kafka) }

// Release releases the segment. The section must not be used afterwards.
func (s *Section) Release() {
	if s.seg != nil {
		s.seg.release()
		s.seg = nil
	}
}

// Seek places a cursor on the frame that holds offset, or after the last visible frame if offset is the visible end.
//
// Errors: *RangeError; those of the disk.
func (l *Log) Seek(offset uint64) (Cursor, error) { return l.seek(offset, false) }

func (l *Log) seek(offset uint64, history bool) (Cursor, error) {
	for {
		end, list := l.visibleSegments(history)
		start := l.Start()
		if history {
			start = l.startOf(list)
		}
		if offset < start || offset > end.Offset {
			return Cursor{}, l.rangeError(offset, start)
		}
		if offset == end.Offset {
			return Cursor{Offset: offset, seg: end.seg, pos: end.pos, history: history}, nil
		}
		seg := segmentForOffset(list, offset)
		if seg == nil {
			return Cursor{}, fmt.Errorf("storage: %s: no segment holds offset %d", l.dir, offset)
		}
		if seg.restoring(end) {
			return Cursor{}, l.rangeError(offset, seg.base)
		}
		c, err := l.seekIn(seg, offset, end, history)
		c.history = history
		if !errors.Is(err, errGone) {
			return c, err
		}
	}
}

func (l *Log) outOfRange(offset uint64) error { return l.rangeError(offset, l.Start()) }

func (l *Log) rangeError(offset, start uint64) error {
	end, epoch := l.Visible().Offset, l.Epoch()
	return &RangeError{Offset: offset, Start: start, End: end, Epoch: epoch, Lost: offset > end && epoch > 0}
}

// segmentForOffset returns the last segment whose base is at most offset.
func segmentForOffset(list []*segment, offset uint64) *segment {
	i := sort.Search(len(list), func(i int) bool { return list[i].base > offset })
	if i == 0 {
		if len(list) == 0 {
			return nil
		}
		return list[0] // offset precedes the first segment: use the next offset that exists
	}
	return list[i-1]
}

// seekIn finds the frame of seg that holds offset, with one index lookup and at most one block of headers.
func (l *Log) seekIn(seg *segment, offset uint64, end mark, history bool) (Cursor, error) {
	if c, ok := seg.damagedAt(offset); ok { // the file may be missing altogether
		return c, nil
	}
	if err := seg.acquireFor(history); err != nil {
		return Cursor{}, err
	}
	defer seg.release()
	e, at, err := seg.floor(index.ByOffset, offset)
	if err != nil {
		return Cursor{}, err
	}
	if at < 0 {
		e = index.Entry{Offset: seg.base, Index: seg.firstIndex}
	}
	if c, ok := seg.damagedAt(offset); ok { // found by the lookup
		return c, nil
	}
	if _, endOffset, ok := seg.mappedEnd(e.Pos, e.Offset, seg.limit(end)); ok && offset < endOffset {
		return Cursor{Offset: e.Offset, seg: seg, pos: e.Pos}, nil
	}
	h := headerWalker{file: seg.file, pos: e.Pos, limit: seg.limit(end), damage: seg.damaged(), contiguous: !seg.gaps, offset: e.Offset, single: true}
	h.block = seg.blockKey(e, end)
	defer h.release()
	base := e.Offset
	for h.next() {
		base = h.head.Offset()
		if base+uint64(h.head.RecordCount()) > offset {
			return Cursor{Offset: base, seg: seg, pos: h.pos}, nil
		}
		base += uint64(h.head.RecordCount())
	}
	err = seg.recordDamage(h.err, end)
	if isCorrupt(err) { // the damage is now recorded, so the retry skips it
		return l.seekIn(seg, offset, end, history)
	}
	return Cursor{Offset: base, seg: seg, pos: h.pos}, err
}

// damagedAt returns a cursor at the damage that covers offset.
func (s *segment) damagedAt(offset uint64) (Cursor, bool) {
	for _, d := range s.damaged() {
		if offset >= d.From && offset < d.To {
			return Cursor{Offset: d.From, seg: s, pos: d.Pos}, true
		}
	}
	return Cursor{}, false
}

// damageAt returns the damage that covers pos.
func (s *segment) damageAt(pos int64) error {
	for _, d := range s.damaged() {
		if pos >= d.Pos && pos < d.EndPos {
			return &CorruptError{Path: s.path(), Pos: d.Pos, From: d.From, To: d.To, Err: errors.New(d.Kind)}
		}
	}
	return nil
}

// SeekTime returns the offset of the first frame that was appended at ns or later, the visible
// end when there is none.
func (l *Log) SeekTime(ns int64) (uint64, error) { return l.atTime(ns, false) }

func (l *Log) atTime(ns int64, history bool) (uint64, error) {
	ts := uint64(max(0, ns))
	for {
		off, err := l.seekTime(ts, history)
		if !errors.Is(err, errGone) && !isCorrupt(err) { // damage is now recorded, so the retry skips it
			return off, err
		}
	}
}

func (l *Log) seekTime(ts uint64, history bool) (uint64, error) {
	end, list := l.visibleSegments(history)
	start := l.Start()
	if history {
		start = l.startOf(list)
	}
	i := sort.Search(len(list), func(i int) bool {
		e := list[i].sealed.Load()
		return e == nil || e.lastTS >= ts
	})
	if i == len(list) || end.seg == nil || list[i].firstIndex > end.Index {
		return end.Offset, nil
	}
	seg := list[i]
	err := seg.acquireFor(history)
	if errors.Is(err, fs.ErrNotExist) {
		return max(seg.base, start), nil
	}
	if err != nil {
		return 0, err
	}
	defer seg.release()
	var e index.Entry
	if ts > 0 {
		var at int
		var err error
		if e, at, err = seg.floor(index.ByTime, ts-1); err != nil || at < 0 {
			return max(seg.base, start), err
		}
	}
	h := headerWalker{file: seg.file, pos: e.Pos, limit: seg.limit(end), damage: seg.damaged()}
	defer h.release()
	for h.next() {
		if h.head.Timestamp() < ts {
			continue
		}
		if h.head.RecordCount() > 0 {
			return max(h.head.Offset(), start), nil
		}
		// Nothing but control records lies between here and the last entry with this offset.
		if e, _, err := seg.floor(index.ByOffset, h.head.Offset()); err != nil {
			return 0, err
		} else if e.Pos > h.pos {
			h.skipTo(e.Pos)
		}
	}
	if seg == end.seg || h.err != nil {
		return end.Offset, seg.recordDamage(h.err, end)
	}
	return seg.sealed.Load().Offset, nil
}

// in reports whether the mark lies in the file of s. A truncation reopens a sealed segment as another value.
func (m mark) in(s *segment) bool { return m.seg != nil && m.seg.id == s.id }

// visibleSegments returns the visible end and the segments, both from the same side of any truncation.
func (l *Log) visibleSegments(history bool) (mark, []*segment) {
	for {
		before := l.segments.Load()
		end, list := l.visibleMark(), l.list(history)
		if l.segments.Load() == before {
			return end, list
		}
	}
}

// restoring reports whether s belongs to a snapshot that has replaced the frames up to end, but is not visible yet.
func (s *segment) restoring(end mark) bool { return s.log.replica != nil && s.firstIndex > end.Index }

// limit returns the position up to which s is readable, for a reader whose view of the log ends at end.
func (s *segment) limit(end mark) int64 {
	if end.in(s) {
		return end.pos
	}
	if e := s.sealed.Load(); e != nil && s.firstIndex <= end.Index {
		return e.size
	}
	return 0
}

// Next returns the next range of complete frames at c, and advances c past it. The range ends at the visible end, at
// stop, at damage, at a hidden record, or at about limit bytes, but has at least one frame. A section of size 0
// means that nothing is visible at c, or that c has reached stop.
//
// A frame that begins before stop is returned whole. Control records have no offset. Small ones are returned with
// the surrounding messages. Hidden ones never are: SCHEDULE records, whose messages are not due, and large control
// records.
//
// Damage that holds no message, only control records, is skipped without an error.
//
// Errors: *CorruptError if c is at damage, after which Seek(To) continues; *RangeError if retention removed c's
// segment; those of the disk.
func (l *Log) Next(c *Cursor, stop uint64, limit int64) (Section, error) {
	for {
		if c.Offset >= stop {
			return Section{}, nil
		}
		end := l.visibleMark()
		if c.seg == nil { // Seek found an empty log
			list := l.list(c.history)
			if len(list) == 0 {
				return Section{}, nil
			}
			if list[0].base > c.Offset {
				return Section{}, l.outOfRange(c.Offset)
			}
			c.seg, c.pos = list[0], 0
			continue
		}
		here := c.seg.limit(end)
		if c.pos >= here && c.Offset < end.Offset && l.truncatedUnder(c) {
			if err := l.reseek(c); err != nil {
				return Section{}, err
			}
			continue
		}
		if c.pos >= here {
			next := l.nextSegment(c)
			if end.in(c.seg) || next == nil || next.firstIndex > end.Index+1 {
				return Section{}, nil
			}
			if e := c.seg.sealed.Load(); !c.history && (e == nil || next.firstIndex != e.Index+1) {
				return Section{}, l.outOfRange(c.Offset) // the segments between them were removed
			}
			c.gaps = c.gaps || c.seg.gaps
			c.seg, c.pos, c.Offset = next, 0, max(c.Offset, next.base)
			continue
		}
		s, err := l.sectionAt(c, end, here, stop, limit)
		if err == nil && s.Size == 0 { // c moved over hidden records
			continue
		}
		if bad, ok := errors.AsType[*CorruptError](err); ok && bad.Pos > c.pos { // return the frames before the damage first
			continue
		}
		if isCorrupt(err) && c.skipEmptyDamage() {
			continue
		}
		if errors.Is(err, errGone) {
			if err = l.reseek(c); err == nil {
				continue
			}
		}
		return s, err
	}
}

// skipEmptyDamage moves c past the damage at c if that covers no offset.
func (c *Cursor) skipEmptyDamage() bool {
	for _, d := range c.seg.damaged() {
		if c.pos >= d.Pos && c.pos < d.EndPos && d.From == d.To {
			c.pos = d.EndPos
			return true
		}
	}
	return false
}

// truncatedUnder reports whether a replica has reopened the segment of c, or removed it while it was empty. The offset
// of c is committed, so it is still valid.
func (l *Log) truncatedUnder(c *Cursor) bool {
	if l.replica == nil || c.history { // the history prefers archived copies
		return false
	}
	now := l.segmentForIndex(c.seg.firstIndex)
	covered := now != nil && now != c.seg && !now.gaps && now.firstIndex <= c.seg.firstIndex
	return covered && !slices.Contains(*l.segments.Load(), c.seg) // an empty segment shares its first index with the next
}

// reseek moves c, whose segment was dropped, to the same offset in the segment's replacement.
//
// Errors: *RangeError if the segment was removed, or truncated in a log that is no replica; those of Seek.
func (l *Log) reseek(c *Cursor) error {
	if c.history || l.truncatedUnder(c) {
		at, err := l.seek(c.Offset, c.history)
		if err == nil {
			at.gaps = c.gaps
			*c = at
		}
		return err
	}
	now := l.segmentForIndex(c.seg.firstIndex)
	if now == nil || !now.gaps || now.firstIndex != c.seg.firstIndex {
		return l.outOfRange(c.Offset)
	}
	at, err := l.Seek(c.Offset)
	if err == nil {
		at.gaps = true // it is compacted, and c may have come from a compacted one
		*c = at
	}
	return err
}

// nextSegment returns the segment after c's, or nil if there is none.
func (l *Log) nextSegment(c *Cursor) *segment {
	list, s := l.list(c.history), c.seg
	if c.history {
		return nextInHistory(list, s)
	}
	i := sort.Search(len(list), func(i int) bool { return list[i].firstIndex >= s.firstIndex })
	for _, other := range list[i:] {
		notLater := other.firstIndex <= s.firstIndex && other.id <= s.id
		if other == s || notLater {
			continue
		}
		compactedCopy := other.gaps && other.firstIndex == s.firstIndex
		if !compactedCopy {
			return other
		}
	}
	return nil
}

// sectionAt returns the section at c, whose segment is readable up to position here, and advances c. A section of size
// 0 means that c skipped hidden records.
func (l *Log) sectionAt(c *Cursor, end mark, here int64, stop uint64, limit int64) (Section, error) {
	seg := c.seg
	if err := seg.damageAt(c.pos); err != nil {
		return Section{}, err
	}
	if err := seg.acquireFor(c.history); err != nil {
		return Section{}, err
	}
	limit, err := seg.verifyForSection(c.pos, limit)
	if err == nil {
		err = seg.damageAt(c.pos)
	}
	if err != nil {
		seg.release()
		return Section{}, err
	}
	endOffset := end.Offset
	if e := seg.sealed.Load(); e != nil && !end.in(seg) {
		endOffset = e.Offset
	}
	for _, d := range seg.damaged() {
		if d.Pos > c.pos && d.Pos < here {
			here, endOffset = d.Pos, d.From
		}
	}
	if seg.index.Has(index.Hidden) {
		here, endOffset, err = seg.visibleEnd(c, end, here, endOffset, limit)
	}
	pos, offset := here, endOffset
	if err == nil && here > c.pos && (here-c.pos > limit || endOffset > stop) {
		pos, offset, err = seg.boundary(c, end, here, endOffset, stop, limit)
	}
	if err == nil {
		err = diskwatch.Check(seg.file, c.pos, pos-c.pos)
	}
	if err != nil || pos == c.pos {
		err = seg.recordDamage(err, end)
		seg.release()
		return Section{}, err
	}
	s := Section{Size: pos - c.pos, pos: c.pos, seg: seg, gaps: seg.gaps || c.history || c.gaps}
	c.gaps = c.gaps && offset == c.Offset // readers skip control records, so they meet the gap at the next message
	c.pos, c.Offset = pos, offset
	return s, nil
}

// boundary returns the end position and offset of a section at c that limit or stop ends before here. That is the last
// index entry within limit bytes and not past stop. If there is no such entry after c, it walks the headers to the last
// frame boundary that fits, and includes at least one frame.
func (s *segment) boundary(c *Cursor, view mark, here int64, endOffset, stop uint64, limit int64) (int64, uint64, error) {
	if limit <= 1 {
		if pos, offset, ok := s.mappedEnd(c.pos, c.Offset, here); ok {
			return pos, offset, nil
		}
	}
	want := min(here, c.pos+max(limit, 1))
	e, at, err := s.floor(index.ByPos, uint64(want))
	if err == nil && at >= 0 && endOffset > stop && e.Offset > stop {
		e, at, err = s.floor(index.ByOffset, stop)
	}
	if err != nil {
		return 0, 0, err
	}
	if at >= 0 && e.Pos > c.pos && e.Offset <= stop {
		return e.Pos, e.Offset, nil
	}
	h := headerWalker{file: s.file, pos: c.pos, limit: here, contiguous: !s.gaps, offset: c.Offset, single: limit <= 1}
	h.block = s.blockKey(e, view)
	defer h.release()
	pos, offset := c.pos, c.Offset
	for h.next() {
		if h.head.Offset() >= stop && s.gaps && pos == c.pos { // compaction removed the frames before stop
			c.Offset = h.head.Offset()
			return pos, c.Offset, nil
		}
		if pos > c.pos && (h.end() > want || h.head.Offset() >= stop) {
			break
		}
		pos, offset = h.end(), h.head.Offset()+uint64(h.head.RecordCount())
	}
	if h.err == nil && h.contiguous && pos == here && offset != endOffset { // no later header can expose a wrong record count in the last frame
		h.err = &badFrameError{here - 1, c.pos, fmt.Errorf("frames end at offset %d instead of %d", offset, endOffset)}
	}
	if h.err == nil && pos == c.pos {
		h.err = fmt.Errorf("storage: %s: no frame at %d", s.path(), c.pos)
	}
	return pos, offset, h.err
}

// walkBytes is how much a headerWalker reads at a time: one block and the header after it.
const walkBytes = index.BlockBytes + 2*protocol.HeaderSize

// headBytes is read instead where the frame may be large, so that the next header would not be in the block.
// It holds a header, the longest prelude and a tail.
const headBytes = 256

// walkBuffer is the memory of a headerWalker: the bytes that it read, and room for a prelude outside them.
type walkBuffer struct {
	bytes   [walkBytes]byte
	prelude [protocol.PreludeSize]byte
}

var walkBuffers = sync.Pool{New: func() any { return new(walkBuffer) }}

// headerWalker iterates over frames by their headers, without verifying checksums.
type headerWalker struct {
	file       vfs.File
	pos        int64 // of the frame that head describes; after the last one, where the next would be
	limit      int64
	damage     []Damage // known damage, which is skipped
	head       *protocol.Header
	err        error
	contiguous bool     // check that each frame's offset follows from the previous frame
	offset     uint64   // expected offset of the next frame
	single     bool     // the first frame may be the only one needed
	block      frameKey // the block in which it starts, if that is to be cached

	buf     *walkBuffer
	at      int64 // file position of buf.bytes[0]
	have    int
	started bool
}

// end is the position after the current frame.
func (h *headerWalker) end() int64 { return h.pos + int64(h.head.FrameSize()) }

// next moves to the next frame below limit.
func (h *headerWalker) next() bool {
	if h.err != nil {
		return false
	}
	before := h.pos
	if h.started {
		h.pos = h.end()
	}
	h.started = true
	for _, d := range h.damage {
		if h.pos >= d.Pos && h.pos < d.EndPos {
			h.pos, h.offset = d.EndPos, d.To
		}
	}
	if h.pos >= h.limit {
		return false
	}
	if h.buf == nil {
		h.buf = walkBuffers.Get().(*walkBuffer)
	}
	if h.pos < h.at || h.pos+protocol.HeaderSize > h.at+int64(h.have) {
		if h.err = h.fill(before); h.err != nil {
			return false
		}
	}
	h.head = protocol.HeaderOf(h.buf.bytes[h.pos-h.at:])
	size, err := protocol.SizeStored(h.head[:], protocol.MaxDataFrame)
	if err != nil || h.pos+int64(size) > h.limit {
		h.err = &badFrameError{h.pos, before, fmt.Errorf("frame of %d bytes, readable up to %d: %w", size, h.limit, errors.Join(err, index.ErrOdd))}
		return false
	}
	if h.contiguous && h.head.Offset() != h.offset {
		h.err = &badFrameError{h.pos, before, fmt.Errorf("frame has offset %d, expected %d: %w", h.head.Offset(), h.offset, index.ErrOdd)}
		return false
	}
	h.offset = h.head.Offset() + uint64(h.head.RecordCount())
	return true
}

// fill reads the header at the position, and what follows it. before is the position of the previous frame.
func (h *headerWalker) fill(before int64) error {
	n := min(int64(walkBytes), h.limit-h.pos)
	mayBeLarge := h.single && h.have == 0 || h.pos-before > index.BlockBytes
	if mayBeLarge {
		n = min(n, headBytes)
	}
	if n < protocol.HeaderSize {
		return &badFrameError{h.pos, before, fmt.Errorf("%d bytes are too few for a frame", n)}
	}
	if filled, err := h.fillFromBlock(!mayBeLarge); filled || err != nil {
		return err
	}
	if _, err := h.file.ReadAt(h.buf.bytes[:n], h.pos); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	h.at, h.have = h.pos, int(n)
	return nil
}

// skipTo makes next continue at the frame at pos, which lies ahead.
func (h *headerWalker) skipTo(pos int64) { h.pos, h.started = pos, false }

// flags returns the block flags of the current frame. A key can be 64 KiB, so the prelude may lie outside the buffer
// and need its own read.
func (h *headerWalker) flags() (uint32, error) {
	at := h.pos + protocol.HeaderSize + int64(h.head.KeySize())
	if at+protocol.PreludeSize <= h.at+int64(h.have) {
		return index.Flags(h.head, h.buf.bytes[at-h.at:][:protocol.PreludeSize]), nil
	}
	if _, err := h.file.ReadAt(h.buf.prelude[:], at); err != nil {
		return 0, fmt.Errorf("storage: prelude of the frame at %d: %w", h.pos, err)
	}
	return index.Flags(h.head, h.buf.prelude[:]), nil
}

// index reads the index of the current frame out of its tail.
func (h *headerWalker) index() (uint64, error) {
	if at := h.end() - protocol.TailSize; at >= h.at && at+8 <= h.at+int64(h.have) {
		return binary.BigEndian.Uint64(h.buf.bytes[at-h.at:]), nil
	}
	return indexAt(h.file, h.pos, h.end())
}

// release returns the buffer to the pool.
func (h *headerWalker) release() {
	if h.err != nil && h.block.seg != nil { // the next read may return other bytes
		h.block.seg.log.store.blocks.put(h.block, nil)
	}
	if h.buf != nil {
		walkBuffers.Put(h.buf)
		h.buf = nil
	}
}
