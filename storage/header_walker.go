package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/vfs"
)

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
	damage     []manifest.Damage // known damage, which is skipped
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

// next moves to the next frame below limit, and skips known damage. It returns false at the limit and after an error,
// which is then in h.err. A header with an impossible size or an unexpected offset gives a badFrameError.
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

// fill reads the header at the position into the buffer. It normally reads a whole block, which has the following
// headers too, but only headBytes if the frame is probably large. before is the position of the previous frame.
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

// flags returns the block flags of the current frame.
func (h *headerWalker) flags() (uint32, error) {
	prelude, err := h.prelude()
	if err != nil {
		return 0, err
	}
	return index.Flags(h.head, prelude), nil
}

// prelude returns the fixed part of the current frame's prelude. A key can be 64 KiB, so it may lie outside the buffer
// and need its own read.
func (h *headerWalker) prelude() ([]byte, error) {
	at := h.pos + protocol.HeaderSize + int64(h.head.KeySize())
	if at+protocol.PreludeSize <= h.at+int64(h.have) {
		return h.buf.bytes[at-h.at:][:protocol.PreludeSize], nil
	}
	if _, err := h.file.ReadAt(h.buf.prelude[:], at); err != nil {
		return nil, fmt.Errorf("storage: prelude of the frame at %d: %w", h.pos, err)
	}
	return h.buf.prelude[:], nil
}

// index reads the index of the current frame out of its tail.
func (h *headerWalker) index() (uint64, error) {
	if at := h.end() - protocol.TailSize; at >= h.at && at+8 <= h.at+int64(h.have) {
		return binary.BigEndian.Uint64(h.buf.bytes[at-h.at:]), nil
	}
	return indexAt(h.file, h.pos, h.end())
}

// release returns the walker's buffer to the pool. After an error it also empties the cached copy of its block, so that
// a retry reads the disk again.
func (h *headerWalker) release() {
	if h.err != nil && h.block.files != nil { // the next read may return other bytes
		h.block.log().store.blocks.put(h.block, nil)
	}
	if h.buf != nil {
		walkBuffers.Put(h.buf)
		h.buf = nil
	}
}
