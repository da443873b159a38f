package producer

import (
	"github.com/millrace-mq/millrace/client/internal/wire"
)

const (
	spareBusy    = 16 << 20  // bytes that a batchPool keeps
	spareIdle    = 512 << 10 // bytes that it keeps while the producer is idle
	idleAfter    = 1e9       // ns after which unused memory is released
	bulkBatch    = 16 << 10  // capacity in bytes above which a batch is not given to pipelines with tiny messages
	batchCost    = 512       // bytes of a batch in addition to its frame
	maxSpareRuns = 4096
)

// batchPool keeps a producer's unused batches, so that its memory scales with load and not with partitions.
// Producer.mu guards it.
type batchPool struct {
	batches wire.Stack[*batch]
	bytes   int
}

// get returns a spare batch or a new one.
func (s *batchPool) get() *batch {
	b := s.batches.Pop()
	if b == nil {
		return new(batch)
	}
	s.bytes -= b.frame.Cap() + batchCost
	return b
}

// trim drops the batches beyond spareIdle.
func (s *batchPool) trim() {
	for s.bytes > spareIdle {
		s.get()
	}
}

// pool returns the free list for the pipeline's batches. Large buffers have a list of their own, so that they are not
// spent on partitions with tiny messages. The caller holds mu.
func (l *pipeline) pool() *batchPool {
	if l.bulk {
		return &l.p.bulkBatches
	}
	return &l.p.smallBatches
}

// recycle keeps a finished batch for reuse, unless the free list is full. A large buffer marks the pipeline as bulk, so
// that the buffer goes to the list for large ones. The caller holds mu.
func (l *pipeline) recycle(b *batch) {
	l.bulk = l.bulk || b.frame.Cap() > bulkBatch
	if s, cost := l.pool(), b.frame.Cap()+batchCost; s.bytes+cost <= spareBusy {
		b.reset()
		s.batches.Push(b)
		s.bytes += cost
	}
}

// recycleRun keeps an unused run for reuse. The caller holds mu.
func (p *Producer) recycleRun(r *produceRun) {
	r.reset()
	if p.spareRuns.Len() < maxSpareRuns {
		p.spareRuns.Push(r)
	}
}

// trimSpares releases the spare batches that the producer no longer needs: the large ones when none was used for
// idleAfter, and the small ones when no message is pending. It returns when to call it again, or 0.
func (p *Producer) trimSpares(now int64) (next int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now-p.lastBulk >= idleAfter {
		p.bulkBatches.trim()
	}
	if p.pending == [2]int{} {
		p.smallBatches.trim()
	}
	if p.bulkBatches.bytes > spareIdle {
		return now + idleAfter
	}
	return 0
}
