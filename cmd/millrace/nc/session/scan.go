package session

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// Piece is a frame, or bytes that are not a frame.
//
// Ownership: Bytes are valid until the next call.
type Piece struct {
	Pos   int64
	Size  int64
	Bytes []byte // a whole frame, or the first 64 invalid bytes
	Frame bool
	Zeros bool   // not a frame, and all zero: preallocated space after a log
	Why   string // why the bytes are not a frame
}

const (
	keptBytes = 64 // of invalid data
	readBytes = 64 << 10

	// strongBytes is how many well-formed bytes after a header rule out a chance match, whatever follows.
	strongBytes = 12

	// searchBudget limits the total bytes examined for false frame candidates, so that malicious input takes bounded
	// time. The search stops when it is used up.
	searchBudget = 1 << 30
)

// Scanner splits a stream into frames of all classes. After invalid bytes it continues at the next valid frame,
// judged by the checksum of a DATA frame, and by every field and the following bytes for others. It reports how much
// it skipped.
//
// Bounds: memory of the largest frame, 50 MiB, and only as bytes arrive.
type Scanner struct {
	Skipped int64 // invalid bytes, not counting zeros

	r      io.Reader
	buf    []byte
	start  int // first unconsumed byte in buf
	pos    int64
	ended  error  // of r
	bad    *Piece // the invalid range being scanned
	budget int64
}

// ErrMore is returned by a Scanner's reader when no data is available yet. The Scanner returns it too, and later
// continues where it stopped.
var ErrMore = errors.New("nothing to read now")

// NewScanner returns a Scanner of r.
func NewScanner(r io.Reader) *Scanner { return &Scanner{r: r, budget: searchBudget} }

// Next returns the next piece. A DATA frame with a bad checksum is still returned as a frame if plausible bytes follow
// it, since its size is then probably right.
//
// Errors: io.EOF at the end, those of the reader. Damage is a piece, not an error.
func (s *Scanner) Next() (Piece, error) {
	if s.bad != nil {
		return s.skipInvalid("")
	}
	n, why, err := s.size()
	switch {
	case err != nil:
		return Piece{}, err
	case why != "":
		return s.skipInvalid(why)
	case n == 0:
		return Piece{}, io.EOF
	}
	if b := s.buf[s.start:]; protocol.Magic(b[0]) == protocol.MagicData {
		_, wrong := protocol.CheckStored(b[:n], protocol.MaxDataFrame)
		if wrong != nil {
			// The frame is damaged. Read the bytes after it, to see whether its size can be trusted.
			if err := s.fill(n + protocol.HeaderSize); err != nil && !errors.Is(err, ErrMore) {
				return Piece{}, err
			}
			// No frame can follow here, so the size is wrong too.
			if !mayFollow(s.buf[s.start+n:]) {
				return s.skipInvalid(wrong.Error())
			}
		}
	}
	p := Piece{Pos: s.pos, Size: int64(n), Bytes: s.buf[s.start : s.start+n : s.start+n], Frame: true}
	s.advance(n)
	return p, nil
}

func (s *Scanner) advance(n int) {
	s.start += n
	s.pos += int64(n)
}

// fill reads until n bytes are buffered after start, or the input ends.
//
// Errors: those of the reader, except io.EOF.
func (s *Scanner) fill(n int) error {
	if len(s.buf)-s.start < n && s.start > 0 {
		s.buf = s.buf[:copy(s.buf, s.buf[s.start:])]
		s.start = 0
	}
	for len(s.buf)-s.start < n && s.ended == nil {
		have := len(s.buf)
		s.buf = append(s.buf, make([]byte, min(max(readBytes, have/2), 4<<20))...)
		m, err := s.r.Read(s.buf[have:])
		s.buf = s.buf[:have+m]
		if errors.Is(err, ErrMore) {
			return err
		}
		s.ended = err
	}
	if s.ended != nil && !errors.Is(s.ended, io.EOF) {
		return s.ended
	}
	return nil
}

