package wire

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/invariants"
	"github.com/millrace-mq/millrace/protocol"
)

// Sizes in bytes.
const (
	chunkMin = 8 << 10   // the initial read buffer of a connection
	chunkMax = 512 << 10 // the size that a steady stream grows it to; a single frame may need more
	chunkLow = 4 << 10   // the least free space that is worth a read system call

	// A delivered frame of this size or more is read on its own, into space that holds all of it. Reading ahead would
	// save less than it costs to move the start of the next frame to another chunk.
	largeFrame = 64 << 10

	// A chunk for a frame above chunkMax is a multiple of chunkMax. Up to largeChunkMax, it is allocated when the
	// frame's header arrives, and is reused.
	largeChunkMax = 2<<20 + chunkMax

	// spareBytes limits each kind of chunk that is kept for reuse. A fast reader allocates none, even if its default
	// credit is spread over chunks that are half empty.
	spareBytes = 20 << 20
)

// chunk is a reference-counted read buffer. Frames stay where they were read, so they reach another goroutine without
// a copy. The chunk is reused after its last reference is released.
type chunk struct {
	buf  []byte
	refs atomic.Int32 // one for the frameReader, and one for each Piece
	pool *chunkPool
}

// release drops one reference.
func (k *chunk) release() {
	if k.refs.Add(-1) == 0 {
		k.pool.put(k)
	}
}

// chunkPool keeps the chunks of one connection for reuse. The consumers' credit bounds the chunks in use.
type chunkPool struct {
	// immutable
	largest int // bytes of the largest chunk that is kept
	poison  invariants.Poison

	normal Spares[*chunk] // up to chunkMax
	large  Spares[*chunk]
	inUse  atomic.Int32
}

// spares returns the free list for chunks of a size. Chunks for very large frames have a list of their own.
func (s *chunkPool) spares(size int) *Spares[*chunk] {
	if size > chunkMax {
		return &s.large
	}
	return &s.normal
}

// get returns a chunk of at least size bytes, with one reference.
func (s *chunkPool) get(size int) *chunk {
	spares := s.spares(size)
	k := spares.Take()
	for k != nil && len(k.buf) < size { // discard chunks from before the buffer size grew
		k = spares.Take()
	}
	if k == nil {
		k = &chunk{buf: make([]byte, size), pool: s}
	}
	k.refs.Store(1)
	s.inUse.Add(1)
	return k
}

// put takes back a chunk that has no references left. It keeps the chunk for reuse, unless the chunk is too large or
// its free list already holds about spareBytes.
func (s *chunkPool) put(k *chunk) {
	s.inUse.Add(-1)
	if size := len(k.buf); size <= s.largest {
		s.spares(size).Keep(k, spareBytes/max(size, chunkMax))
	}
}

// backedUp reports whether the consumer is falling behind the connection: it still holds at least two chunks besides
// the one being filled. The read goroutine then takes over the checksums.
func (s *chunkPool) backedUp() bool { return s.inUse.Load() > 2 }

// frameReader splits the byte stream of a connection into frames.
//
//	cur.buf:  returned frames | pos: unparsed bytes | end: free space
//
// Ownership: one goroutine. A frame is valid until the next fill, or while a reference to its chunk is held.
//
// Bounds: a buffer grows beyond largeChunkMax only when one frame has filled it, never because a header announces a
// large size.
type frameReader struct {
	bounds protocol.Bounds

	r    io.Reader
	pool chunkPool
	cur  *chunk
	pos  int
	end  int
	size int  // the size of the next chunk
	full bool // the last read filled the buffer

	afterLarge bool // the last read was for a large frame
}

// init prepares k to read from r. Only a connection with deliveries gets large frames often enough to keep their chunks.
func (k *frameReader) init(r io.Reader, delivers bool, mode invariants.Poison) {
	k.r, k.size = r, chunkMin
	k.pool.largest, k.pool.poison = chunkMax, mode
	if delivers {
		k.pool.largest = largeChunkMax
	}
}

// next returns the next complete frame, or nil if fill must be called first. run is the remaining bytes of the current
// DELIVER run, or 0 outside one. A frame that claims to extend past its run is damaged. next then returns the bytes
// that it has, for the consumer to examine, instead of waiting for bytes that will never arrive.
func (k *frameReader) next(run uint32) ([]byte, error) {
	if k.cur == nil {
		return nil, nil
	}
	n, err := k.bounds.Size(k.cur.buf[k.pos:k.end])
	if run > 0 && n > int(run) {
		if run < protocol.HeaderSize {
			return nil, &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("frame of %d bytes exceeds the remaining %d bytes of its run", n, run)}
		}
		n = min(int(run), k.end-k.pos)
	}
	if err != nil || n == 0 || n > k.end-k.pos {
		return nil, err
	}
	f := k.cur.buf[k.pos : k.pos+n : k.pos+n]
	k.pos += n
	return f, nil
}

