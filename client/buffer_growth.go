package client

import "time"

// intervalsPerTimeout shortens the interval of bufferGrowth for a DeliveryTimeout below the default.
const intervalsPerTimeout = 30

// bufferGrowth sizes the buffer of a producer that sends LZ4. The buffer counts uncompressed bytes, so the default keeps
// too little in flight. But time in the buffer counts toward DeliveryTimeout, so the buffer grows only to what the
// broker has recently acknowledged within one short interval.
//
// Ownership: guarded by Producer.mu. Times are ns of the producer's clock.
type bufferGrowth struct {
	previous, current int64 // acknowledged bytes of the last two intervals
	until             int64 // the end of the current one
}

// add counts acknowledged bytes, and returns the buffer's limit in bytes.
func (g *bufferGrowth) add(cfg *producerConfig, now int64, bytes int) int {
	if now >= g.until {
		interval := min(time.Second, cfg.timeout/intervalsPerTimeout)
		*g = bufferGrowth{previous: g.current, until: now + int64(interval)}
	}
	g.current += int64(bytes)
	recent := min(max(g.previous, g.current), int64(cfg.maxBytesLZ4))
	return max(cfg.maxBytes, int(recent))
}

// resizeBuffer counts the uncompressed bytes of an acknowledged LZ4 batch. The timer calls it with none, so that the
// buffer of an idle producer shrinks. The caller holds mu.
func (p *Producer) resizeBuffer(now int64, bytes int) {
	limit := p.growth.add(&p.cfg, now, bytes)
	p.budget.MaxBytes.Store(int64(limit))
	if limit > p.cfg.maxBytes {
		p.alarm.At(p.growth.until)
	}
}
