package producer

import (
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// callbackQueue lists the batches that have callbacks to run. Each producer runs them on its own goroutine, so that
// a slow callback delays neither other producers nor the connection's reader.
type callbackQueue struct {
	wake chan struct{} // capacity 1

	// guarded by Producer.mu
	pending []completion
	stopped bool
}

// completion is a resolved batch of a pipeline.
type completion struct {
	l *pipeline
	b *batch
}

// queueCallbacks passes a resolved batch to the callback goroutine. The caller holds mu.
func (l *pipeline) queueCallbacks(b *batch) {
	q := &l.p.callbacks
	if q.pending = append(q.pending, completion{l, b}); len(q.pending) == 1 {
		concurrent.Wake(q.wake)
	}
}

// stopCallbacks ends runCallbacks after the pending ones.
func (p *Producer) stopCallbacks() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.callbacks.stopped = true
	concurrent.Wake(p.callbacks.wake)
}

// runCallbacks is the producer's callback goroutine. It takes the finished batches, calls the application's callbacks
// without holding mu, and frees the batches. After stopCallbacks it runs what is still pending and returns.
func (p *Producer) runCallbacks() {
	defer p.wg.Done()
	q := &p.callbacks
	var list []completion
	for stopped := false; !stopped || len(list) > 0; {
		if !stopped {
			<-q.wake
		}
		p.mu.Lock()
		list, q.pending, stopped = q.pending, list[:0], q.stopped
		p.mu.Unlock()
		for rest := list; len(rest) > 0; {
			rest = p.completeEpoch(rest)
		}
		clear(list)
	}
}

// completeEpoch runs the callbacks of the first batches in list, frees those batches and returns the rest. Each batch
// belongs to a flush epoch, which tells whether it came before or after a Flush. completeEpoch stops where the epoch
// changes, so that the Flush returns without waiting for the callbacks of later messages.
func (p *Producer) completeEpoch(list []completion) []completion {
	n, epoch := 0, list[0].b.flushEpoch
	for ; n < len(list) && list[n].b.flushEpoch == epoch; n++ {
		c := list[n]
		p.runBatchCallbacks(c.l, c.b)
		if p.resizesBuffer(c.b) {
			p.mu.Lock()
			p.noteReleased(c.b)
			p.mu.Unlock()
		}
		p.release(c.b.records, c.b.bytes) // the next callback may wait for room
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range list[:n] {
		p.free(0, 0, epoch)
		c.l.recycle(c.b)
	}
	return list[n:]
}

// runBatchCallbacks calls the callbacks of a finished batch, each with the offset of its own record. Failures without a
// callback are counted for the next Flush or Close. If Close aborted the batch, all of its records count.
func (p *Producer) runBatchCallbacks(l *pipeline, b *batch) {
	ack := b.ack(l, 0)
	if b.batchFn != nil {
		b.batchFn.Complete(ack, b.err)
	}
	step := b.ack(l, 1).Offset - ack.Offset // 0 if the records have no offsets
	for i := range b.entries {
		if fn := b.entries[i].fn; fn != nil {
			fn.Complete(ack, b.err)
		}
		ack.Offset += step
	}
	if b.err == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if b.aborted {
		p.countUndelivered(&p.failedAtClose, b.records, b.err)
	} else {
		p.countUndelivered(&p.unreported, b.unreported, b.err)
	}
}

// runTimers is the producer's timer goroutine. It handles linger, backoff and delivery timeouts, and polls topics.
func (p *Producer) runTimers() {
	defer p.wg.Done()
	p.alarm.Run(p.now, func(now int64) {
		topics := p.allTopics()
		p.alarm.At(p.refresh(now, topics))
		p.alarm.At(p.trimSpares(now))
		p.mu.Lock()
		p.resizeBuffer(now, 0, 0) // the buffer of an idle producer shrinks
		p.mu.Unlock()
		for _, t := range topics {
			p.alarm.At(t.tick(now))
			for _, l := range t.allPipelines() {
				p.alarm.At(l.tick(now))
			}
		}
	})
}
