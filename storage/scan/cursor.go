package scan

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/protocol"
)

// This file checks that the frames of a segment file are in order, and finds the next intact frame
// after damage. Recovery, verify, dump and backup share it. What a damaged range means is the caller's decision.

// Cursor is the position after the last accepted frame, with the stamps that the next frame must continue.
type Cursor struct {
	Pos    int64  // in the file
	Index  uint64 // of the last frame
	Offset uint64 // after the last frame
	Term   uint32
	Time   uint64 // append time of the last frame, in ns since 1970

	// Unanchored means that the stamps are unknown, so any frame may come next. Advance clears it.
	Unanchored bool

	// Compacted means that frames may be missing. End, if it is set, is where such a segment ends.
	Compacted bool
	End       *End
}

// End is the index of the last frame of a segment and the offset after that frame.
type End struct{ Index, Offset uint64 }

// Check returns why f cannot be the next frame, or nil if it can. Normally its index and offset must continue exactly
// from the cursor. In a compacted segment, or with afterDamage, frames may be missing before f, so they only have to be
// higher. Term and time must never go back.
func (c *Cursor) Check(f protocol.Frame, afterDamage bool) error {
	index, offset := f.Index(), f.Header().Offset()
	dense := !c.Compacted && !afterDamage
	switch {
	// The cursor has no position yet, so any frame can be the first.
	case c.Unanchored:
	case c.End != nil && (index > c.End.Index || offset+uint64(f.Header().RecordCount()) > c.End.Offset):
		return fmt.Errorf("index %d, offset %d is past the segment's end at index %d, offset %d", index, offset, c.End.Index, c.End.Offset)
	case dense && index != c.Index+1:
		return fmt.Errorf("index %d, expected %d", index, c.Index+1)
	case dense && offset != c.Offset:
		return fmt.Errorf("offset %d, expected %d", offset, c.Offset)
	case index <= c.Index || offset < c.Offset:
		return fmt.Errorf("index %d, offset %d after index %d, offset %d", index, offset, c.Index, c.Offset)
	case f.Term() < c.Term:
		return fmt.Errorf("term %d after term %d", f.Term(), c.Term)
	case f.Header().Timestamp() < c.Time:
		return errors.New("appended before the preceding frame")
	}
	return nil
}

// Advance moves the cursor past f, the frame at Pos.
func (c *Cursor) Advance(f protocol.Frame) {
	c.Pos += int64(len(f))
	_, c.Offset = f.Span()
	c.Index, c.Term, c.Time, c.Unanchored = f.Index(), f.Term(), f.Header().Timestamp(), false
}

// A search's budget is charged these amounts for each header and tail that it examines, and the size of every frame
// that it hashes, so that a file full of false headers takes bounded time.
const (
	headerCost = 256
	tailCost   = 4 << 10
)

// Search looks for frames after the damage at a cursor.
type Search struct {
	Window *Window
	File   io.ReaderAt // the window's file

	// Budget is the remaining work, in bytes. The search gives up when it is negative.
	Budget int64

	// DataEnd is the position after the last non-zero byte that the search has read, or 0.
	DataEnd int64
}

// Next returns the first intact frame at or after position from that can follow c across the damage at c.Pos.
// The frame is nil if there is none or the budget is spent. It is valid until the window is used again.
func (s *Search) Next(c *Cursor, from int64) (at int64, f protocol.Frame, err error) {
	for at = from; at < s.Window.Size && s.Budget >= 0; {
		b, err := s.Window.Rest(at)
		if err != nil {
			return 0, nil, err
		}
		// Note how far the nonzero data reaches.
		if end := at + int64(len(b)); end > s.DataEnd {
			if data := TrimZeros(b); len(data) > 0 {
				s.DataEnd = max(s.DataEnd, at+int64(len(data)))
			}
		}
		// Try each byte that could begin a frame.
		i := bytes.IndexByte(b, byte(protocol.MagicData))
		if i < 0 {
			at += int64(len(b))
			continue
		}
		if at += int64(i); at > c.Pos {
			if f, err := s.frameAt(c, at); f != nil || err != nil {
				s.DataEnd = max(s.DataEnd, at+int64(len(f)))
				return at, f, err
			}
		}
		at++
	}
	return 0, nil, nil
}

// frameAt returns the frame at a position if it is intact and can follow c, and otherwise nil. Most positions that look
// like a header are just message bytes, so it rejects them by the header and the tail before it pays for hashing the
// body.
func (s *Search) frameAt(c *Cursor, at int64) (protocol.Frame, error) {
	s.Budget -= headerCost
	head, err := s.Window.Bytes(at, protocol.HeaderSize)
	if err != nil {
		return nil, err
	}
	n, why := protocol.SizeStored(head, protocol.MaxDataFrame)
	if why != nil || n == 0 || int64(n) > s.Window.Size-at {
		return nil, nil
	}
	if !c.Unanchored {
		offset, ts := protocol.HeaderOf(head).Offset(), protocol.HeaderOf(head).Timestamp()
		if offset < c.Offset || ts < c.Time {
			return nil, nil
		}
		s.Budget -= tailCost
		tail := make(protocol.Frame, protocol.TailSize)
		if _, err := s.File.ReadAt(tail, at+int64(n)-protocol.TailSize); err != nil && !errors.Is(err, io.EOF) {
			return nil, err
		}
		if tail.Index() <= c.Index || tail.Term() < c.Term || !c.reaches(at, tail.Index(), offset) {
			return nil, nil
		}
	}
	if s.Budget -= int64(n); s.Budget < 0 {
		return nil, nil
	}
	f, why, err := s.Window.FrameAt(at)
	if err != nil || why != nil || c.Check(f, true) != nil {
		return nil, err
	}
	return f, nil
}

// reaches reports whether a frame with that index and offset is plausible at position at: the damaged bytes before it
// must have room for the frames and messages that it skips. A compacted segment has gaps, so there only its end is a
// limit.
func (c *Cursor) reaches(at int64, index, offset uint64) bool {
	if c.Compacted {
		return c.End == nil || index <= c.End.Index && offset <= c.End.Offset
	}
	room, skipped := uint64(at-c.Pos)/protocol.MinFrame+1, index-c.Index-1
	return skipped <= room && offset-c.Offset <= (skipped+1)*protocol.MaxRecords
}