// size buffers the whole frame that starts at the current position, and returns its size. If no frame starts here, or
// the input ends inside it, why gives the reason. At the end of the input it returns 0 and no reason.
func (s *Scanner) size() (n int, why string, err error) {
	err = s.fill(protocol.HeaderSize)
	b := s.buf[s.start:]
	if len(b) == 0 || err != nil && !errors.Is(err, ErrMore) {
		return 0, "", err
	}
	n, wrong := protocol.Bounds{}.Size(b)
	switch {
	case b[0] == 0:
		return 0, "0x00 never starts a frame", nil
	case wrong != nil: // the first byte may be enough to tell
		return 0, wrong.Error(), nil
	case err != nil:
		return 0, "", err
	case n == 0:
		return 0, fmt.Sprintf("ends inside a header: %d of %d bytes", len(b), protocol.HeaderSize), nil
	}
	if err := s.fill(n); err != nil {
		return 0, "", err
	}
	if b = s.buf[s.start:]; len(b) < n {
		return 0, fmt.Sprintf("ends inside a %s frame: %d of %d bytes", protocol.Magic(b[0]), len(b), n), nil
	}
	return n, "", nil
}

// skipInvalid advances to the next valid frame, and returns the skipped bytes as one piece with the reason why. If the
// input pauses, s.bad keeps the piece for the next call.
func (s *Scanner) skipInvalid(why string) (Piece, error) {
	if s.bad == nil {
		s.bad = &Piece{Pos: s.pos, Why: why, Zeros: true}
	}
	p := s.bad
	for {
		if err := s.fill(protocol.HeaderSize); err != nil {
			return Piece{}, err
		}
		if s.start == len(s.buf) {
			break
		}
		// Look for a frame, except at the first byte, which is known to be invalid.
		if p.Size > 0 {
			if ok, err := s.frameStartsHere(); ok || err != nil {
				if err != nil {
					return Piece{}, err
				}
				break
			}
		}
		n := s.stride()
		part := s.buf[s.start : s.start+n]
		p.Zeros = p.Zeros && len(bytes.TrimLeft(part, "\x00")) == 0
		p.Bytes = append(p.Bytes, part[:min(n, keptBytes-len(p.Bytes))]...)
		p.Size += int64(n)
		s.advance(n)
	}
	s.bad = nil
	if !p.Zeros {
		s.Skipped += p.Size
	}
	return *p, nil
}

// stride returns how many bytes the search for a frame can skip: at least one, and up to the next byte that could begin
// a frame. Once the search's budget is used up, it skips everything that is buffered.
func (s *Scanner) stride() int {
	b := s.buf[s.start:]
	if s.budget < 0 {
		return len(b)
	}
	for i := 1; i < len(b); i++ {
		if protocol.Magic(b[i]).Spec() != nil {
			return i
		}
	}
	return len(b)
}

// frameStartsHere reports, during the search after invalid bytes, whether a real frame starts at the current position,
// and not a chance match. A DATA frame proves itself by its checksum. Any other frame must have a plausible header and
// valid fields and, if it is short, plausible bytes after it. Each candidate is charged to the search's budget.
//
// Errors: those of the reader.
func (s *Scanner) frameStartsHere() (bool, error) {
	b := s.buf[s.start:]
	if s.budget < 0 || len(b) < protocol.HeaderSize {
		return false, nil
	}
	m := protocol.Magic(b[0])
	if m.Spec() == nil || m == protocol.MagicPeer {
		return false, nil
	}
	h := protocol.HeaderOf(b)
	if m != protocol.MagicData && (h.FrameSize() > protocol.MaxControlFrame || !plausible(h)) {
		return false, nil
	}
	n, why, err := s.size()
	s.budget -= int64(n) + protocol.HeaderSize
	if err != nil || why != "" || n == 0 {
		return false, err
	}
	b = s.buf[s.start:]
	if m == protocol.MagicData {
		_, err := protocol.CheckStored(b[:n], protocol.MaxDataFrame)
		return err == nil, nil
	}
	for p := range annotate.Explain(b[:n], 1) {
		if p.Wrong {
			return false, nil
		}
	}
	return n >= protocol.HeaderSize+strongBytes || mayFollow(b[n:]), nil
}

