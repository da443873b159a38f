package backup

import (
	"errors"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/internal/broker/backupfile"
	"github.com/millrace-mq/millrace/internal/format/framescan"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/window"
)

// walk verifies the frames of a segment one by one.
type walk struct {
	framescan.Cursor
	file io.ReaderAt
	w    *window.Window

	settled         uint64 // highest index that any frame says was durable
	frames, records int64
}

func newWalk(file io.ReaderAt, size int64, s *backupfile.Segment) *walk {
	return &walk{Cursor: framescan.Cursor{Index: s.FirstIndex - 1, Offset: s.Base, Compacted: s.Gaps}, file: file, w: window.New(file, size)}
}

// next returns the frame at pos, or why there is none. The frame is valid until the next call; take moves past it.
func (k *walk) next() (f protocol.Frame, why, err error) {
	f, why, err = k.w.FrameAt(k.Pos)
	if why == nil && err == nil {
		why = k.Check(f, false)
	}
	return f, why, err
}

// again discards buffered data, because the file may have changed.
func (k *walk) again(size int64) { k.w.Reset(k.file, size) }

// take moves past the frame that next returned.
func (k *walk) take(f protocol.Frame) {
	k.Advance(f)
	k.settled = max(k.settled, f.Settled())
	k.frames++
	k.records += int64(f.Live())
}

// wrongEnd returns the damage of a sealed segment that does not end where the walk is, or nil.
func (k *walk) wrongEnd(name string, s *backupfile.Segment) *Damage {
	if !s.Sealed || k.Pos == s.Size && k.Index == s.EndIndex && k.Offset == s.EndOffset {
		return nil
	}
	return &Damage{File: name, Pos: k.Pos, Why: fmt.Sprintf("it ends at index %d, offset %d, after %d bytes; the manifest says %d, %d, %d",
		k.Index, k.Offset, k.Pos, s.EndIndex, s.EndOffset, s.Size)}
}

// empty reports whether nothing but zeros follows.
func (k *walk) empty() (bool, error) { return k.w.Zeros(k.Pos) }

// searchBytes bounds the search for frames after damage.
const searchBytes = 256 << 20

// durableBeyond returns the highest index that any intact frame after the damage at Pos says was durable, or 0.
func (k *walk) durableBeyond() (settled uint64, err error) {
	search := framescan.Search{Window: k.w, File: k.file, Budget: searchBytes}
	for from := k.Pos; ; {
		at, f, err := search.Next(&k.Cursor, from)
		if f == nil {
			return settled, err
		}
		settled, from = max(settled, f.Settled()), at+int64(len(f))
	}
}

// newest scans the frame headers of a segment, unverified, and returns the end position and the last timestamp. It
// stops at the end of a file that is being truncated by sealing.
func newest(file io.ReaderAt, size int64) (end int64, ts uint64, err error) {
	w := window.New(file, size)
	defer w.Release()
	for {
		b, err := w.Bytes(end, protocol.HeaderSize)
		if errors.Is(err, io.EOF) {
			return end, ts, nil
		}
		if err != nil {
			return end, ts, err
		}
		n, why := protocol.SizeStored(b, protocol.MaxDataFrame)
		if why != nil || n == 0 || int64(n) > size-end {
			return end, ts, nil
		}
		ts = max(ts, protocol.HeaderOf(b).Timestamp())
		end += int64(n)
	}
}
