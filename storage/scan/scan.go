// Package scan walks the frames of a segment with full checks, and finds where the log goes on behind
// bytes that are none.
package scan

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/storage/window"
)

// Scan walks the frames of one segment with full checks.
//
// Where a frame should begin and none does, the log may go on behind a hole. When the header at
// the bad spot still tells where its frame ends and the next frame but one in the order begins
// there, that is it: nothing inside a message lies there. Otherwise the rest of the file is
// searched for chains of frames whose checks hold and which can follow: index, offset, term and
// time do not go back, and they are not further ahead than the bytes between could have held. A
// producer can put such chains into a message, and damage to the header of that message brings
// them to light. So of all chains up to the end of the data those are taken that agree with
// each other in their order and have most bytes together; and only when the last of them
// reaches the end of the data, or they are longer than any message, is it certain that they are
// the log. Others are not taken; but when they testify that the bad spot was settled, nothing is
// cut on the strength of that either.
//
// Frames that are taken tell by their settledLag up to where the log was known settled.
//
// Ownership: one goroutine; the fields are read when Run has returned. Bounds: a window of
// window.Step or the largest frame, 4,096 chains, and hashing of four times the file and 256 MiB.
type Scan struct {
	Pos     int64  // of the next frame
	Last    Mark   // behind the last good frame
	First   uint64 // append time of the first frame, ns since 1970
	Frames  int64
	Records int64

	Settled uint64 // highest index that any frame testifies to
	Holes   []Hole
	Budget  int64  // bytes that may still be hashed in search of frames behind holes
	GaveUp  bool   // the budget ran out
	Claims  uint64 // highest index that frames testify to of which it is not certain that they are the log

	// Entries is told of every frame: where, and what it gives to its block's flags; set before Run.
	Entries func(index.Entry) error

	w    *window.Window
	file vfs.File
	term uint32
	gaps *Mark  // of a compacted segment: what its last frame ends with; nil = frames follow each other
	plan []link // chains behind the holes that were found
}

// Mark is a place behind a frame.
type Mark struct {
	Offset uint64 // the next one
	Index  uint64 // of the frame
	Pos    int64
	TS     uint64 // append time of the frame, ns since 1970
}

// Hole is a stretch without good frames that has one behind it, or reaches to the end of the file.
type Hole struct {
	Pos, End int64
	Before   Mark   // behind the last good frame in front
	Next     uint64 // base offset of the first good frame behind; 0 with Tail
	Why      error
	Tail     bool // nothing good lies behind
}

// New returns the scan of the first size bytes of a segment.
func New(f vfs.File, size int64, base, firstIndex uint64) *Scan {
	return &Scan{w: window.New(f, size), file: f, Last: Mark{Offset: base, Index: firstIndex - 1}, Budget: 4*size + 256<<20}
}

// AllowGaps tells that frames may be missing before the last one, which ends at offset and has index. Then
// a gap between two good frames is none of the scan's business; bytes that are no good frame are, as ever.
func (s *Scan) AllowGaps(offset, index uint64) { s.gaps = &Mark{Offset: offset, Index: index} }

// FrameAt returns the frame at pos if its bytes are whole and its check holds, else why not.
func (s *Scan) FrameAt(pos int64) (f protocol.Frame, why, err error) { return s.w.FrameAt(pos) }

// Run walks the file. It ends without a hole when zeros follow the last frame up to the end of the file.
func (s *Scan) Run() error {
	defer s.w.Release()
	for s.Pos < s.w.Size {
		f, why, err := s.w.FrameAt(s.Pos)
		if err != nil {
			return err
		}
		if f != nil {
			why = s.follows(f, false)
		}
		if why == nil {
			if err := s.take(f); err != nil {
				return err
			}
			continue
		}
		more, err := s.skipHole(why)
		if err != nil || !more {
			return err
		}
	}
	return nil
}

// follows tells why f cannot come after the last good frame: directly, or across a hole.
func (s *Scan) follows(f protocol.Frame, hole bool) error {
	index, offset, ts, term := f.Index(), f.Header().Offset(), f.Header().Timestamp(), f.Term()
	switch {
	case s.gaps != nil && (index > s.gaps.Index || offset+uint64(f.Header().RecordCount()) > s.gaps.Offset):
		return fmt.Errorf("%v behind the segment's end, index %d, offset %d", f, s.gaps.Index, s.gaps.Offset)
	case s.gaps == nil && !hole && (index != s.Last.Index+1 || offset != s.Last.Offset):
		return fmt.Errorf("%v where index %d, offset %d should follow", f, s.Last.Index+1, s.Last.Offset)
	case index <= s.Last.Index || offset < s.Last.Offset:
		return fmt.Errorf("%v goes back behind index %d, offset %d", f, s.Last.Index, s.Last.Offset)
	case term < s.term:
		return fmt.Errorf("%v after term %d", f, s.term)
	case ts < s.Last.TS:
		return fmt.Errorf("%v was appended before its predecessor", f)
	}
	return nil
}

