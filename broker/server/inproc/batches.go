package inproc

import (
	"github.com/millrace-mq/millrace/broker/server/socket"
	"github.com/millrace-mq/millrace/protocol/kafkabatch"
)

// This file lets a gateway take the Kafka batches of a delivery without reading them, to send them with sendfile.

// Batch is a Kafka batch whose records are still in their segment. Its offsets and its length are verified. The rest is
// covered by the batch's own CRC, which nobody has checked.
type Batch struct {
	Header  [kafkabatch.RecordsAt]byte // as a consumer must get it
	Records socket.FileRange
	End     uint64 // the offset after its last record
}

// Size returns the bytes of the whole batch.
func (b *Batch) Size() int { return len(b.Header) + int(b.Records.Size) }

// Locate returns the batches in the frames of a delivery, or nil if the frames must be read. The segment stays open and
// unchanged until release is called.
type Locate func() (batches []Batch, release func())

// Offer is WriteFrom for the frames of a delivery, which the reader may take with TakeBatches instead of reading them.
// locate runs in that call, under the same rules as fill.
func (p *Pipe) Offer(size int, fill Fill, locate Locate) (n int, err error) {
	return p.lend(loan{fill: fill, locate: locate, size: size})
}

// TakeBatches waits for the next bytes. If they are an Offer whose Locate finds batches, it consumes them and returns that
// result. Otherwise it returns nil, and leaves the bytes or the error to Read.
func (p *Pipe) TakeBatches() (batches []Batch, release func()) {
	s := p.in
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		if s.reader.err() != nil || s.writer.closed || s.taken < len(s.buffer) {
			return nil, nil
		}
		if s.lent.open() && !s.filling {
			break
		}
		s.reader.changed.Wait()
	}
	locate := s.lent.locate
	if locate == nil || s.lent.read > 0 {
		return nil, nil
	}
	s.unlocked(func() { batches, release = locate() })
	if batches != nil {
		s.lent.read = s.lent.size
	}
	s.wakeWriterIfDone()
	return batches, release
}
