package client

import (
	"sync"

	"github.com/millrace-mq/millrace/client/internal/wire"
)

// callbackQueue lists the pipelines that have callbacks to run. Each producer runs them on its own goroutine, so that
// a slow callback delays neither other producers nor the connection's reader.
type callbackQueue struct {
	wake chan struct{} // capacity 1
	end  chan struct{}

	mu      sync.Mutex
	pending []*pipeline // guarded by mu: pipelines with batches in done

	// swapped with pending; owned by runCallbacks
	spare []*pipeline
}

func (q *callbackQueue) start() {
	q.wake, q.end = make(chan struct{}, 1), make(chan struct{})
}

func (q *callbackQueue) stop() { close(q.end) }

// push queues a pipeline. The caller has set callbacksQueued, which keeps it from being queued twice.
func (q *callbackQueue) push(l *pipeline) {
	q.mu.Lock()
	q.pending = append(q.pending, l)
	q.mu.Unlock()
	wire.Signal(q.wake)
}

// runCallbacks calls completion callbacks until the queue is stopped and none is pending.
func (p *Producer) runCallbacks() {
	defer p.wg.Done()
	q := &p.callbacks
	for {
		q.mu.Lock()
		pipelines := q.pending
		q.pending, q.spare = q.spare[:0], pipelines
		q.mu.Unlock()
		for _, l := range pipelines {
			p.drainCallbacks(l)
		}
		clear(pipelines)
		if len(pipelines) > 0 {
			continue
		}
		select {
		case <-q.wake:
		case <-q.end:
			q.mu.Lock()
			left := len(q.pending)
			q.mu.Unlock()
			if left == 0 {
				return
			}
		}
	}
}

// drainCallbacks runs the callbacks of the batches in l.done, and recycles the batches, until done is empty.
func (p *Producer) drainCallbacks(l *pipeline) {
	for {
		l.mu.Lock()
		l.done, l.doneSpare = l.doneSpare[:0], l.done
		if len(l.doneSpare) == 0 {
			l.callbacksQueued = false
			l.mu.Unlock()
			return
		}
		l.mu.Unlock()
		for _, b := range l.doneSpare {
			p.runBatchCallbacks(l, b)
		}
		l.mu.Lock()
		for i, b := range l.doneSpare {
			l.freed.add(b.records, b.bytes, b.flushEpoch)
			l.recycle(b)
			l.doneSpare[i] = nil
		}
		l.unlockAndAct()
	}
}

// runBatchCallbacks calls the callbacks of b, and counts the failures that Flush or Close must report.
func (p *Producer) runBatchCallbacks(l *pipeline, b *batch) {
	if b.batchFn != nil {
		b.batchFn(b.ack(l, 0), b.err)
	}
	for i := range b.entries {
		if fn := b.entries[i].fn; fn != nil {
			fn(b.ack(l, i), b.err)
		}
	}
	if b.err == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if b.aborted {
		wire.AddUndelivered(&p.failedAtClose, b.records, b.err)
	} else {
		wire.AddUndelivered(&p.unreported, b.unreported, b.err)
	}
}

// runTimers is the producer's timer goroutine. It handles linger, backoff and delivery timeouts, and polls topics.
func (p *Producer) runTimers() {
	defer p.wg.Done()
	p.alarm.Run(p.now, func(now int64) {
		topics := p.allTopics()
		p.alarm.At(p.refresh(now, topics))
		for _, q := range topics {
			p.alarm.At(q.tick(now))
			for _, l := range q.allPipelines() {
				p.alarm.At(l.tick(now))
			}
		}
	})
}