// nextData returns all the complete DATA frames that come next, which may be none. run is the remaining bytes of the
// current delivery. Taking the frames as one slice spares readLoop from dispatching each.
func (k *frameReader) nextData(run uint32) []byte {
	b, end := k.cur.buf[k.pos:k.end], 0
	if uint64(len(b)) > uint64(run) {
		b = b[:run]
	}
	for {
		n, err := protocol.SizeStored(b[end:], protocol.MaxDataFrame)
		if err != nil || n == 0 || n > len(b)-end { // next reports the error
			k.pos += end
			return b[:end]
		}
		end += n
	}
}

// startsWith reports whether the bytes that are not parsed yet begin with prefix.
func (k *frameReader) startsWith(prefix string) bool {
	return k.cur != nil && bytes.HasPrefix(k.cur.buf[k.pos:k.end], []byte(prefix))
}

// skip discards the next n bytes.
//
// Errors: those of fill.
func (k *frameReader) skip(n int) error {
	for {
		step := min(n, k.end-k.pos)
		k.pos += step
		if n -= step; n == 0 {
			return nil
		}
		if err := k.fill(); err != nil {
			return err
		}
	}
}

// fill reads once, after making room.
//
// Errors: io.EOF between frames, io.ErrUnexpectedEOF inside one, those of the stream.
func (k *frameReader) fill() error {
	room := k.nextRoom()
	n, err := k.r.Read(room)
	k.full = n == len(room)
	k.end += n
	if n > 0 {
		return nil
	}
	if err == nil {
		return io.ErrNoProgress
	}
	if errors.Is(err, io.EOF) && k.end > k.pos {
		return io.ErrUnexpectedEOF
	}
	return err
}

// nextRoom returns the buffer space for the next read from the socket. A large frame gets space that ends shortly after
// the frame, because bytes that are read ahead might have to be copied to another chunk.
func (k *frameReader) nextRoom() []byte {
	if size := k.awaitedLargeFrame(); size > 0 {
		k.afterLarge = true
		return k.roomForFrame(size)
	}
	k.makeRoom()
	room := k.cur.buf[k.end:]
	if k.afterLarge { // the next frame is probably large too, so its header should come first
		k.afterLarge = false
		return room[:min(len(room), chunkLow)]
	}
	return room
}

// makeRoom ensures at least chunkLow free bytes after end. It reuses the current chunk if no consumer refers to it, and
// otherwise continues in another one. An incomplete frame is moved along. Chunks double in size while reads fill them.
func (k *frameReader) makeRoom() {
	if k.cur == nil {
		k.cur = k.pool.get(k.size)
		return
	}
	if k.full && k.size < chunkMax {
		k.size *= 2
	}
	have, rest := len(k.cur.buf), k.cur.buf[k.pos:k.end]
	unshared := k.cur.refs.Load() == 1 // no Piece refers to the chunk, so its bytes may be overwritten
	switch {
	case unshared && len(rest) == 0 && have >= k.size && have <= chunkMax: // start again at its beginning
		k.pos, k.end = 0, 0
		return
	case have-k.end >= chunkLow && !(unshared && len(rest) == 0): // there is enough room
		return
	case unshared && len(rest) <= have/2 && have >= k.size: // move the incomplete frame to the front
		k.pos, k.end = 0, copy(k.cur.buf, rest)
		return
	}
	k.moveTo(k.pool.get(max(k.size, 2*len(rest)))) // larger than size only if one frame has filled the buffer
}

// moveTo makes next the current chunk. It copies the bytes that are not parsed yet, so that an incomplete frame stays
// contiguous, and releases the old chunk.
func (k *frameReader) moveTo(next *chunk) {
	old := k.cur
	k.cur, k.pos, k.end = next, 0, copy(next.buf, old.buf[k.pos:k.end])
	old.release()
}

// awaitedLargeFrame returns the size of the incomplete DATA frame at pos, if that frame should be read on its own; see
// largeFrame. Otherwise it returns 0. A size beyond the reusable chunks is trusted only once many bytes of the frame
// have arrived, so that a damaged header cannot cause a huge allocation.
func (k *frameReader) awaitedLargeFrame() int {
	if k.cur == nil {
		return 0
	}
	rest := k.cur.buf[k.pos:k.end]
	size, err := protocol.SizeStored(rest, protocol.MaxDataFrame)
	if err != nil || size < largeFrame || size <= len(rest) {
		return 0
	}
	if size+chunkLow > k.pool.largest && len(rest) < largeChunkMax {
		return 0
	}
	return size
}

// roomForFrame returns the space for the rest of the frame at pos, which has size bytes, and for the headers after it.
func (k *frameReader) roomForFrame(size int) []byte {
	need := size + chunkLow
	if k.pos+need > len(k.cur.buf) {
		k.size = chunkMax
		k.moveTo(k.pool.get((need + chunkMax - 1) / chunkMax * chunkMax))
	}
	return k.cur.buf[k.end : k.pos+need]
}
