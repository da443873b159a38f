package queue

import "github.com/millrace-mq/millrace/protocol"

// Filter restricts the messages that Lease leases. The zero value allows all of them.
type Filter struct {
	Skip     [protocol.Lanes]bool // lanes not to lease from
	Prefetch bool                 // the messages may wait in the consumer: stop at the first one that is on its last attempt
	// NoSuspects stops at the first message that is on its last attempt after a lost lease. Such a message may be
	// crashing its consumers, or may have been lost together with one that is.
	NoSuspects bool
	// Detached gives each message a lease of its own. It also exempts first deliveries from Prefetch: with one attempt,
	// a consumer that cannot say how many workers are idle would otherwise never get a batch.
	Detached bool
	// KeyBatches lets an ordered queue lease the next messages of a key together with its first, before it turns to
	// another key. It has no effect with Config.Fair, Config.Latest, Config.KeyInFlight or Config.KeyInterval.
	KeyBatches bool
	// Isolation is read and updated by the call; nil = any messages may share a call or a worker.
	Isolation *Isolation
}

// Outcome reports what a call of Lease encountered.
type Outcome uint8

// The bits of an Outcome.
const (
	MetLastAttempt      Outcome = 1 << iota // a message on its last attempt, or with Isolation one near its limit, was leased or ended the call
	MetSuspect                              // the same for a message at which Filter.NoSuspects stops, or that must wait for Isolation.Batches
	MetScanLimit                            // LeaseRequest.Steps or RecordItems are used up; another call continues
	MetWaitingLimit                         // there is no memory for more messages to wait for their keys
	MetRangeLimit                           // MaxLeasedRanges
	MetMaxInFlight                          // Config.MaxInFlight
	MetConsumerInFlight                     // Config.ConsumerInFlight
	MetPause                                // Config.Paused
)

// limitsReached returns the limits that keep the consumer from leasing anything, or 0.
func (q *Queue) limitsReached(consumer uint64) (met Outcome) {
	if q.c.Paused {
		return MetPause
	}
	if q.leasedRanges >= MaxLeasedRanges {
		met |= MetRangeLimit
	}
	if int(q.leased) >= q.c.MaxInFlight {
		met |= MetMaxInFlight
	}
	if q.InFlight(consumer) >= q.c.ConsumerInFlight {
		met |= MetConsumerInFlight
	}
	return met
}

// Leasable returns how many messages of each lane could be leased to the consumer. It is an upper bound: a message may
// turn out to be expired or to wait for its key. While a limit is reached there are none, and met names the limit.
func (q *Queue) Leasable(consumer uint64) (ready [protocol.Lanes]uint64, met Outcome) {
	if q.ready == 0 {
		return ready, 0
	}
	if met = q.limitsReached(consumer); met == 0 {
		for l := range q.lanes {
			ready[l] = q.available(protocol.Lane(l))
		}
		if q.tracker.mayHaveBorrower() { // preferred messages are leased whatever their lane
			ready[protocol.LaneNormal] += q.tracker.waiting
		}
	}
	return ready, met
}

// nextIsLastAttempt reports whether a message that has used that many attempts becomes a dead letter if it fails once
// more.
func (q *Queue) nextIsLastAttempt(attempts uint16) bool {
	return q.c.MaxAttempts > 0 && attempts >= q.c.MaxAttempts-1
}

// passesFilter reports whether the filter allows p to be leased, and may shorten p. The filter protects last attempts:
// a message on its last attempt should not wait in a consumer's buffer, or share a crash with other messages. A refusal
// ends the call.
func (q *Queue) passesFilter(g *leaseCall, p *piece) bool {
	// A detached consumer gets each message in a lease of its own. Its first deliveries always pass; see
	// Filter.Detached.
	if g.filter.Detached {
		p.end = p.base + 1
	}
	if !q.nextIsLastAttempt(p.attempts) || g.filter.Detached && p.attempts == 0 {
		return true
	}
	g.met |= MetLastAttempt
	// A suspect may have crashed its worker, since its last lease was lost. If the worker's messages fail together
	// (batches), any retry counts as one.
	batches := g.filter.Isolation != nil && g.filter.Isolation.Batches
	suspect := p.attempts > 0 && (batches || q.history[p.base].lost)
	if suspect {
		g.met |= MetSuspect
	}
	// The filter excludes this last attempt, since it would be prefetched or is a suspect. Setting left to 0 ends the
	// call.
	if g.filter.Prefetch || g.filter.NoSuspects && suspect {
		g.left = 0
		return false
	}
	// Stop before a later suspect in p.
	for o := p.base + 1; g.filter.NoSuspects && p.attempts > 0 && o < p.end; o++ {
		if q.history[o].lost {
			p.end = o
		}
	}
	return true
}
