package client

import (
	"sync"

	"github.com/millrace-mq/millrace/protocol"
)

// compressedBuffers hold the compressed frames of runs in flight. They are shared, so an idle partition has none.
var compressedBuffers = sync.Pool{New: func() any { return new([]byte) }}

// compress returns the compressed form of a sealed frame, or the frame itself if it does not shrink. The batch keeps
// its uncompressed frame, because it may be renumbered and sent again.
//
// Ownership: the result is valid until the run is reset.
func (r *produceRun) compress(f protocol.Frame) protocol.Frame {
	if r.compressed == nil {
		r.compressed = compressedBuffers.Get().(*[]byte)
	}
	start := len(*r.compressed)
	var ok bool
	if *r.compressed, ok = protocol.AppendAsOpened(*r.compressed, f, r.codecs); !ok {
		return f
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
