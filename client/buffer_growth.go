package client

import "time"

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
func (g *bufferGrowth) add(cfg *producerConfig, now int64, bytes int) int {
	if now >= g.until {
		interval := min(time.Second, cfg.timeout/intervalsPerTimeout)
		*g = bufferGrowth{previous: g.current, until: now + int64(interval)}
	}
	g.current += int64(bytes)
	recent := min(max(g.previous, g.current), int64(cfg.maxBytesLZ4))
	return max(cfg.maxBytes, int(recent))
}

// resizesBuffer reports whether a finished batch can change the size of the producer's buffer: the batch counts toward
// growth, or the buffer has grown and may have to shrink. Only then is noteReleased needed, so other batches avoid its
// cost. It does not need mu.
func (p *Producer) resizesBuffer(b *batch) bool {
	return b.growsBuffer || p.budget.MaxBytes.Load() > int64(p.cfg.maxBytes)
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
	if limit > p.cfg.maxBytes {
		p.alarm.At(p.growth.until)
	}
}
