package queue

// This file finds the preferred messages that lie beyond what grantPreferred can search in one call. It goes by offset,
// because such a position stays valid while the preferred order changes. It remembers the messages that it passes under
// their keys, so a busy key costs nothing until it is free, and then continues with its oldest message.

const (
	// maxSearchBytes is the size from which a preferredSearch widens its ranges, which costs repeated reads.
	maxSearchBytes = 8 << 20
	// minUnreadRanges is how many ranges preferredSearch.unread may have whatever the memory.
	minUnreadRanges = 256
)

// preferredSearch finds leasable preferred messages when too many are blocked for each call to pass them all again.
// Every ready, preferred message below end is either in unread or under its key. The ranges may also cover other
// messages. It is not stored.
type preferredSearch struct {
	end    uint64
	unread rangeHeap
	keys   map[uint64]*passedKey // by hash
	free   []*passedKey          // those that may have room, in the order in which they got it
	ranges int                   // the capacity of all heaps
}

// passedKey has the messages of one key that a preferredSearch has read.
type passedKey struct {
	hash     uint64
	messages rangeHeap
	listed   bool // in preferredSearch.free
}

// search returns the state of the search for preferred messages that continues from one lease call to the next, or nil
// if no such search is in progress.
func (q *Queue) search() *preferredSearch {
	if q.rare == nil {
		return nil
	}
	return q.rare.search
}

// setSearch replaces the search for preferred messages; nil ends it. The keyTracker gets the same pointer, because it
// tells the search when a key becomes free.
func (q *Queue) setSearch(s *preferredSearch) {
	if q.search() != s {
		q.needRare().search = s
	}
	if q.tracker != nil {
		q.tracker.search = s
	}
}

// dropFinishedSearch frees a search whose messages have all ended. Until then the search is kept even through lease
// calls that prefer no messages, because the queue's owner may alternate between both kinds of call.
func (q *Queue) dropFinishedSearch() {
	if s := q.search(); s != nil && s.end <= q.floor {
		q.setSearch(nil)
	}
}

// bytes estimates the memory of the search. It accepts a nil receiver.
func (s *preferredSearch) bytes() int64 {
	if s == nil {
		return 0
	}
	return int64(s.ranges)*rangeBytes + int64(len(s.keys))*listBytes
}

// noteKeyChanged is called when a key may have room for another lease. If the search has passed preferred messages of
// that key, the key is added to s.free, so that the next call tries them again. It accepts a nil receiver.
func (s *preferredSearch) noteKeyChanged(hash uint64) {
	if s == nil {
		return
	}
	if k := s.keys[hash]; k != nil && !k.listed {
		k.listed = true
		s.free = append(s.free, k)
	}
}

// searchLater is called when the messages [base, end) have become ready. If the search for preferred messages has
// already passed them, they are added to its unread ranges, since it would otherwise miss them. The last argument of
// add says whether they may take a range of their own, or must widen an existing one to save memory.
func (q *Queue) searchLater(base, end uint64) {
	if s := q.search(); s != nil && base < min(end, s.end) {
		s.add(&s.unread, offsetRange{base, end}, len(s.unread) < minUnreadRanges || q.searchMayGrow())
	}
}

// searchMayGrow reports whether the search may take more memory. It gets at most a quarter of the memory for keys, so
// that most is left to the wait lists.
func (q *Queue) searchMayGrow() bool {
	bytes := q.search().bytes()
	if o := q.tracker; o != nil && (o.full() || bytes >= o.memory/4) {
		return false
	}
	return bytes < maxSearchBytes
}

// add adds r to h, which is one of the search's heaps, and accounts for the memory.
func (s *preferredSearch) add(h *rangeHeap, r offsetRange, mayGrow bool) {
	before := cap(*h)
	h.add(r, mayGrow)
	s.ranges += cap(*h) - before
}

