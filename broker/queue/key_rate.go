package queue

import (
	"maps"
	"math"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// This file implements Config.KeyInterval, a rate for each key. Each delivery moves its key's time (paidUntil) ahead by
// one interval, and the key waits while that time is further ahead of the clock than a burst allows.

// minRatedKeys is how many keys a keyRates may remember whatever the memory, so that a queue always drains.
const minRatedKeys = 256

// keyRates remembers the keys that have recently had a delivery. It is kept separately from the other tables of keys,
// because it must outlast a key's messages, a change of the other rules, and a rewind. It is not stored; see DelayKeys.
//
// Its stored times are ns since 1970 minus shift, so that a clock step changes no key. Its methods take and return ns
// since 1970. Those that say so accept a nil receiver, which stands for no rate.
type keyRates struct {
	interval int64 // between two deliveries of a key
	lead     int64 // how far paidUntil may be ahead of the clock at a delivery
	shift    int64

	paidUntil map[uint64]int64 // by hash
	reviews   []keyReview      // one for each entry of paidUntil, the earliest first
	mostKeys  int              // in paidUntil, since it was allocated

	allPaidUntil int64 // the least paidUntil of any key
	allWait      bool  // Tick has yet to see the end of the wait that DelayKeys began
}

// keyReview is the time at which a key is forgotten, unless it has had further deliveries.
type keyReview struct {
	hash uint64
	at   int64
}

// intervalOf returns the time between two deliveries at a rate for each day, rounded up, or 0 without a rate.
func intervalOf(perDay uint64) time.Duration {
	if perDay == 0 {
		return 0
	}
	return (24*time.Hour-1)/time.Duration(perDay) + 1
}

// newKeyRates returns a table in which no key waits, or nil if interval is 0.
//
// A burst is about three quarters of a second's worth of deliveries, which leaves the rest of the promised second to the
// network. A smaller one would keep a key below its rate on a slow disk, because a worker asks for more jobs only once
// its last lease has committed.
func newKeyRates(interval time.Duration) *keyRates {
	if interval == 0 {
		return nil
	}
	lead := max(0, (time.Second-interval)*3/4)
	return &keyRates{interval: int64(interval), lead: int64(lead), allPaidUntil: math.MinInt64}
}

// rates returns the queue's keyRates, or nil.
func (q *Queue) rates() *keyRates {
	if q.tracker == nil {
		return nil
	}
	return q.tracker.rates
}

// setRates makes the queue use r if that has the configured interval, and otherwise a new table.
func (q *Queue) setRates(r *keyRates) {
	if q.tracker == nil {
		return
	}
	if r == nil || r.interval != int64(q.c.KeyInterval) {
		r = newKeyRates(q.c.KeyInterval)
	}
	q.tracker.rates = r
	if s := q.scheduler(); s != nil {
		s.rates = r
	}
}

// DelayKeys makes every key wait for Config.KeyInterval from now on, as if each had just used its whole burst. The
// owner calls it when the recent deliveries are unknown: after a replay, after a change of the interval, and when keys
// have moved between partitions.
func (q *Queue) DelayKeys(now int64) {
	if r := q.rates(); r != nil {
		r.allPaidUntil = max(r.allPaidUntil, r.horizon(now))
		r.allWait = true
	}
}

// horizon returns the stored time by which every key has paid for its deliveries up to now.
func (r *keyRates) horizon(now int64) int64 {
	return addSaturating(shiftTime(now, -r.shift), r.lead+r.interval)
}

// burst returns the most deliveries that a key can have at once. r may be nil.
func (r *keyRates) burst() int {
	if r == nil {
		return math.MaxInt
	}
	return int(r.lead/r.interval) + 1
}

// allowedAt returns the time from which the key may have its next delivery. r may be nil.
func (r *keyRates) allowedAt(hash uint64) int64 {
	if r == nil || hash == noKey {
		return math.MinInt64
	}
	return shiftTime(r.paid(hash), r.shift-r.lead)
}

// paid returns the stored time up to which the key has used its rate.
func (r *keyRates) paid(hash uint64) int64 {
	if until, remembered := r.paidUntil[hash]; remembered {
		return max(until, r.allPaidUntil)
	}
	return r.allPaidUntil
}

// lacksRoomForRate reports whether the key's next delivery could not be remembered, so that it must wait until Tick has
// forgotten another key. The table gets at most half of the memory for keys, and leaves the rest to the wait lists.
func (o *keyTracker) lacksRoomForRate(hash uint64) bool {
	r := o.rates
	if r == nil || hash == noKey || len(r.reviews) < minRatedKeys || r.bytes() < o.memory/2 {
		return false
	}
	_, remembered := r.paidUntil[hash]
	return !remembered
}

// rateAllows reports whether the key's rate allows a delivery in this call.
func (o *keyTracker) rateAllows(g *leaseCall, hash uint64) bool {
	return g.restores || o.rates.allowedAt(hash) <= g.now && !o.lacksRoomForRate(hash)
}

// blockLane ends the call's leasing from a lane whose next message must wait and cannot be set aside. Other keys then
// wait behind it, which Suspended reports.
func (q *Queue) blockLane(g *leaseCall, lane protocol.Lane) {
	g.met |= MetWaitingLimit
	g.blocked[lane] = true
	q.stopReading(lane)
}

// chargeKey counts the message p, which is about to be passed to grantPiece, toward the rate of its key. A message that
// is running already costs nothing, and nor does one that grantPiece will postpone.
func (q *Queue) chargeKey(g *leaseCall, p *piece, hash uint64) {
	r := q.rates()
	if r == nil || hash == noKey || g.restores || q.conflicts(g, p) {
		return
	}
	r.setPaid(hash, addSaturating(max(r.paid(hash), shiftTime(g.now, -r.shift)), r.interval), g.now)
}

// setPaid records the stored time up to which the key has used its rate.
func (r *keyRates) setPaid(hash uint64, until, now int64) {
	if _, remembered := r.paidUntil[hash]; !remembered {
		r.reviews = append(r.reviews, keyReview{hash, r.horizon(now)})
		r.mostKeys = max(r.mostKeys, len(r.reviews))
	}
	if r.paidUntil == nil {
		r.paidUntil = make(map[uint64]int64)
	}
	r.paidUntil[hash] = until
}

// next returns when reviewRates next has work, or math.MaxInt64. r may be nil.
func (r *keyRates) next() int64 {
	next := int64(math.MaxInt64)
	if r == nil {
		return next
	}
	if r.allWait {
		next = r.endOfDelay()
	}
	if len(r.reviews) > 0 {
		next = min(next, shiftTime(r.reviews[0].at, r.shift))
	}
	return next
}

// endOfDelay returns when the wait ends that DelayKeys began.
func (r *keyRates) endOfDelay() int64 { return shiftTime(r.allPaidUntil, r.shift-r.lead) }

// reviewRates forgets the keys that have paid for all their deliveries. It looks at up to most keys, and reports
// whether more are due.
//
// It also lets preferred messages be tried again that have waited for a rate. They need not be in a wait list, whose
// timer would do that. So only Tick may call it, after which the owner wakes the consumers.
func (q *Queue) reviewRates(now int64, most int) (more bool) {
	o, r := q.tracker, q.rates()
	if r == nil || r.next() > now {
		return false
	}
	o.loansChecked = false
	if r.allWait && r.endOfDelay() <= now {
		r.allWait = false
		q.setSearch(nil) // it has passed over every key
	}
	stored := shiftTime(now, -r.shift)
	for ; len(r.reviews) > 0 && r.reviews[0].at <= stored; most-- {
		if most <= 0 {
			return true
		}
		hash := r.reviews[0].hash
		r.reviews = r.reviews[1:]
		if r.paidUntil[hash] > stored {
			r.reviews = append(r.reviews, keyReview{hash, r.horizon(now)})
		} else {
			delete(r.paidUntil, hash)
		}
		o.search.noteKeyChanged(hash)
	}
	r.shrink()
	return false
}

// shrink copies the table once most of its keys have gone, because deleting from a map releases no memory.
func (r *keyRates) shrink() {
	switch n := len(r.reviews); {
	case n == 0:
		r.paidUntil, r.reviews, r.mostKeys = nil, nil, 0
	case r.mostKeys > minRatedKeys && n <= min(r.mostKeys/8, MaxAside):
		r.paidUntil = maps.Collect(maps.All(r.paidUntil))
		r.reviews = append([]keyReview(nil), r.reviews...)
		r.mostKeys = n
	}
}

// bytes estimates the memory of the table. r may be nil.
func (r *keyRates) bytes() int64 {
	if r == nil {
		return 0
	}
	return int64(len(r.reviews)) * ratedKeyBytes
}
