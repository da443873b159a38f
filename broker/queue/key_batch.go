package queue

import "github.com/millrace-mq/millrace/protocol"

// This file leases several messages of one key together, for Filter.KeyBatches. Each of them locks the key, so the key
// stays busy until the last one has ended or is ready again. Those that are ready again then precede the later messages
// of the key, like any retry. A batch has no state of its own, and so needs nothing in the log or in a snapshot.

const (
	// maxPassedOver is how many ready messages of other keys a batch passes over in the search for its own.
	maxPassedOver = 100
	// keysAheadSize is enough entries for the messages that batches pass over in a lease call for ten messages.
	keysAheadSize  = 128
	keysAheadBytes = keysAheadSize * 16
)

// keysAhead caches the keys that batches have read, at their offsets modulo its size. Otherwise a queue with many keys
// would read the same messages again for each batch. An entry is the key of one message, the one at offset end-1.
type keysAhead [keysAheadSize]keyRange

// allowsKeyBatches reports whether the order within each lane is the queue's only rule for keys.
func (q *Queue) allowsKeyBatches() bool {
	return q.c.Ordered && q.c.KeyInFlight == 0 && q.scheduler() == nil && !q.needsOffsetOrder()
}

// grantKeyBatch leases the messages that follow first in the order of its key and lane. The call has just leased first.
// It stops at a message that cannot be leased, because no later one may pass that.
func (q *Queue) grantKeyBatch(g *leaseCall, first *piece) {
	tracker := q.tracker
	hash, keyed := tracker.locks[first.base]
	if !keyed {
		return
	}
	for from, passedOver := first.end, 0; g.canLease(q) && passedOver <= maxPassedOver; {
		p, found := q.nextCandidate(hash, first.lane, from)
		if !found {
			return
		}
		from = p.end
		if p.state != stateAside {
			other, known := tracker.readAhead(g, p.base)
			if !known {
				return
			}
			if other != hash {
				passedOver++
				continue
			}
		}
		if !q.expireStale(g, &p) && !q.joinBatch(g, &p, hash) {
			return
		}
	}
}

// nextCandidate returns the lane's first ready message from an offset on that may have the locked key with that hash.
// That is the first one in the key's wait list, unless a message that is in no wait list precedes it.
func (q *Queue) nextCandidate(hash uint64, lane protocol.Lane, from uint64) (p piece, found bool) {
	p = piece{lane: lane, state: stateReturned}
	p.base, p.end, p.attempts = q.nextReturned(lane, from)
	if p.base == p.end {
		p.state = stateFresh
		p.base, p.end = q.nextFresh(lane, from, q.end)
	}
	for _, l := range q.tracker.keys[hash].waitLists {
		if l.lane == lane && l.first() < p.base {
			return q.firstOf(l), true
		}
	}
	found = p.base < p.end
	p.end = p.base + 1
	return p, found
}

// readAhead returns the hash of a message's key. known is false if the call can read no more, and for a message without
// a key, because a damaged message looks like one.
func (o *keyTracker) readAhead(g *leaseCall, offset uint64) (hash uint64, known bool) {
	if o.ahead == nil {
		o.ahead = new(keysAhead)
	}
	cached := &o.ahead[offset%keysAheadSize]
	if cached.end == offset+1 {
		return cached.hash, true
	}
	if !g.hasSteps() {
		return 0, false
	}
	g.step()
	hash, keyed := g.Key(offset)
	if !keyed || g.readFailed() {
		return 0, false
	}
	*cached = keyRange{end: offset + 1, hash: hash}
	return hash, true
}

// joinBatch leases the message p beside the earlier ones of its key, and reports whether it did.
//
// A message on its last attempt waits until it is the first of its key. It could otherwise become a dead letter before
// an earlier message, or because of one, without having been tried.
func (q *Queue) joinBatch(g *leaseCall, p *piece, hash uint64) bool {
	if q.nextIsLastAttempt(p.attempts) || q.conflicts(g, p) || !q.admit(g, p) {
		return false
	}
	q.shareKey(p, hash)
	q.spendShare(p.lane, 1)
	q.grantPiece(g, p)
	return true
}

// shareKey locks a key for the ready message p, whether or not other messages hold it.
func (q *Queue) shareKey(p *piece, hash uint64) {
	q.tracker.lock(p.base, hash)
	delete(q.tracker.offered, p.base)
	q.stopWaiting(p.base, p.end)
}

// rejoinBatch is restoreLease for a message that may have been leased in a batch. The consumer is still working on the
// whole batch, so the message waits neither for its other messages nor for earlier ones that are ready. It returns false
// if anything else holds the key.
func (q *Queue) rejoinBatch(g *leaseCall, p *piece) bool {
	if !q.allowsKeyBatches() || g.Key == nil || p.attempts == 0 || !q.lockHeldKeys(g) {
		return false
	}
	hash, keyed := g.Key(p.base)
	if !keyed || g.readFailed() {
		return false
	}
	if k := q.tracker.keys[hash]; k != nil && k.locks > q.locksOf(g.Consumer, hash, p.lane) {
		return false
	}
	q.shareKey(p, hash)
	p.attempts-- // grantPiece adds one
	q.grantPiece(g, p)
	return true
}

// locksOf counts the messages of a key and a lane that are leased to the consumer.
func (q *Queue) locksOf(consumer, hash uint64, lane protocol.Lane) (n int) {
	for _, h := range q.leasesOf(consumer) {
		for offset := h.base; offset < h.end() && h.lane == lane; offset++ {
			if locked, ok := q.tracker.locks[offset]; ok && locked == hash && h.has(offset, offset+1) {
				n++
			}
		}
	}
	return n
}
