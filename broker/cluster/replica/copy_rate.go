package replica

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// An adaptive copy rate follows the delay of the copied pieces. They pass through the same disks and connections as the
// messages of clients, so a delay that stays above its lowest value means that the two together exceed what one of
// those can carry.
const (
	congestionInterval = 100 * time.Millisecond // over which the least delay is taken, so that single slow flushes do not count
	maxQueueDelay      = 5 * time.Millisecond   // by which that may exceed the least delay of the whole copy

	rateIncrease  = 1.1
	rateDecrease  = 0.7
	increasePause = 3 * congestionInterval // after a decrease, while the queue drains

	// copyPause is the time without a piece after which a copy has ended, and what was measured is forgotten.
	copyPause = 10 * time.Second
)

// congestion is what the delays of one interval say about the path from one node.
type congestion uint8

// The values travel in nodeop.Reserve.
const (
	congestionUnknown congestion = iota
	congestionNone
	congestionFound
)

// delayMeter detects congestion on the path from one node. It compares the shortest delay of a piece in each interval
// with the shortest of the whole copy: the difference is time spent in queues. The zero value is ready.
type delayMeter struct {
	base  time.Duration // the least of the copy
	least time.Duration // of the interval
	began time.Time     // the interval
	last  time.Time     // of the last piece
}

// add records how long one copied piece took. At the end of each congestionInterval it returns a verdict, and otherwise
// congestionUnknown. The path is congested if even the fastest piece of the interval was clearly slower than the
// fastest of the whole copy. After a pause of copyPause, the measurement starts afresh.
func (m *delayMeter) add(now time.Time, delay time.Duration) congestion {
	if now.Sub(m.last) > copyPause {
		*m = delayMeter{base: delay, least: delay, began: now}
	}
	m.base, m.least, m.last = min(m.base, delay), min(m.least, delay), now
	if now.Sub(m.began) < congestionInterval {
		return congestionUnknown
	}
	queued := m.least - m.base
	m.least, m.began = math.MaxInt64, now
	if queued > maxQueueDelay {
		return congestionFound
	}
	return congestionNone
}

// pacer limits copying or scrubbing to a number of bytes per second, by making its callers wait.
//
// Ownership: safe for concurrent use.
type pacer struct {
	least    int64 // bytes per second; 0 = no limit
	adaptive bool  // the rate rises above least while adapt is told of no congestion

	mu         sync.Mutex
	free       time.Time // when the bytes so far are paid for
	raised     float64   // the adaptive rate
	limited    bool      // a caller has waited since the last change of raised
	judgedAt   time.Time // of the last call of adapt
	increaseAt time.Time // raised stays until then
	decreaseAt time.Time // likewise
}

// rate returns the bytes per second that are allowed now: the configured rate, or more if adapt has raised it. A raised
// rate is dropped after copyPause without a report, because nothing shows any more that it is safe. The caller holds
// mu.
func (p *pacer) rate(now time.Time) float64 {
	if now.Sub(p.judgedAt) > copyPause { // the copy has ended, or its senders are too old to report
		p.raised = 0
	}
	return max(p.raised, float64(p.least))
}

// limit returns the bytes per second that are allowed now; 0 = any.
func (p *pacer) limit(now time.Time) int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return int64(p.rate(now))
}

// adapt lowers an adaptive rate after congestion, and raises it if there was none and the rate made a caller wait.
// Several nodes can report, so each change is followed by a pause in which further reports do not repeat it.
func (p *pacer) adapt(now time.Time, c congestion) {
	if !p.adaptive || c == congestionUnknown {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	rate := p.rate(now)
	p.judgedAt = now
	switch {
	case c == congestionFound && !now.Before(p.decreaseAt):
		p.raised, p.limited = rate*rateDecrease, false
		p.increaseAt, p.decreaseAt = now.Add(increasePause), now.Add(congestionInterval)
	case c == congestionNone && p.limited && !now.Before(p.increaseAt):
		p.raised, p.limited = rate*rateIncrease, false
		p.increaseAt = now.Add(congestionInterval)
	}
}

// book reserves the time that size bytes take at the current rate, and returns how long the caller must wait for
// earlier reservations to end.
func (p *pacer) book(now time.Time, size int) time.Duration {
	if p.least <= 0 {
		return 0
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.free.Before(now) {
		p.free = now
	}
	wait := p.free.Sub(now)
	p.free = p.free.Add(time.Duration(float64(size) * float64(time.Second) / p.rate(now)))
	// adapt raises only a rate that has made a caller wait.
	p.limited = p.limited || wait > 0
	return wait
}

// pace waits until size more bytes are within the rate.
func (p *pacer) pace(ctx context.Context, size int) error {
	if wait := p.book(time.Now(), size); wait > 0 {
		return concurrent.Sleep(ctx, wait)
	}
	return nil
}

// throughput averages the bytes per second of a copy. The weight of a byte falls by a factor of e in each copyPause.
//
// Ownership: safe for concurrent use.
type throughput struct {
	mu          sync.Mutex
	began, last time.Time
	weighted    float64 // bytes, as of last
}

// decay returns the weight that bytes of the given age have in the average: 1 for new ones, and less by a factor of e
// for each copyPause.
func decay(age time.Duration) float64 { return math.Exp(-age.Seconds() / copyPause.Seconds()) }

// add counts size bytes that were just copied. After a pause of copyPause it begins a new average, so that an earlier
// copy does not affect the rate of this one.
func (t *throughput) add(now time.Time, size int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Sub(t.last) > copyPause {
		t.began, t.weighted = now, 0
	}
	t.weighted = t.weighted*decay(now.Sub(t.last)) + float64(size)
	t.last = now
}

// perSecond returns the recent rate of the copy, in bytes per second. It divides the weighted bytes by the equally
// weighted duration, so that the rate of a young copy is not too low. It returns 0 if no copy runs, or if it has run
// for less than a second.
func (t *throughput) perSecond(now time.Time) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Sub(t.last) > copyPause || now.Sub(t.began) < time.Second {
		return 0
	}
	weightedSeconds := copyPause.Seconds() * (1 - decay(now.Sub(t.began)))
	return uint64(t.weighted * decay(now.Sub(t.last)) / weightedSeconds)
}
