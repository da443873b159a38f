// Package session splits network streams, log files and hexadecimal text into frames, and records and replays them.
//
// A recorded session, .mrs, holds what went over connections between clients and a broker, when, and in which
// direction:
//
//	file  : head | chunk | chunk | …
//	head  : "MRS1" | version u16 = 1 | size u32 | JSON, size bytes | check u64
//	chunk : kind u8 | connection u32 | delta u64 ns | size u32 | bytes, size | check u64
//
//	check of the head  = xxh64 of everything before it
//	check of a chunk   = xxh64(the preceding check ∥ the chunk without its check)
//
// Integers are big-endian. delta counts from the time in the header and never decreases. The chained checksum detects a
// missing or misplaced chunk. A chunk holds one read of a socket, so frames may begin and end anywhere.
package session

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/cespare/xxhash/v2"
)

// Magic begins a file.
const Magic = "MRS1"

// Version is that of the format.
const Version = 1

// Limits of a file.
const (
	MaxHead  = 64 << 10 // bytes of the JSON
	MaxChunk = 1 << 20  // bytes of a chunk; longer ones are split
)

const chunkHead = 1 + 4 + 8 + 4 // size of a chunk's header

// Kind is the type of a chunk.
type Kind uint8

// The kinds.
const (
	Opened       Kind = 1 // a client connected
	FromClient   Kind = 2 // bytes, client → broker
	FromBroker   Kind = 3 // bytes, broker → client
	ClientClosed Kind = 4 // the client will send no more
	BrokerClosed Kind = 5 // the broker will send no more
	Fault        Kind = 6 // text: what was done to the connection
)

// String names the kind.
func (k Kind) String() string {
	names := [...]string{"", "opened", "client", "broker", "client closed", "broker closed", "fault"}
	if int(k) < len(names) && k > 0 {
		return names[k]
	}
	return fmt.Sprintf("kind(%d)", uint8(k))
}

// Head is the metadata of a session file.
type Head struct {
	Schema  int       `json:"schema"` // 1
	Program string    `json:"program"`
	Started time.Time `json:"started"`
	Listen  string    `json:"listen,omitempty"`
	To      string    `json:"to,omitempty"`
	Seed    uint64    `json:"seed,omitempty"`   // of the faults
	Faults  string    `json:"faults,omitempty"` // as they were asked for
	Note    string    `json:"note,omitempty"`
}

// Chunk is one event of a session.
//
// Ownership: Bytes from a Reader are valid until the next call.
type Chunk struct {
	Kind       Kind
	Connection uint32
	Delta      time.Duration // since Head.Started
	Bytes      []byte
}

// ErrDamaged reports a malformed file or a checksum mismatch.
var ErrDamaged = errors.New("damaged session")

// Writer writes a session. One goroutine at a time.
type Writer struct {
	w     *bufio.Writer
	check uint64
	last  time.Duration
	buf   []byte
	err   error
}

// NewWriter writes the header.
//
// Errors: a header of more than MaxHead bytes; those of w.
func NewWriter(w io.Writer, h Head) (*Writer, error) {
	h.Schema = 1
	text, err := json.Marshal(h)
	if err != nil {
		return nil, err
	}
	if len(text) > MaxHead {
		return nil, fmt.Errorf("head of %d bytes, at most %d", len(text), MaxHead)
	}
	b := binary.BigEndian.AppendUint16([]byte(Magic), Version)
	b = binary.BigEndian.AppendUint32(b, uint32(len(text)))
	b = append(b, text...)
	s := &Writer{w: bufio.NewWriter(w), check: xxhash.Sum64(b)}
	_, err = s.w.Write(binary.BigEndian.AppendUint64(b, s.check))
	return s, err
}

// Write appends a chunk, and splits one that is too long. A Delta below that of the previous chunk is raised to it.
//
// Errors: the first error of the underlying writer, for all later calls too.
func (s *Writer) Write(c Chunk) error {
	for first := true; s.err == nil && (first || len(c.Bytes) > 0); first = false {
		n := min(len(c.Bytes), MaxChunk)
		s.chunk(c, c.Bytes[:n])
		c.Bytes = c.Bytes[n:]
	}
	return s.err
}