// grantBySearch continues grantPreferred with a preferredSearch. It alternates between reading the keys of further
// preferred messages and leasing for keys that are free. Its result is that of grantPreferred.
func (q *Queue) grantBySearch(g *leaseCall) (finished bool) {
	if q.search() == nil {
		q.setSearch(&preferredSearch{end: q.floor, keys: make(map[uint64]*passedKey)})
	}
	s := q.search()
	// The messages that have arrived since the last call join those that the search has yet to read.
	firstNew := s.end
	s.end = q.end
	q.searchLater(firstNew, q.end)
	for g.canLease(q) && len(s.free)+len(s.unread) > 0 {
		if !g.hasSteps() {
			return false
		}
		g.step()
		if len(s.free) == 0 {
			q.readPreferred(g, s)
			continue
		}
		switch k := s.free[0]; {
		// The key has no message left, or must wait, so it leaves the list of free keys.
		case len(k.messages) == 0 || k.hash != noKey && q.tracker.mustWait(k.hash, g.now):
			s.unlistFirst()
		// The key stays listed, because nothing would list it again when another key frees its memory.
		case k.hash != noKey && q.tracker.lacksRoomForRate(k.hash):
			return true
		// An unread message comes earlier, and may be a retry of the same key, so it is read first.
		case len(s.unread) > 0 && s.unread[0].base <= k.messages[0].base:
			q.readPreferred(g, s)
		default:
			q.grantPassed(g, k)
		}
	}
	return true
}

// mustWait reports whether the key is busy or at its rate. When either wait ends, noteKeyChanged is called, so the
// search tries the key again.
func (o *keyTracker) mustWait(hash uint64, now int64) bool {
	return o.isBusy(hash) || o.rates.allowedAt(hash) > now
}

// unlistFirst removes the first key from s.free, and forgets it if it has no messages.
func (s *preferredSearch) unlistFirst() {
	k := s.free[0]
	s.free[0], s.free = nil, s.free[1:]
	k.listed = false
	if len(k.messages) == 0 {
		s.ranges -= cap(k.messages)
		delete(s.keys, k.hash)
	}
}

// readPreferred advances the search for preferred messages by one step. It reads the key of the first ones that it has
// not seen, files them under that key, and lists the key as one to try. It does nothing more if other messages were at
// the front, or the key could not be read.
func (q *Queue) readPreferred(g *leaseCall, s *preferredSearch) {
	p, found := q.preferredAtFront(g, &s.unread)
	if !found {
		return
	}
	hash, known := q.limitingKey(g, &p)
	if !known {
		return
	}
	s.unread.advance(p.end)
	if s.keys[hash] == nil {
		s.keys[hash] = &passedKey{hash: hash}
	}
	s.add(&s.keys[hash].messages, offsetRange{p.base, p.end}, q.searchMayGrow())
	s.noteKeyChanged(hash)
}

// grantPassed leases the oldest preferred message that the search has noted under k, a key that has room again. It
// reads the message's key once more, because a range that was widened to save memory also covers other keys, whose
// messages are dropped from k. A message of the right key stays in k, because the call may still refuse it.
func (q *Queue) grantPassed(g *leaseCall, k *passedKey) {
	p, found := q.preferredAtFront(g, &k.messages)
	if !found {
		return
	}
	p.end = p.base + 1
	switch hash, known := q.limitingKey(g, &p); {
	case !known:
	case hash == k.hash:
		q.grantOutOfTurn(g, &p, hash)
	default: // the range was widened
		k.messages.advance(p.end)
	}
}

// preferredAtFront returns the ready, preferred messages at the front of h. If other messages are at the front, it
// drops some of them and returns false, and the caller tries again.
func (q *Queue) preferredAtFront(g *leaseCall, h *rangeHeap) (p piece, found bool) {
	first := (*h)[0]
	end, preferred := g.PreferredAt(first.base)
	if !preferred {
		h.advance(end)
		return p, false
	}
	_, _, end = clipToChunk(first.base, min(end, first.end, first.base+preferredWindow))
	switch ready := q.piecesIn(first.base, end, stateReady); {
	case len(ready) == 0:
		h.advance(end)
	case ready[0].base > first.base: // another range may come first now
		h.advance(ready[0].base)
	default:
		return ready[0], true
	}
	return p, false
}

// limitingKey shortens p to its first messages that share a key, and returns the hash of that key. If the queue's rules
// never make a key busy, it reads nothing and returns noKey. known is false if the key could not be read.
func (q *Queue) limitingKey(g *leaseCall, p *piece) (hash uint64, known bool) {
	if q.tracker == nil || g.Key == nil || !q.tracker.mayHoldBack() {
		return noKey, true
	}
	return g.readKeyRange(p)
}
