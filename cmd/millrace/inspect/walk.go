package inspect

import (
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/format/framescan"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/window"
)

// stretch is a part of a log: a frame, or bytes that are none.
type stretch struct {
	pos, end int64
	frame    protocol.Frame // nil where there is none; valid until the next stretch
	why      error          // what is wrong with the bytes, or with the frame's place; nil = all is well
	tail     bool           // no frame lies behind: torn or being written, when why is not nil, else prepared zeros
}

// walk goes through a log stretch by stretch.
type walk struct {
	framescan.Cursor
	w      *window.Window
	search framescan.Search
}

const searchBudget = 4 << 30

func newWalk(file io.ReaderAt, size int64) *walk {
	w := window.New(file, size)
	return &walk{Cursor: framescan.Cursor{Unanchored: true}, w: w, search: framescan.Search{Window: w, File: file, Budget: searchBudget}}
}

// archiveDir is the directory of a partition with what retention and compaction took out; ARCHIVE beside it lists that.
const archiveDir = "archive"

// compactedLog tells whether the manifest beside a log says that frames may be missing in it. Without
// a manifest that can be read, none may.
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
	defer func() { _ = f.Close() }() // it was read only
	info, err := f.Stat()
	if err != nil {
		return false
	}
	facts, err := readSealedFacts(f, info.Size())
	var manifest struct {
		Segments []struct {
			ID   uint64 `json:"id"`
			Gaps bool   `json:"gaps"`
		} `json:"segments"`
	}
	if err != nil || facts.Check != checkHolds || json.Unmarshal([]byte(facts.Body), &manifest) != nil {
		return false
	}
	for _, s := range manifest.Segments {
		if strconv.FormatUint(s.ID, 10) == id {
			return s.Gaps
		}
	}
	return false
}

// next returns the next stretch; ok is false at the end of the file.
func (k *walk) next() (s stretch, ok bool, err error) {
	if k.Pos >= k.w.Size {
		return stretch{}, false, nil
	}
	f, why, err := k.w.FrameAt(k.Pos)
	if err != nil {
		return stretch{}, false, err
	}
	if why == nil {
		s = stretch{pos: k.Pos, end: k.Pos + int64(len(f)), frame: f, why: k.Check(f, false)}
		k.Advance(f)
		return s, true, nil
	}
	next, f, err := k.search.Next(&k.Cursor, k.Pos)
	if err != nil {
		return stretch{}, false, err
	}
	s = stretch{pos: k.Pos, end: next, why: why}
	if f == nil {
		s.end, s.tail = k.w.Size, true
		if k.search.DataEnd <= k.Pos && k.search.Budget >= 0 {
			s.why = nil // preallocated space
		}
	}
	k.Pos = s.end
	return s, true, nil
}

// skipTo moves to the frame that holds offset, hopping over headers without a
// check. beyond tells that the log has whole frames only, or zeros behind them,
// and that all of them end before the offset.
func (k *walk) skipTo(offset uint64) (beyond bool, err error) {
	k.Offset = 0
	for k.Pos < k.w.Size {
		b, err := k.w.Bytes(k.Pos, protocol.HeaderSize)
		if err != nil {
			return false, err
		}
		n, err := protocol.SizeStored(b, protocol.MaxDataFrame)
		if err != nil || n == 0 || k.Pos+int64(n) > k.w.Size {
			return k.w.Zeros(k.Pos) // else the walk says what is here
		}
		_, end := protocol.Frame(b).Span()
		if end > offset {
			return false, nil
		}
		k.Pos, k.Offset = k.Pos+int64(n), end
	}
	return true, nil
}
