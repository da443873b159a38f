package server

import (
	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/server/buffer"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// spares holds the server's free lists of short-lived objects, so that a busy connection does not allocate and an idle
// one holds no memory.
//
// Bounds: spareChunks ack chunks; spareBatches each of run batches (up to maxBatch runs), settle batches and grant
// lists; spareSmall batches of up to smallBatch runs; spareFrames buffers of up to maxFrameBuffer bytes.
type spares struct {
	chunks  buffer.Spares[*ackChunk]
	batches buffer.Spares[*runBatch]
	small   buffer.Spares[*runBatch]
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
	maxBatch       = 4096     // runs per append
	maxAppending   = 256      // handles with runs that are not appended yet
	maxSettling    = 64       // queue subscriptions with SETTLEs that are not applied yet
	smallBatch     = 2        // runs; a flush over many partitions needs one such batch per partition
	spareSmall     = 2048
	maxGrants      = 1024 // largest capacity of a grant list that is kept
)

// runBatch holds the runs of the current read for one handle.
type runBatch struct {
	entries  []storage.Entry  // verified runs
	outcomes []broker.Receipt // one per entry, filled by the append
	runs     []producedRun    // all runs in arrival order, including refused ones
	sync     bool             // at least one run must become durable
	appended bool             // the partition's end may have moved
}

func (s *spares) chunk() *ackChunk {
	if c, ok := s.chunks.Take(); ok {
		return c
	}
	return new(ackChunk)
}

func (s *spares) keepChunk(c *ackChunk) { s.chunks.Keep(c, spareChunks) }

func (s *spares) batch() *runBatch {
	if b, ok := s.batches.Take(); ok {
		return b
	}
	if b, ok := s.small.Take(); ok {
		return b
	}
	return new(runBatch)
}

func (s *spares) keepBatch(b *runBatch) {
	clear(b.entries)
	clear(b.outcomes)
	clear(b.runs)
	b.entries, b.outcomes, b.runs, b.sync = b.entries[:0], b.outcomes[:0], b.runs[:0], false
	b.appended = false
	if cap(b.runs) <= smallBatch {
		s.small.Keep(b, spareSmall)
	} else {
		s.batches.Keep(b, spareBatches)
	}
}

func (s *spares) settleBatch() *settleBatch {
	if b, ok := s.settles.Take(); ok {
		return b
	}
	return new(settleBatch)
}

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

func (s *spares) keepFrameBuffer(b []byte) {
	if cap(b) > 0 && cap(b) <= maxFrameBuffer {
		s.buffers.Keep(b[:0], spareFrames)
	}
}