// mayFollow reports whether the bytes after a frame are plausible: none, zeros or a valid header.
func mayFollow(b []byte) bool {
	b = b[:min(len(b), protocol.HeaderSize)]
	if len(bytes.TrimLeft(b, "\x00")) == 0 {
		return true
	}
	if protocol.Magic(b[0]).Spec() == nil {
		return false
	}
	n, err := protocol.Bounds{}.Size(b)
	return err == nil && (n == 0 || plausible(protocol.HeaderOf(b)))
}

// plausible reports whether a client or broker could have sent this header: its opcode, status and flags are known, and
// the fields that its class does not use are 0. The search after invalid bytes uses it to reject chance matches.
func plausible(h *protocol.Header) bool {
	switch h.Magic() {
	case protocol.MagicRequest:
		return h.Opcode().Spec() != nil && h.Correlation() < 1<<56
	case protocol.MagicResponse:
		return h.Opcode().Spec() != nil && h.KeySize() == 0 && known(h.Status()) && h.Correlation() < 1<<56
	case protocol.MagicProduce:
		return h.KeySize() == 0 && h.PayloadSize() == 0 && h.RunFlags()&^(protocol.RunRedrive|protocol.RunRedriveAll|protocol.RunResume|rpc.RunConverted|rpc.RunEmitted) == 0 && (h.Level() <= protocol.LevelQuorum || h.Level() == protocol.LevelTopic)
	case protocol.MagicAck:
		return h.KeySize() == 0 && known(h.AckStatus()) && h.Level() <= protocol.LevelQuorum && (h.AckStatus() != 0 || h.PayloadSize() == 0)
	case protocol.MagicDeliver:
		return h.KeySize() == 0 && h.DeliverFlags() <= protocol.DeliverStatus && h.RunBytes() <= protocol.MaxDataFrame
	case protocol.MagicCredit:
		return h.KeySize() == 0 && h.PayloadSize() == 0 && h.CreditFlags()&^protocol.CreditKnown == 0 && h.Offset() == 0
	case protocol.MagicGoAway:
		return h.KeySize() == 0 && known(h.GoAwayStatus()) && h.RecordCount() == 0
	case protocol.MagicPing, protocol.MagicPong:
		return h.KeySize() == 0 && h.PayloadSize() == 0 && h.RecordCount() == 0
	}
	return true
}

func known(c protocol.Code) bool {
	for i := range protocol.Errors {
		if protocol.Errors[i].Code == c {
			return true
		}
	}
	return false
}

// Feed is a Scanner whose input is pushed incrementally.
type Feed struct {
	Scanner
	waiting []byte
	closed  bool
}

// NewFeed returns a Feed without bytes.
func NewFeed() *Feed {
	f := &Feed{Scanner: Scanner{budget: searchBudget}}
	f.r = (*feedReader)(f)
	return f
}

// Give adds bytes, which are copied. Next must be called until ErrMore before the next Give.
func (f *Feed) Give(b []byte) { f.waiting = append(f.waiting, b...) }

// Lost reports that the last bytes were not a frame, and that none was found since.
func (f *Feed) Lost() bool { return f.bad != nil }

// End marks the end of the input.
func (f *Feed) End() { f.closed = true }

type feedReader Feed

// Read returns the bytes passed to Give.
func (f *feedReader) Read(b []byte) (int, error) {
	if len(f.waiting) == 0 {
		if f.closed {
			return 0, io.EOF
		}
		return 0, ErrMore
	}
	n := copy(b, f.waiting)
	f.waiting = append(f.waiting[:0], f.waiting[n:]...)
	return n, nil
}
