package queue

import "slices"

// MaxAside bounds the messages that one call of Lease sets aside to wait for their keys, and so the time it takes. The
// next call continues.
const MaxAside = 10_000

// maxWaiting bounds the messages of an ordered queue that wait for their keys, at about 45 bytes each. At the bound a
// lane stops at the first fresh message whose key is locked.
const maxWaiting = 2_000_000

// ordered tracks the keys of a queue that has keyRules. All of it is volatile: after a replay the owner supplies the keys of
// held messages through Lock, and leasing sets the waiting messages aside again.
//
//	keys[hash] ──▶ locks (held messages of the key) · waitLists (offsets set aside, one list per lane)
//	locks[offset], offered[offset] ──▶ hash      aside[offset] ──▶ waitList
type ordered struct {
	limit   int   // maxWaiting
	lanes   uint8 // a bit for each lane that has had a message in aside since it was last empty
	keys    map[uint64]*keyState
	locks   map[uint64]uint64    // leased, retrying or dying messages
	aside   map[uint64]*waitList // ready messages that wait for their keys
	offered map[uint64]uint64    // messages that were set aside, and became leasable when their key was unlocked
	turns   *turns               // nil if the only rule is a limit of 1; otherwise offered stays empty
}

// keyState is the state of one keyState hash. The keyState is locked while locks > 0.
type keyState struct {
	locks     int
	waitLists []*waitList // none is empty

	// With Config.Latest. Times are ns since 1970.
	newest      []arrival // the waiting and held messages that no other replaces, by offset
	since, last int64     // when the first and the last of the messages arrived that have waited without a break
}

func newOrdered(rules keyRules) *ordered {
	o := &ordered{limit: maxWaiting, keys: make(map[uint64]*keyState), locks: make(map[uint64]uint64),
		aside: make(map[uint64]*waitList), offered: make(map[uint64]uint64)}
	if rules != (keyRules{limit: 1}) {
		o.turns = &turns{keyRules: rules}
	}
	return o
}

// UsesKeys reports whether the queue needs LeaseRequest.Key.
func (q *Queue) UsesKeys() bool { return q.ordered != nil }

// LimitsKeys reports whether the messages of a key can wait for each other.
func (q *Queue) LimitsKeys() bool { return q.c.keyRules().limit != 0 }

// resetKeys applies new rules. Held messages keep their keys, and leasing sets the waiting ones aside again.
func (q *Queue) resetKeys(rules keyRules) {
	var locks map[uint64]uint64
	if q.ordered != nil {
		q.offerAll()
		locks, q.ordered = q.ordered.locks, nil
	}
	if rules == (keyRules{}) {
		return
	}
	q.ordered = newOrdered(rules)
	for offset, hash := range locks {
		q.ordered.lock(offset, hash)
	}
}

func (o *ordered) shrink(rules keyRules) {
	if len(o.keys)+len(o.locks)+len(o.aside)+len(o.offered) == 0 {
		*o = *newOrdered(rules)
	}
}

func (o *ordered) key(hash uint64) *keyState {
	k := o.keys[hash]
	if k == nil {
		k = new(keyState)
		o.keys[hash] = k
	}
	return k
}

// lock records that the message at offset holds its key. Repeated calls have no effect.
func (o *ordered) lock(offset, hash uint64) {
	if _, twice := o.locks[offset]; !twice {
		o.locks[offset] = hash
		o.key(hash).locks++
	}
}

// Holding calls f for every leased, retrying or dying message, by offset. After a restart the owner of an ordered queue
// reads their keys and calls Lock, before the first Lease.
func (q *Queue) Holding(f func(offset uint64)) {
	for _, h := range q.holdsByOffset() {
		for b, e := h.nextRange(h.base, h.end()); b < e; b, e = h.nextRange(e, h.end()) {
			for o := b; o < e; o++ {
				f(o)
			}
		}
	}
}

// Lock sets the key hash of a message that Holding reported.
func (q *Queue) Lock(offset, hash uint64) {
	if q.ordered != nil {
		q.ordered.lock(offset, hash)
	}
}

