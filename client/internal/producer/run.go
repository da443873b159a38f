package producer

import (
	"sync"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// produceRun is the consecutive batches that are sent under one PRODUCE header. Either all are scheduled or none is.
type produceRun struct {
	wire.Run
	batches   []*batch // one for each frame of Run
	batchSlot wire.Slot[*batch]
	sentAt    int64 // by the producer's clock
	bytes     int   // that its batches have reserved in the producer's budget
	large     bool  // it is above the usual size; see runSizer
	alone     bool  // no other run was in flight when it was sent

	codecs     uint32  // the bits of wire.TopicRules.Compress that apply
	maxMessage int     // the topic's limit in bytes; 0 = unknown, or left to the broker
	compressed *[]byte // the buffer for its compressed frames, or nil
}

// seal encodes the run's batches as frames for the wire, compressed if the topic asks for that. A batch with a message
// above the topic's size limit stays uncompressed, so that the broker refuses it.
func (r *produceRun) seal() {
	r.Size = 0
	for _, b := range r.batches {
		b.encode()
		// The broker accepts a larger message in a small LZ4 frame, as Kafka does. It refuses an uncompressed one.
		if r.codecs != 0 && !b.hasOversized(r.maxMessage) {
			r.Add(r.compress(b))
		} else {
			r.Add(b.checksummed())
		}
	}
}

// scheduled reports whether the run's messages are delayed.
func (r *produceRun) scheduled() bool { return r.batches[0].attr.deliverAt != 0 }

// reset makes the run ready to be filled again.
func (r *produceRun) reset() {
	clear(r.batches)
	r.batches, r.bytes = r.batches[:0], 0
	r.releaseCompressed()
	r.Reset()
}

// compressedBuffers hold the compressed frames of runs in flight. They are shared, so an idle partition has none.
var compressedBuffers = sync.Pool{New: func() any { return new([]byte) }}

// compress returns the compressed form of an encoded batch, or its own frame if that does not shrink. The batch keeps
// its uncompressed frame, because it may be renumbered and sent again.
//
// Ownership: the result is valid until the run is reset.
func (r *produceRun) compress(b *batch) protocol.Frame {
	if r.compressed == nil {
		r.compressed = compressedBuffers.Get().(*[]byte)
	}
	start := len(*r.compressed)
	var ok bool
	if *r.compressed, ok = protocol.AppendAsOpened(*r.compressed, b.sealed, r.codecs); !ok {
		return b.checksummed()
	}
	return (*r.compressed)[start:]
}

// releaseCompressed returns the buffer of the run's compressed frames to the shared pool, if the run has one.
func (r *produceRun) releaseCompressed() {
	if r.compressed != nil {
		*r.compressed = (*r.compressed)[:0]
		compressedBuffers.Put(r.compressed)
		r.compressed = nil
	}
}