// take accepts the frame at pos.
func (s *Scan) take(f protocol.Frame) error {
	if s.Frames == 0 {
		s.First = f.Header().Timestamp()
	}
	if s.Entries != nil {
		e := index.Entry{Offset: f.Header().Offset(), Index: f.Index(), Pos: s.Pos, TS: f.Header().Timestamp(), Flags: index.Flags(f.Header(), index.PreludeOf(f))}
		if err := s.Entries(e); err != nil {
			return err
		}
	}
	_, end := f.Span()
	s.Pos += int64(len(f))
	s.Last = Mark{Offset: end, Index: f.Index(), Pos: s.Pos, TS: f.Header().Timestamp()}
	s.term = f.Term()
	s.Settled = max(s.Settled, f.Settled())
	s.Frames++
	if s.gaps == nil {
		s.Records += int64(f.Header().RecordCount())
	} else {
		s.Records += int64(f.Live())
	}
	return nil
}

// skipHole notes the bad spot at pos and moves to the next frame that can follow. more is
// false when there is none.
func (s *Scan) skipHole(why error) (more bool, err error) {
	next, data, err := s.resync(s.Pos)
	if err != nil {
		return false, err
	}
	h := Hole{Pos: s.Pos, End: next, Before: s.Last, Why: why}
	if next < 0 {
		if data < 0 { // only zeros: the prepared space behind the last frame
			return false, nil
		}
		h.End, h.Tail = data+1, true
		s.Holes = append(s.Holes, h)
		return false, nil
	}
	f, _, err := s.w.FrameAt(next)
	if err != nil {
		return false, err
	}
	h.Next = f.Header().Offset()
	s.Holes = append(s.Holes, h)
	s.Pos = next
	return true, s.take(f)
}

// link is a chain of good frames behind a hole.
type link struct {
	at, end     int64
	first, last Mark // of its first frame, and behind its last one
	term        [2]uint32
	settled     uint64 // highest index that its frames testify to
	whole       bool   // it reaches the end of the data
}

// precedes tells whether b can come behind a in one log.
func (a *link) precedes(b *link) bool {
	return a.last.Index < b.first.Index && a.last.Offset <= b.first.Offset && a.last.TS <= b.first.TS && a.term[1] <= b.term[0]
}

// maxLinks bounds how many chains a search keeps; a file with more is not judged.
const maxLinks = 4096

// resync finds the frame at which the log goes on behind the bad spot at pos; −1 when there is
// none. data is the position of the last byte that is not zero from pos on; −1 when all are.
func (s *Scan) resync(pos int64) (next, data int64, err error) {
	next, err = s.announced(pos)
	if err != nil || next >= 0 {
		return next, next, err
	}
	if len(s.plan) > 1 && s.plan[0].end == pos {
		s.plan = s.plan[1:]
		return s.plan[0].at, s.plan[0].end, nil
	}
	chains, data, err := s.search(pos)
	if err != nil || s.GaveUp || len(chains) == 0 {
		return -1, data, err
	}
	best, size := agreeing(chains)
	if !best[len(best)-1].whole && size <= protocol.MaxDataFrame {
		for i := range chains {
			s.Claims = max(s.Claims, chains[i].settled)
		}
		return -1, data, nil
	}
	s.plan = best
	return best[0].at, data, nil
}

// announced returns the position behind the damaged frame at pos, as its header tells it, when
// the frame behind its successor's place in the order begins there; else −1.
func (s *Scan) announced(pos int64) (int64, error) {
	b, err := s.w.Bytes(pos, protocol.HeaderSize)
	if err != nil {
		return -1, err
	}
	n, why := protocol.SizeStored(b, protocol.MaxDataFrame)
	if why != nil || n == 0 || pos+int64(n) >= s.w.Size {
		return -1, nil
	}
	f, why, err := s.w.FrameAt(pos + int64(n))
	if err != nil || why != nil || s.gaps == nil && f.Index() != s.Last.Index+2 || f.Index() < s.Last.Index+2 || s.follows(f, true) != nil {
		return -1, err
	}
	return pos + int64(n), nil
}