// acquireKey shortens p to its first message, locks the message's key, and reports whether p may be leased. If the key
// is already locked, the message is set aside, unless too many are waiting.
func (q *Queue) acquireKey(g *leaseCall, p *piece) bool {
	o := q.ordered
	p.end = p.base + 1
	hash, keyed := g.Key(p.base)
	if g.readFailed() {
		return false
	}
	if !keyed {
		return q.admit(g, p)
	}
	if k := o.keys[hash]; k == nil || k.locks == 0 {
		if !q.admit(g, p) {
			return false
		}
		delete(o.offered, p.base)
		o.lock(p.base, hash)
		return true
	}
	if _, known := o.offered[p.base]; !known && len(o.aside)+len(o.offered) >= o.limit {
		g.met |= MetWaitingLimit
		if p.state == stateFresh {
			g.blocked[p.lane] = true
		} else {
			g.resumeAt[p.lane] = p.end
		}
		return false
	}
	q.setAside(p, hash)
	if g.setAside++; g.setAside == MaxAside {
		g.left, g.met = 0, g.met|MetScanLimit
	}
	return false
}

// setAside moves p, a single message, to the wait list of its key, and returns the key.
func (q *Queue) setAside(p *piece, hash uint64) *keyState {
	q.detach(p)
	q.lanes[p.lane].scan = max(q.lanes[p.lane].scan, p.end)
	from, to, _ := clipToChunk(p.base, p.end)
	q.addReturned(q.makeChunk(p.base), asideRow, from, to, p.attempts)
	q.ready++
	delete(q.ordered.offered, p.base)
	k := q.ordered.key(hash)
	i := slices.IndexFunc(k.waitLists, func(l *waitList) bool { return l.lane == p.lane })
	if i < 0 {
		i, k.waitLists = len(k.waitLists), append(k.waitLists, &waitList{hash: hash, lane: p.lane})
	}
	k.waitLists[i].insert(p.base)
	if len(q.ordered.aside) == 0 {
		q.ordered.lanes = 0
	}
	q.ordered.lanes |= 1 << p.lane
	q.ordered.aside[p.base] = k.waitLists[i]
	return k
}

// offer makes a message that waited in l leasable again. The caller removes it from l.
func (q *Queue) offer(offset uint64, l *waitList) {
	delete(q.ordered.aside, offset)
	q.ordered.offered[offset] = l.hash
	c := q.chunkOf(offset)
	i := int(offset % chunkSize)
	attempts := c.attemptsOf(i)
	q.removeReturned(c, asideRow, i, i+1)
	q.addReturned(c, int(l.lane), i, i+1, attempts)
	p := &q.lanes[l.lane]
	p.low = min(p.low, offset)
	p.returned++
}

// offerAll offers every waiting message, when the rules change.
func (q *Queue) offerAll() {
	for offset, l := range q.ordered.aside {
		q.offer(offset, l)
	}
}

// unlock removes [base, end) from the key tables. For each key that becomes free, it offers the first waiting message
// of each lane. If an offered message is removed without having been leased, the next waiting messages are offered.
func (q *Queue) unlock(base, end uint64) {
	o := q.ordered
	if len(o.locks)+len(o.aside)+len(o.offered) == 0 {
		return
	}
	for offset := base; offset < end; offset++ {
		if hash, locked := o.locks[offset]; locked {
			delete(o.locks, offset)
			k := o.keys[hash]
			k.locks--
			k.forget(offset)
			if o.turns != nil {
				o.prune(hash, k)
			} else if k.locks == 0 {
				q.offerFirst(hash, k)
			}
			continue
		}
		if l, waits := o.aside[offset]; waits {
			delete(o.aside, offset)
			l.remove(offset)
			o.keys[l.hash].forget(offset)
			o.prune(l.hash, o.keys[l.hash])
			continue
		}
		if hash, offered := o.offered[offset]; offered {
			delete(o.offered, offset)
			if k := o.keys[hash]; k != nil && k.locks == 0 {
				q.offerFirst(hash, k)
			}
		}
	}
}

// offerFirst offers the first waiting message of each lane of a key that is free.
func (q *Queue) offerFirst(hash uint64, k *keyState) {
	for _, l := range k.waitLists {
		first := l.waiting()[0]
		l.remove(first)
		q.offer(first, l)
	}
	q.ordered.prune(hash, k)
}

// prune follows a change of a key. It drops empty wait lists, and the key itself if no message holds it or waits for it.
func (o *ordered) prune(hash uint64, k *keyState) {
	if o.turns != nil {
		o.turns.place(k)
	}
	k.waitLists = slices.DeleteFunc(k.waitLists, func(l *waitList) bool { return len(l.waiting()) == 0 })
	if k.locks == 0 && len(k.waitLists) == 0 {
		delete(o.keys, hash)
	}
}