// chunk writes one chunk with the bytes in part. The checksum covers the previous chunk's checksum too, which is why
// that is put at the start of the buffer but is not written.
func (s *Writer) chunk(c Chunk, part []byte) {
	s.last = max(s.last, c.Delta)
	b := binary.BigEndian.AppendUint64(s.buf[:0], s.check)
	b = append(b, byte(c.Kind))
	b = binary.BigEndian.AppendUint32(b, c.Connection)
	b = binary.BigEndian.AppendUint64(b, uint64(s.last))
	b = binary.BigEndian.AppendUint32(b, uint32(len(part)))
	b = append(b, part...)
	s.check = xxhash.Sum64(b)
	b = binary.BigEndian.AppendUint64(b, s.check)
	s.buf = b
	_, s.err = s.w.Write(b[8:])
}

// Flush writes what is buffered.
func (s *Writer) Flush() error {
	if s.err == nil {
		s.err = s.w.Flush()
	}
	return s.err
}

// Reader reads a session. One goroutine at a time.
//
// Bounds: memory of one chunk, which grows with what is read and not with what is announced.
type Reader struct {
	Head  Head
	r     *bufio.Reader
	check uint64
	last  time.Duration
	buf   []byte
	at    int64
}

// NewReader reads the header.
//
// Errors: ErrDamaged with what is wrong; a newer version; those of r.
func NewReader(r io.Reader) (*Reader, error) {
	s := &Reader{r: bufio.NewReaderSize(r, 64<<10)}
	b := make([]byte, len(Magic)+2+4)
	if err := s.fill(b); err != nil {
		return nil, err
	}
	if string(b[:4]) != Magic {
		return nil, fmt.Errorf("%w: begins with %q, not %q", ErrDamaged, b[:4], Magic)
	}
	if v := binary.BigEndian.Uint16(b[4:]); v != Version {
		return nil, fmt.Errorf("session of version %d; this program reads version %d", v, Version)
	}
	n := binary.BigEndian.Uint32(b[6:])
	if n > MaxHead {
		return nil, fmt.Errorf("%w: head of %d bytes, at most %d", ErrDamaged, n, MaxHead)
	}
	b = append(b, make([]byte, n+8)...)
	if err := s.fill(b[10:]); err != nil {
		return nil, err
	}
	text := b[10 : 10+n]
	s.check = binary.BigEndian.Uint64(b[10+n:])
	if got := xxhash.Sum64(b[:10+n]); got != s.check {
		return nil, fmt.Errorf("%w: head checksum is %016x, computed %016x", ErrDamaged, s.check, got)
	}
	if err := json.Unmarshal(text, &s.Head); err != nil {
		return nil, fmt.Errorf("%w: head: %w", ErrDamaged, err)
	}
	return s, nil
}

// fill reads all of b; a file that ends inside is damaged.
func (s *Reader) fill(b []byte) error {
	n, err := io.ReadFull(s.r, b)
	s.at += int64(n)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: truncated at byte %d", ErrDamaged, s.at)
	}
	return err
}

// Next reads a chunk.
//
// Errors: io.EOF after the last one; ErrDamaged with the position; those of the file.
func (s *Reader) Next() (c Chunk, err error) {
	if _, err := s.r.Peek(1); err != nil {
		return c, err
	}
	start := s.at
	// The checksum covers the previous chunk's checksum too, so the buffer begins with that.
	b := binary.BigEndian.AppendUint64(s.buf[:0], s.check)
	b = append(b, make([]byte, chunkHead)...)
	if err := s.fill(b[8:]); err != nil {
		return c, err
	}
	c = Chunk{Kind: Kind(b[8]), Connection: binary.BigEndian.Uint32(b[9:]), Delta: time.Duration(binary.BigEndian.Uint64(b[13:]))}
	size := binary.BigEndian.Uint32(b[21:])
	if size > MaxChunk || c.Kind < Opened || c.Kind > Fault || c.Delta < s.last {
		return c, fmt.Errorf("%w: chunk at byte %d: %v, %d bytes, %v after the start", ErrDamaged, start, c.Kind, size, c.Delta)
	}
	for left := int(size) + 8; left > 0; { // allocate for the bytes that arrive, not for the announced size
		n := min(left, 64<<10)
		b = append(b, make([]byte, n)...)
		if err := s.fill(b[len(b)-n:]); err != nil {
			return c, err
		}
		left -= n
	}
	s.buf, s.last = b, c.Delta
	body := len(b) - 8
	s.check = binary.BigEndian.Uint64(b[body:])
	if got := xxhash.Sum64(b[:body]); got != s.check {
		return c, fmt.Errorf("%w: chunk at byte %d: checksum is %016x, computed %016x", ErrDamaged, start, s.check, got)
	}
	c.Bytes = b[8+chunkHead : body]
	return c, nil
}