// search collects the chains behind pos.
func (s *Scan) search(pos int64) (chains []link, data int64, err error) {
	data = -1
	for at := pos; at < s.w.Size && !s.GaveUp; {
		b, err := s.w.Rest(at)
		if err != nil {
			return nil, data, err
		}
		t := window.TrimZeros(b)
		if len(t) == 0 {
			at += int64(len(b))
			continue
		}
		data = max(data, at+int64(len(t))-1)
		i := bytes.IndexByte(b, byte(protocol.MagicData))
		if i < 0 {
			at += int64(len(b))
			continue
		}
		at += int64(i)
		l, err := s.chain(at)
		if err != nil {
			return nil, data, err
		}
		if l.end == 0 || at == pos {
			at++
			continue
		}
		chains = append(chains, l)
		s.GaveUp = s.GaveUp || len(chains) > maxLinks
		data, at = max(data, l.end-1), l.end
	}
	return chains, data, nil
}

// agreeing returns the chains of one order that have most bytes together.
func agreeing(chains []link) (best []link, size int64) {
	type way struct {
		size int64
		from int
	}
	ways := make([]way, len(chains))
	end := 0
	for i := range chains {
		ways[i] = way{0, -1}
		for k := range i {
			if chains[k].precedes(&chains[i]) && ways[k].size > ways[i].size {
				ways[i] = way{ways[k].size, k}
			}
		}
		ways[i].size += chains[i].end - chains[i].at
		if ways[i].size >= ways[end].size {
			end = i
		}
	}
	for i := end; i >= 0; i = ways[i].from {
		best = append(best, chains[i])
	}
	slices.Reverse(best)
	return best, ways[end].size
}

// chain follows the frames from a candidate behind a hole on; its end is 0 when at is none.
func (s *Scan) chain(at int64) (l link, err error) {
	s.Budget -= 4 << 10 // what a look costs, whatever it finds
	ok, err := s.candidate(at)
	if err != nil || !ok {
		s.GaveUp = s.GaveUp || s.Budget < 0
		return link{}, err
	}
	t := Scan{w: window.New(s.file, s.w.Size), file: s.file, Pos: at, Last: s.Last, term: s.term, gaps: s.gaps}
	defer t.w.Release()
	for t.Pos < t.w.Size {
		b, err := t.w.Bytes(t.Pos, protocol.HeaderSize)
		if err != nil {
			return link{}, err
		}
		if n, why := protocol.SizeStored(b, protocol.MaxDataFrame); why == nil {
			s.Budget -= int64(n)
		}
		if s.Budget < 0 {
			s.GaveUp = true
			return link{}, nil
		}
		f, why, err := t.w.FrameAt(t.Pos)
		if err != nil {
			return link{}, err
		}
		if why == nil {
			why = t.follows(f, t.Frames == 0)
		}
		if why != nil {
			break
		}
		if t.Frames == 0 {
			l.at, l.term[0] = at, f.Term()
			l.first = Mark{Offset: f.Header().Offset(), Index: f.Index(), TS: f.Header().Timestamp()}
		}
		if err := t.take(f); err != nil {
			return link{}, err
		}
	}
	if t.Frames == 0 {
		return link{}, nil
	}
	l.end, l.last, l.term[1], l.settled = t.Pos, t.Last, t.term, t.Settled
	l.whole, err = t.w.Zeros(t.Pos)
	return l, err
}

// candidate tells by header and tail alone, without hashing what lies between, whether a frame
// of this log can begin at at.
func (s *Scan) candidate(at int64) (bool, error) {
	b, err := s.w.Bytes(at, protocol.HeaderSize)
	if err != nil {
		return false, err
	}
	n, why := protocol.SizeStored(b, protocol.MaxDataFrame)
	if why != nil || n == 0 || int64(n) > s.w.Size-at {
		return false, nil
	}
	offset, ts := protocol.HeaderOf(b).Offset(), protocol.HeaderOf(b).Timestamp()
	tail := [protocol.TailSize]byte{}
	if _, err := s.file.ReadAt(tail[:], at+int64(n)-protocol.TailSize); err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}
	index, term := binary.BigEndian.Uint64(tail[:]), binary.BigEndian.Uint32(tail[8:])
	if index <= s.Last.Index || offset < s.Last.Offset || ts < s.Last.TS || term < s.term {
		return false, nil
	}
	if s.gaps != nil { // nothing says how much is missing
		return index <= s.gaps.Index && offset <= s.gaps.Offset, nil
	}
	room := uint64(at-s.Pos)/protocol.MinFrame + 1
	skipped := index - s.Last.Index - 1
	return skipped <= room && offset-s.Last.Offset <= (skipped+1)*protocol.MaxRecords, nil
}
