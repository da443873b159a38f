package producer

import (
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// A partition moves one window of runs in each round trip, and the broker's memory for duplicates fixes their number.
// So runs grow when the window holds messages back: on a long link, or while flushes are slow. A run above the usual size
// is called large here.

const (
	// Runs grow while their latency is at most growPercent of the base latency, and shrink above shrinkPercent. A higher
	// latency means that they queue on the link or in the broker, where more data would only delay other partitions. A
	// run can miss a flush, so twice the base latency is normal.
	growPercent   = 250
	shrinkPercent = 400

	latenciesPerTimeout = 15               // runs also shrink if fewer of their latencies fit in DeliveryTimeout
	baseLatencyLifetime = 10 * time.Second // after which it is measured again

	// growthPause is how long a producer sends no large runs after the broker has throttled one. A broker that lacks the
	// memory for a run blocks the connection for seconds before it says so.
	growthPause = 5 * time.Minute
)

// runSizer decides how large the runs of a pipeline may be. It changes that once in each round, which ends with the ACK
// of a run that was sent during the round.
//
// Ownership: guarded by Producer.mu. Times are ns of the producer's clock.
type runSizer struct {
	extra int // batches that a run may have in addition to the first

	roundStart    int64
	peak          int  // the most bytes that were queued or in flight at an ACK of this round
	windowWasFull bool // at one of them

	baseLatency int64 // the least since measuredAt
	measuredAt  int64 // 0 = never
	draining    bool  // no run is sent while others are in flight, so that the next one measures baseLatency
}

// runSample is what the ACK of a run shows.
type runSample struct {
	sentAt, ackedAt int64
	alone           bool // nothing else was in flight when the run was sent
	pending         int  // bytes that were queued or in flight at the ACK, including the run
	windowWasFull   bool // until the ACK
}

// observe records an ACK, and adjusts the size of runs once in each round. Runs double while the window limits
// throughput and latency stays near its base. They halve when latency rises, and shrink slowly when the window is not
// the limit. window is the number of runs in flight while they have their usual size.
func (s *runSizer) observe(cfg *Config, window int, sample runSample) {
	latency := sample.ackedAt - sample.sentAt
	outdated := s.measuredAt == 0 || sample.ackedAt-s.measuredAt > int64(baseLatencyLifetime)
	if outdated && sample.alone { // no other run delayed this one, so its latency is the new base
		*s = runSizer{extra: s.extra, roundStart: sample.ackedAt, baseLatency: latency, measuredAt: sample.ackedAt}
		return
	}
	s.baseLatency = min(s.baseLatency, latency)
	s.peak = max(s.peak, sample.pending)
	s.windowWasFull = s.windowWasFull || sample.windowWasFull
	if sample.sentAt < s.roundStart { // the run does not show the effect of the last change yet
		return
	}

	// The round is over, so choose the number of batches in each run for the next one.
	batches := 1 + s.extra
	needed := 1 + (min(s.peak, window*cfg.RunBytes)-1)/(window*cfg.BatchBytes) // batches in each run with which the window holds the peak
	tooSlow := latency > int64(cfg.Timeout/latenciesPerTimeout)
	switch {
	case tooSlow, latency*100 > s.baseLatency*shrinkPercent:
		batches = max(1, batches/2)
	case !s.windowWasFull: // the application or the socket sets the pace
		batches = max(1, batches-1)
	case latency*100 <= s.baseLatency*growPercent && s.baseLatency >= int64(fastAck):
		batches *= 2
	}
	s.extra = min(batches, needed) - 1
	// Let the window empty, so that one run measures the base latency alone.
	s.draining = outdated && s.windowWasFull && batches < needed
	s.roundStart, s.peak, s.windowWasFull = sample.ackedAt, 0, false
}

// resizeRuns uses the ACK of r to choose the size of later runs. r is no longer in inFlight. The caller holds mu.
func (l *pipeline) resizeRuns(r *produceRun, now int64) {
	if !l.runsMayGrow(r, now) {
		l.sizer = runSizer{} // back to the usual size
		return
	}
	unacknowledged := l.queued + r.bytes
	for _, other := range l.inFlight.All() {
		unacknowledged += other.bytes
	}
	// The window was full if at most one more run had fitted, because large runs leave one place unused; see windowFull.
	// A run with message IDs fills the window by itself.
	runsInFlight := l.inFlight.Len() + 1 // including r
	windowWasFull := r.IDs || runsInFlight >= l.window()-1
	sample := runSample{sentAt: r.sentAt, ackedAt: now, alone: r.alone, pending: unacknowledged, windowWasFull: windowWasFull}
	l.sizer.observe(&l.p.cfg, l.window(), sample)
}

// runsMayGrow reports whether the runs after r may exceed the usual size. The caller holds mu.
func (l *pipeline) runsMayGrow(r *produceRun, now int64) bool {
	switch {
	case r.Level == protocol.LevelNone: // the broker sends no ACK, so there is no latency to measure
		return false
	case l.topic.hasBacklogLimit.Load(): // the broker accepts a run whole, so a large one would overshoot max_backlog
		return false
	case now < l.p.smallRunsUntil: // the broker has recently lacked the memory for a large run
		return false
	}
	return true
}

// usualRunBytes returns the limit of a run that has b, unless runs have grown. The caller holds mu.
func (l *pipeline) usualRunBytes(b *batch) int {
	if b.attr.ids { // a run with IDs is in flight alone, so it may fill the whole window
		return l.p.cfg.BatchBytes * l.window()
	}
	return l.p.cfg.BatchBytes
}

// hasRoom reports whether adding the batch b keeps the run r within the current size limit, which the sizer may have
// raised. A retried batch must stay in its original run, so only the protocol's limit applies to it, unless that run is
// being split into parts of the usual size. The caller holds mu.
func (l *pipeline) hasRoom(r *produceRun, b *batch) bool {
	size := r.Size + b.size()
	factor := 1 + l.sizer.extra
	if b.resendInParts {
		factor = 1
	} else if b.numbered { // sameRun keeps the run as it was, also for a node that asks for smaller ones
		return size <= protocol.MaxRun
	}
	return len(r.batches) < factor*maxFrames && size <= min(factor*l.usualRunBytes(b), l.maxRunBytes)
}

// isLarge reports whether r, which is not sealed yet, is above the usual size. The caller holds mu.
func (l *pipeline) isLarge(r *produceRun) bool {
	return len(r.batches) > maxFrames || len(r.batches) > 1 && r.Size > l.usualRunBytes(r.batches[0])
}

// sendThreshold returns the queued bytes from which a run is sent. While runs have grown, a small one would waste a place in
// the window. The caller holds mu.
func (l *pipeline) sendThreshold() int {
	if l.inFlight.Len() == 0 {
		return l.p.eager
	}
	return l.p.eager + l.sizer.extra*l.p.cfg.BatchBytes
}

// windowFull reports whether the next run must wait for an ACK. The caller holds mu; the pipeline must not be empty.
//
// A large run may have to be sent again in parts, while its first attempt is still under way. The broker then remembers
// one more run than were sent at first. So large runs leave one place free, and a part is in flight alone.
func (l *pipeline) windowFull() bool {
	inFlight := l.inFlight.All()
	switch {
	case len(inFlight) == 0:
		return false
	case len(inFlight) >= l.window(), l.sizer.draining:
		return true
	case l.nextBatch().resendInParts, inFlight[0].batches[0].resendInParts:
		return true
	case l.num.enabled && len(inFlight) == protocol.RememberedBatches-1:
		return l.sizer.extra > 0 || slices.ContainsFunc(inFlight, func(r *produceRun) bool { return r.large })
	}
	return false
}

// shrinkAfterRefusal returns runs to their usual size, because the broker has refused r. If r was large, its size may
// be the cause: after THROTTLED or a complaint about its contents it is sent again in smaller parts, and THROTTLED also
// stops growth for growthPause. The caller holds mu.
func (l *pipeline) shrinkAfterRefusal(r *produceRun, code protocol.Code) {
	l.sizer = runSizer{}
	if !r.large {
		return
	}
	if code == protocol.Throttled {
		l.p.smallRunsUntil = l.p.now() + int64(growthPause)
	}
	if code == protocol.Throttled || blamesMessages(code) {
		for _, b := range r.batches {
			b.resendInParts = b.numbered
		}
	}
}

// shrinkAfterLoss prepares the retry of r, whose connection c has ended. A large run is sent again whole only
// once, because its size may be the cause. The caller holds mu.
func (l *pipeline) shrinkAfterLoss(r *produceRun, c *wire.Conn) {
	if errors.Is(c.LeavingReason(), protocol.Throttled) { // the broker had no memory to read it
		l.shrinkAfterRefusal(r, protocol.Throttled)
		return
	}
	if !r.large {
		return
	}
	for _, b := range r.batches {
		b.resendInParts = b.numbered && b.lostInLargeRun
		b.lostInLargeRun = true
	}
}
