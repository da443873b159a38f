package producer

import (
	"context"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// Flush is Drain that also returns the failures which nobody has been told of; see client.Producer.Flush.
func (p *Producer) Flush(ctx context.Context) error {
	if err := p.Drain(ctx); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	unreported := p.unreported
	p.unreported = UndeliveredError{}
	return p.withLoss(unreported.orNil())
}

// Drain waits until all messages that were accepted before the call are resolved. Messages that are accepted meanwhile
// must not prolong the wait, so Drain switches to the other flush epoch and waits only for the previous one.
func (p *Producer) Drain(ctx context.Context) error {
	select {
	case p.flushing <- struct{}{}:
		defer func() { <-p.flushing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	defer concurrent.Wake(p.idle) // abort may be waiting for the same signal
	p.mu.Lock()
	defer p.mu.Unlock()
	records, _ := p.budget.Held()
	p.flushActive, p.bursty = true, records > 1
	defer func() { p.flushActive = false }()
	if err := p.drainEpoch(ctx, p.flushEpoch^1); err != nil { // it has messages left if an earlier Flush was cancelled
		return err
	}
	p.flushEpoch ^= 1
	return p.drainEpoch(ctx, p.flushEpoch^1)
}

// drainEpoch sends what is queued, and waits until all messages of a flush epoch have their outcome. The two epochs
// separate the messages before a Flush from those after it; see Drain. The caller holds mu, which is released during
// the wait.
func (p *Producer) drainEpoch(ctx context.Context, epoch uint32) (err error) {
	if p.pending[epoch] == 0 {
		return nil
	}
	by := p.flushQueued()
	for p.pending[epoch] != 0 && err == nil {
		p.unlock(by)
		select {
		case <-p.idle:
		case <-ctx.Done():
			err = ctx.Err()
		}
		p.mu.Lock()
	}
	return err
}

// flushQueued puts all queued batches into the next request of their connections, without waiting for Linger or an ACK.
// It returns which goroutine should write: the caller, which is faster, if the data fits into the socket's buffer, and
// otherwise the connection's writer. The caller holds mu.
func (p *Producer) flushQueued() writer {
	for _, s := range p.senders {
		if s.queued { // the connection's writer was woken, but the caller may be faster
			p.due.writes = append(p.due.writes, s)
		}
	}
	size := 0
	for _, l := range p.unflushed {
		size += l.queued + runOverhead
		l.unflushed, l.flushed = false, !l.empty()
		if l.flushed && !l.inReadyList {
			l.advance()
		}
	}
	clear(p.unflushed)
	p.unflushed = p.unflushed[:0]
	if size > wire.InlineSize { // the caller would write only a part
		return byWriter
	}
	return byCaller
}

// addPending counts a batch or waiting message that Flush must wait for. The caller holds mu.
func (p *Producer) addPending(epoch uint32) { p.pending[epoch]++ }

// doneWaiting tells Flush that a message no longer waits for its topic's number of partitions. The message has either
// joined a batch, which is counted itself, or been withdrawn.
func (p *Producer) doneWaiting(epoch uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.free(0, 0, epoch)
}
