package backup

import (
	"errors"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/scan"
)

// walk verifies the frames of a segment one by one. A frame is a checksummed batch of records, and frames are numbered
// by their index. The embedded Cursor has the position, index and offset reached so far.
type walk struct {
	scan.Cursor
	file io.ReaderAt
	w    *scan.Window

	settled         uint64 // highest index that any frame says was durable
	frames, records int64
}

func newWalk(file io.ReaderAt, size int64, s *backupfile.Segment) *walk {
	return &walk{Cursor: scan.Cursor{Index: s.FirstIndex - 1, Offset: s.Base, Compacted: s.Gaps}, file: file, w: scan.NewWindow(file, size)}
}

// next reads and verifies the frame at k.Pos. why says what is wrong if there is no valid frame, whereas err is a
// failure to read. The frame is valid until the next call; take moves past it.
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

// wrongEnd checks a finished walk over the sealed segment s against the size, last index and end offset that the
// manifest records. It returns the difference as damage of the file name, and nil if they agree or s is not sealed.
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

// durableBeyond searches for intact frames after the invalid one at Pos. Each frame records up to which index the log
// was durable when it was written, and the highest such index is returned, or 0. If it covers the invalid frame, that
// frame is damage and not a torn write.
func (k *walk) durableBeyond() (settled uint64, err error) {
	search := scan.Search{Window: k.w, File: k.file, Budget: searchBytes}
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
	w := scan.NewWindow(file, size)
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
