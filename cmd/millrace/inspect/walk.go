package inspect

import (
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/scan"
)

// extent is a range of a log: a frame, or bytes that are not a frame.
type extent struct {
	pos, end int64
	frame    protocol.Frame // nil where there is none; valid until the next extent
	why      error          // why the bytes are invalid or the frame is out of order; nil = valid
	tail     bool           // no frame follows: a torn or unfinished write if why is set, otherwise preallocated zeros
}

// walk iterates over the ranges of a log.
type walk struct {
	scan.Cursor
	w      *scan.Window
	search scan.Search
}

const searchBudget = 4 << 30

func newWalk(file io.ReaderAt, size int64) *walk {
	w := scan.NewWindow(file, size)
	return &walk{Cursor: scan.Cursor{Unanchored: true}, w: w, search: scan.Search{Window: w, File: file, Budget: searchBudget}}
}

// archiveDir holds the segments that retention and compaction removed from a partition. The ARCHIVE file lists them.
const archiveDir = "archive"

// compactedLog reports whether the segment file name has been compacted, so that gaps in its offsets are no damage. It
// looks the segment up in the partition's MANIFEST or, for an archived one, in ARCHIVE. The result is false if that
// list cannot be read.
func compactedLog(name string) bool {
	_, id, ok := strings.Cut(strings.TrimSuffix(filepath.Base(name), logSuffix), "-")
	list := filepath.Join(filepath.Dir(name), "MANIFEST")
	if filepath.Base(filepath.Dir(name)) == archiveDir {
		list = filepath.Join(filepath.Dir(filepath.Dir(name)), "ARCHIVE")
	}
	f, err := os.Open(list)
	if !ok || err != nil {
		return false
	}
	defer func() { _ = f.Close() }() // opened read-only
	info, err := f.Stat()
	if err != nil {
		return false
	}
	facts, err := readSealedFacts(f, info.Size())
	var listed manifest.Archive // a MANIFEST lists its segments in the same way
	if err != nil || facts.Check != checkHolds || json.Unmarshal([]byte(facts.Body), &listed) != nil {
		return false
	}
	for _, s := range listed.Segments {
		if strconv.FormatUint(s.ID, 10) == id {
			return s.Gaps
		}
	}
	return false
}

// next returns the next frame, or the range up to the next valid frame if the bytes here are not one. ok is false at
// the end of the file.
func (k *walk) next() (s extent, ok bool, err error) {
	if k.Pos >= k.w.Size {
		return extent{}, false, nil
	}
	f, why, err := k.w.FrameAt(k.Pos)
	if err != nil {
		return extent{}, false, err
	}
	if why == nil {
		s = extent{pos: k.Pos, end: k.Pos + int64(len(f)), frame: f, why: k.Check(f, false)}
		k.Advance(f)
		return s, true, nil
	}
	next, f, err := k.search.Next(&k.Cursor, k.Pos)
	if err != nil {
		return extent{}, false, err
	}
	s = extent{pos: k.Pos, end: next, why: why}
	if f == nil { // no valid frame follows, so this is the tail and not a hole
		s.end, s.tail = k.w.Size, true
		if k.search.DataEnd <= k.Pos && k.search.Budget >= 0 {
			s.why = nil // preallocated space
		}
	}
	k.Pos = s.end
	return s, true, nil
}

// skipTo advances to the frame that holds offset, reading only headers. beyond reports that the log has only complete
// frames and trailing zeros, and ends before offset.
func (k *walk) skipTo(offset uint64) (beyond bool, err error) {
	k.Offset = 0
	for k.Pos < k.w.Size {
		b, err := k.w.Bytes(k.Pos, protocol.HeaderSize)
		if err != nil {
			return false, err
		}
		n, err := protocol.SizeStored(b, protocol.MaxDataFrame)
		if err != nil || n == 0 || k.Pos+int64(n) > k.w.Size {
			return k.w.Zeros(k.Pos) // otherwise the walk reports the damage
		}
		_, end := protocol.Frame(b).Span()
		if end > offset {
			return false, nil
		}
		k.Pos, k.Offset = k.Pos+int64(n), end
	}
	return true, nil
}
