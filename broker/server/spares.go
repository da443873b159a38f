package server

import (
	"github.com/millrace-mq/millrace/broker/server/buffer"
	"github.com/millrace-mq/millrace/protocol"
)

// spares holds the server's free lists of short-lived objects, so that a busy connection does not allocate and an idle
// one holds no memory.
//
// Bounds: spareChunks ack chunks; spareBatches each of settle batches and grant lists; spareFrames buffers of up to
// maxFrameBuffer bytes; those of runSpares.
type spares struct {
	chunks  buffer.Spares[*ackChunk]
	runs    runSpares[[]producedRun]
	passes  runSpares[*pass]
	settles buffer.Spares[*settleBatch]
	grants  buffer.Spares[[]protocol.Grant]
	buffers buffer.Spares[[]byte]
}

const (
	spareChunks    = 1024
	spareBatches   = 64
	spareFrames    = 256
	minFrameBuffer = 4 << 10  // bytes
	maxFrameBuffer = 64 << 10 // bytes
	maxRuns        = 4096     // runs of one connection that are not appended yet
	maxKeptRuns    = 2 * maxRuns
	maxSettling    = 64 // queue subscriptions with SETTLEs that are not applied yet
	fewRuns        = 16
	spareSmall     = 2048
	maxGrants      = 1024 // largest capacity of a grant list that is kept
)

// runSpares is a free list of objects that grow with the number of runs. It separates them by size, so that it can keep
// many small objects but only a few large ones.
//
// Bounds: spareSmall objects with room for up to fewRuns, and spareBatches with room for up to maxKeptRuns.
type runSpares[T any] struct{ small, large buffer.Spares[T] }

// take returns a spare object, or false if there is none. It prefers a large one, which is less likely to have to grow.
func (s *runSpares[T]) take() (T, bool) {
	if v, ok := s.large.Take(); ok {
		return v, true
	}
	return s.small.Take()
}

// keep stores v, which has capacity for room runs, in the list for its size. An object that is too large for both lists
// is left to the garbage collector.
func (s *runSpares[T]) keep(v T, room int) {
	if room <= fewRuns {
		s.small.Keep(v, spareSmall)
	} else if room <= maxKeptRuns {
		s.large.Keep(v, spareBatches)
	}
}

// chunk returns an empty block for acks that wait for durability, reusing a spare one if there is any.
func (s *spares) chunk() *ackChunk {
	if c, ok := s.chunks.Take(); ok {
		return c
	}
	return new(ackChunk)
}

func (s *spares) keepChunk(c *ackChunk) { s.chunks.Keep(c, spareChunks) }

// pass returns an empty pass, reusing a spare one if there is any.
func (s *spares) pass() *pass {
	if p, ok := s.passes.take(); ok {
		return p
	}
	return new(pass)
}

func (s *spares) keepPass(p *pass) {
	p.reset()
	s.passes.keep(p, p.capacity)
}

// settleBatch returns an empty batch of SETTLEs, reusing a spare one if there is any.
func (s *spares) settleBatch() *settleBatch {
	if b, ok := s.settles.Take(); ok {
		return b
	}
	return new(settleBatch)
}

// keepSettles empties a batch of SETTLEs and keeps it for reuse. Its items are cleared, so that it does not keep their
// strings in memory.
func (s *spares) keepSettles(b *settleBatch) {
	clear(b.items)
	clear(b.reply.Refused)
	b.items, b.requests, b.reply.Refused = b.items[:0], b.requests[:0], b.reply.Refused[:0]
	s.settles.Keep(b, spareBatches)
}

// grantList returns an empty list of grants.
func (s *spares) grantList() []protocol.Grant {
	list, _ := s.grants.Take()
	return list
}

// keepGrants keeps a list of leases for reuse, unless it has no capacity or is too large to be worth its memory.
func (s *spares) keepGrants(g []protocol.Grant) {
	if cap(g) > 0 && cap(g) <= maxGrants {
		s.grants.Keep(g[:0], spareBatches)
	}
}

// frameBuffer returns an empty buffer for control frames.
func (s *spares) frameBuffer() []byte {
	if b, ok := s.buffers.Take(); ok {
		return b
	}
	return make([]byte, 0, minFrameBuffer)
}

// keepFrameBuffer keeps a buffer of control frames for reuse, unless it has no capacity or has grown beyond
// maxFrameBuffer.
func (s *spares) keepFrameBuffer(b []byte) {
	if cap(b) > 0 && cap(b) <= maxFrameBuffer {
		s.buffers.Keep(b[:0], spareFrames)
	}
}
