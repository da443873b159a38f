package queue

// This file leases the messages of LeaseRequest.Preferred. Each call searches them from the start, so that the messages
// of one key are leased in the preferred order. If too many of them must wait, the call continues with the search in
// preferred_search.go.

const (
	// preferredWindow is how many offsets one lookup covers. It bounds the cost of a range with mixed lanes.
	preferredWindow = 256
	// One call passes over at most this many windows without a ready message, and ranges whose key is busy.
	maxEmptyWindows, maxBusyRanges = MaxAside, 1024
	// maxKeyRanges bounds keyTracker.keyRanges. It is above what one call can need, so a search that was interrupted ends.
	maxKeyRanges = 2 * maxBusyRanges
)

// keyRange says that the messages up to end have the same key.
type keyRange struct {
	end, hash uint64
}

// grantPreferred leases the ready messages among LeaseRequest.Preferred, in that order, and skips those whose keys are
// busy. It returns false if it ran out of steps or could not read a key. The call must then lease no other messages,
// which would overtake the remaining preferred ones.
func (q *Queue) grantPreferred(g *leaseCall) (finished bool) {
	usesKeys := q.tracker != nil && g.Key != nil
	if usesKeys && !q.lockHeldKeys(g) {
		return false
	}
	// next and end bound what remains of the current range of preferred offsets. The loop counts the windows without a
	// ready message (empty), and the ranges that it skips because their key is busy.
	var next, end uint64
	for empty, busy := 0, 0; g.canLease(q); {
		// Walking the preferred messages from the start has become costly, so a search that remembers its position
		// takes over.
		if empty == maxEmptyWindows || busy == maxBusyRanges {
			return q.grantBySearch(g)
		}
		if next == end {
			if next, end = g.Preferred(); next == end {
				// This walk has reached the end, so no search is needed.
				q.setSearch(nil)
				break
			}
		}
		_, _, stop := clipToChunk(next, min(end, next+preferredWindow))
		ready := q.piecesIn(next, stop, stateReady)
		// passLenders keeps later messages from borrowing the key of a retrying message that is skipped here.
		if len(ready) == 0 {
			q.passLenders(g, next, stop)
			empty++
			next = stop
			continue
		}
		p := ready[0]
		q.passLenders(g, next, p.base)
		// If the queue limits jobs by key, shorten p to the messages of one key. Lease them unless that key is busy.
		hash := uint64(noKey)
		if usesKeys && q.tracker.mayHoldBack() {
			var known bool
			if hash, known = q.cutAtOtherKey(g, &p); !known {
				return false
			}
		}
		if hash != noKey && !q.tracker.admitsPreferred(g, hash) {
			busy++
		} else {
			q.grantOutOfTurn(g, &p, hash)
		}
		next = p.end
	}
	return true
}

// cutAtOtherKey shortens p to its first messages that share a key, and returns the hash of that key. Every call passes
// the same busy messages again, so the result is cached. known is false if the call can read no more.
func (q *Queue) cutAtOtherKey(g *leaseCall, p *piece) (hash uint64, known bool) {
	if r, cached := q.tracker.keyRanges[p.base]; cached {
		p.end = min(p.end, r.end)
		return r.hash, true
	}
	if !g.hasSteps() {
		return 0, false
	}
	if hash, known = g.readKeyRange(p); known {
		q.tracker.rememberKey(p.base, keyRange{end: p.end, hash: hash})
	}
	return hash, known
}

// rememberKey caches the key of the messages from base on. A full cache is emptied first.
func (o *keyTracker) rememberKey(base uint64, r keyRange) {
	if o.keyRanges == nil || len(o.keyRanges) == maxKeyRanges {
		o.keyRanges = make(map[uint64]keyRange)
	}
	o.keyRanges[base] = r
}

// forgetKey is called when the preferred messages of p are leased. It removes them from keyRanges, the cache of keys
// that were read, and keeps the entry for the rest of their range.
func (o *keyTracker) forgetKey(p *piece) {
	r := o.keyRanges[p.base]
	delete(o.keyRanges, p.base)
	if p.end < r.end {
		o.rememberKey(p.end, r)
	}
}

// admitsPreferred reports whether the call may lease a preferred message of the key. The message may borrow a busy key
// (see mayBorrow), but must always keep to the key's rate.
func (o *keyTracker) admitsPreferred(g *leaseCall, hash uint64) bool {
	return o.rateAllows(g, hash) && (!o.isBusy(hash) || o.mayBorrow(g, hash))
}

// isBusy reports whether no further message of a key may be leased. A queue without a scheduler allows one message per
// key, so any lock makes the key busy.
func (o *keyTracker) isBusy(hash uint64) bool {
	k := o.keys[hash]
	switch {
	case k == nil:
		return false
	case o.scheduler != nil:
		return o.scheduler.room(k) <= 0
	}
	return k.locks > 0
}

// grantOutOfTurn leases or expires the first messages of the preferred piece p, ahead of the other messages of its lane
// and key. It shortens p to the messages that it has handled. The caller has checked the limits of the key.
func (q *Queue) grantOutOfTurn(g *leaseCall, p *piece, hash uint64) {
	p.end = min(p.end, p.base+uint64(g.left))
	// Keys are locked, and wait lists are left, one message at a time.
	if hash != noKey || p.state == stateAside {
		p.end = p.base + 1
	}
	if q.expireStale(g, p) || !q.admit(g, p) {
		return
	}
	tracker := q.tracker
	if tracker != nil {
		tracker.forgetKey(p)
	}
	if p.state == stateAside && tracker.scheduler != nil {
		q.grantWaiting(g, p, tracker.firstRange(p.base, p.end).list)
		return
	}
	if hash != noKey {
		q.chargeKey(g, p, hash)
		delete(tracker.offered, p.base)
		tracker.lock(p.base, hash)
		q.stopWaiting(p.base, p.end)
		if k := tracker.keys[hash]; k != nil { // a rate alone locks no key
			tracker.prune(hash, k)
		}
	}
	q.grantPiece(g, p)
}
