package producer

import (
	"time"
)

const (
	// A topic is not paced for fastMemory after an ACK took less than fastAck. Its delays then come from load, which more
	// requests would increase.
	fastAck    = time.Millisecond
	fastMemory = 10 * time.Second

	// A producer with more buffered messages, or more messages a second, needs large batches and does not pace.
	maxPacedRecords = 1024
	maxPacedRate    = 10_000

	// pacePercent is the time between requests, in percent of the average latency. A run takes one to two flush times,
	// so this is the fastest pace at which five runs in flight suffice.
	pacePercent = 27
)

// pacer sends a topic's small batches at even intervals while ACKs are slow. An ACK arrives just after the broker has
// started its next flush, so a batch that waited for the ACK would miss that flush.
//
// Ownership: guarded by Producer.mu. Times are ns of the producer's clock.
type pacer struct {
	latency   int64       // moving average; 0 = no ACK yet
	fastUntil int64       // see fastAck
	slow      bool        // the latest ACK arrived after fastUntil
	next      int64       // when held batches may leave
	held      []*pipeline // the timer is set while there are any
	timer     *time.Timer
}

// observe updates the average latency when a run that left at sent is acknowledged at now, and decides whether ACKs are
// slow enough for pacing. One slow ACK counts as at most twice the average, so that a single stall does not stretch the
// intervals.
func (c *pacer) observe(sent, now int64) {
	took := now - sent
	if took < int64(fastAck) {
		c.fastUntil = now + int64(fastMemory)
	}
	c.slow = now >= c.fastUntil
	if c.latency == 0 || took < c.latency/2 { // the first ACKs are often late, because they open the log
		c.latency = took
	}
	c.latency += (min(took, 2*c.latency) - c.latency) / 16
}

// pace shortens the wait of small batches while ACKs are slow: they leave at the end of the pacer's interval, instead
// of after the next ACK. Unnumbered batches keep waiting, because one could be stored although its predecessor is
// refused. The caller holds mu.
func (l *pipeline) pace() {
	c := &l.topic.pacer
	waitsForAck := l.inFlight.Len() > 0 && !l.empty() && !l.held && !l.released
	if !c.slow || !waitsForAck || !l.num.enabled || l.topic.backlogged() {
		return
	}
	l.held = true
	c.held = append(c.held, l)
	if len(c.held) > 1 { // the timer is already set
		return
	}
	wait := time.Duration(c.next - l.p.now())
	if c.timer == nil {
		c.timer = time.AfterFunc(wait, l.topic.releaseHeld)
	} else {
		c.timer.Reset(wait)
	}
}

// backlogged reports whether the producer is too busy for pacing, which sends many small requests where a busy producer
// needs large batches. It compares the buffered messages with what maxPacedRate would put in flight at the current
// latency. The caller holds Producer.mu.
func (t *topic) backlogged() bool {
	records, _ := t.p.budget.Held()
	return int64(records) > min(maxPacedRecords, t.pacer.latency*maxPacedRate/int64(time.Second))
}

// releaseHeld runs when the pacer's interval ends, and lets each waiting pipeline send a run. After Close it finds only
// empty pipelines.
func (t *topic) releaseHeld() {
	t.p.mu.Lock()
	defer t.p.unlock(byWriter)
	c := &t.pacer
	c.next = t.p.now() + c.latency*pacePercent/100
	for _, l := range c.held {
		l.held, l.released = false, !l.empty() && !t.backlogged()
		if l.released {
			l.advance()
		}
	}
	clear(c.held)
	c.held = c.held[:0]
}
