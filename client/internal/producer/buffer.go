package producer

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// reserve takes space in the producer's buffer for n records with a total of bytes. If the buffer is full, it fails at
// once with FailWhenFull. Otherwise it waits until ctx ends, and at most for limit unless that is 0.
func (p *Producer) reserve(ctx context.Context, limit time.Duration, n, bytes int) error {
	if n > p.cfg.MaxRecords {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "records of a batch", Actual: uint64(n), Limit: uint64(p.cfg.MaxRecords), Setting: "MaxBuffered"}
	}
	if p.budget.Take(n, bytes) {
		return nil
	}
	if p.IsClosing() {
		return wire.ErrClosed
	}
	if p.cfg.FailWhenFull {
		// A Send gets its outcome under mu, just before its buffer space is released. Try once more under mu, so that
		// its next message is not refused for that space.
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.budget.Take(n, bytes) {
			return nil
		}
		return ErrBufferFull
	}
	if limit == 0 {
		return p.awaitRoom(ctx, n, bytes)
	}
	// The timeout starts again whenever the producer makes progress, or with WaitOnBacklog the consumers do.
	for left := limit; left > 0; left = p.timeoutLeft(p.progressedAt.Load()) {
		wait, cancel := context.WithTimeoutCause(ctx, left, ErrBufferFull)
		err := p.awaitRoom(wait, n, bytes)
		cancel()
		if !errors.Is(err, ErrBufferFull) {
			return err
		}
	}
	return ErrBufferFull
}

// awaitRoom blocks until it has taken buffer space for n records, the producer closes or ctx ends.
func (p *Producer) awaitRoom(ctx context.Context, n, bytes int) error {
	p.roomWaiters.Add(1)
	defer p.roomWaiters.Add(-1)
	for {
		p.mu.Lock()
		// Read the channel before trying the budget, so that a release between the two is not missed.
		room := p.room
		p.mu.Unlock()
		if p.budget.Take(n, bytes) {
			return nil
		}
		select {
		case <-room:
		case <-p.closing:
			return wire.ErrClosed
		case <-ctx.Done():
			if errors.Is(context.Cause(ctx), ErrBufferFull) {
				return ErrBufferFull
			}
			return ctx.Err()
		}
	}
}

// release returns the buffer space that reserve took, and wakes the goroutines that wait for room.
func (p *Producer) release(n, bytes int) {
	p.budget.Give(n, bytes)
	if p.roomWaiters.Load() == 0 {
		return
	}
	p.mu.Lock()
	p.announceRoom()
	p.mu.Unlock()
}

// announceRoom wakes the goroutines that wait for room. The caller holds mu.
func (p *Producer) announceRoom() {
	if p.roomWaiters.Load() > 0 {
		close(p.room)
		p.room = make(chan struct{})
	}
}

// Buffered returns the number and total size of the messages whose outcome is pending.
func (p *Producer) Buffered() (records, bytes int) {
	p.mu.Lock() // Send gets its outcome under mu, before unlock releases its buffer space
	defer p.mu.Unlock()
	return p.budget.Held()
}

// intervalsPerTimeout shortens the interval of bufferGrowth for a DeliveryTimeout below the default.
const intervalsPerTimeout = 30

// bufferGrowth sizes the buffer of a producer that sends LZ4. The buffer counts uncompressed bytes, so the default keeps
// too little in flight. But time in the buffer delays every message, so the buffer grows only to the bytes that
// were recently delivered within one short interval. A topic with max_backlog does not count, because it is fast only
// until it is full.
//
// Ownership: guarded by Producer.mu. Times are ns of the producer's clock.
type bufferGrowth struct {
	previous, current int64 // bytes delivered in the last two intervals
	until             int64 // the end of the current one
}

// add counts delivered bytes, and returns the size in bytes that the buffer should have.
func (g *bufferGrowth) add(cfg *Config, now int64, bytes int) int {
	if now >= g.until {
		interval := min(time.Second, cfg.Timeout/intervalsPerTimeout)
		*g = bufferGrowth{previous: g.current, until: now + int64(interval)}
	}
	g.current += int64(bytes)
	recent := min(max(g.previous, g.current), int64(cfg.MaxBytesLZ4))
	return max(cfg.MaxBytes, int(recent))
}

// resizesBuffer reports whether a finished batch can change the size of the producer's buffer: the batch counts toward
// growth, or the buffer has grown and may have to shrink. Only then is noteReleased needed, so other batches avoid its
// cost. It does not need mu.
func (p *Producer) resizesBuffer(b *batch) bool {
	return b.growsBuffer || p.budget.MaxBytes.Load() > int64(p.cfg.MaxBytes)
}

// noteReleased updates the size of the producer's buffer when a finished batch is about to leave it. That happens after
// the batch's callbacks have run, so slow callbacks keep the buffer from growing. The caller holds mu.
func (p *Producer) noteReleased(b *batch) {
	delivered := 0
	if b.growsBuffer {
		delivered = b.bytes
	}
	p.resizeBuffer(p.now(), b.bytes, delivered)
}

// resizeBuffer sets the buffer's limit to the size that bufferGrowth computes, but lowers it gradually while the buffer
// holds more than that. released is the bytes that are leaving the buffer, and delivered is the part of them that
// counts for growth. The caller holds mu.
func (p *Producer) resizeBuffer(now int64, released, delivered int) {
	limit := p.growth.add(&p.cfg, now, delivered)
	if _, held := p.budget.Held(); held >= limit {
		previous := int(p.budget.MaxBytes.Load())
		if released == 0 { // the timer withdraws unused room, or the buffer would keep filling after delivery has slowed
			previous = min(previous, held)
		}
		// Callers get half of the released space. Otherwise none would get any until the whole excess has drained.
		limit = max(limit, previous-released/2)
	}
	p.budget.MaxBytes.Store(int64(limit))
	if limit > p.cfg.MaxBytes {
		p.alarm.At(p.growth.until)
	}
}
