package queue

import (
	"maps"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// MaxAside bounds the messages that one call of Lease reads or discards without leasing them, and so the time it takes.
// The next call continues. LeaseRequest.Steps replaces it.
const MaxAside = 10_000

// allLocked is keyTracker.lockFrom when the keys of all held messages are known.
const allLocked = math.MaxUint64

// keyTracker tracks which messages hold each key and which wait for it, in a queue that has keyRules. A key is known only
// by reading its message, so leasing fills these tables as it goes. A message whose key is busy is set aside in a wait
// list, and is offered (made leasable again) when the key is free.
//
// None of it is stored: after a replay, leasing reads the keys again.
//
//	keys[hash] ──▶ locks (held messages of the key) · waitLists (offsets set aside, one list per lane)
//	locks[offset], offered[offset] ──▶ hash         chunks[number] ──▶ waitRange ──▶ waitList
type keyTracker struct {
	keyRules
	keys      map[uint64]*keyState
	locks     map[uint64]uint64       // leased, retrying or dying messages; empty unless locksKeys
	offered   map[uint64]uint64       // messages that were set aside, and became leasable when their key was unlocked
	chunks    map[uint64]*chunkRanges // by the number of the chunk
	scheduler *keyScheduler           // nil if the only rule is a limit of 1; otherwise offered stays empty
	keyRanges map[uint64]keyRange     // by first offset: the keys of preferred messages that were read; may be nil
	search    *preferredSearch        // the queue's; may be nil
	rates     *keyRates               // nil without Config.KeyInterval
	ahead     *keysAhead              // nil until a batch reads a key
	revoked   revocations

	held map[uint64][]heldMessage // by hash; empty without Config.Latest

	lenders      map[uint64]bool // the messages in locks that lend their keys; may be nil
	loansChecked bool            // leasing has found no further message that can borrow a key

	waiting       uint64 // messages in wait lists
	lists, ranges int
	mostEntries   int   // in the maps, since they were allocated
	memory        int64 // see SetKeyMemory

	lockFrom uint64 // the keys of the held messages from this offset on have not been read

	// Each lane reads keys in the order of the offsets. A returned message below read is a retry, which may have to
	// precede messages that wait already. A ready message from read on is later than all that wait.
	read          [protocol.Lanes]uint64
	stoppedBefore [protocol.Lanes]uint64 // the queue's end when the lane last stopped reading
	stops         uint64
}

// keyState is the state of one key. The key is locked while locks > 0.
type keyState struct {
	locks     int
	lent      int         // how many of the locks are those of keyTracker.lenders
	waitLists []*waitList // none is empty
	atRate    bool        // it counts in keyScheduler.keysAtRate; it shares a word with the flags below

	// With Config.Latest. Times are ns since 1970.
	typed       bool      // one of its messages has had a type
	hadRedrive  bool      // one of its messages was redriven
	newest      []arrival // the waiting and held messages that no other replaces, by offset
	since, last int64     // when the first and the last of the messages arrived that have waited without a break
	unchecked   int       // its messages in keyScheduler.unchecked

	redriven      int    // how many in newest are redriven; only a key with types has such entries
	lastPublished uint64 // the highest offset that newest has had, not counting those
}

// newKeyTracker returns empty tables for a queue with these rules. A queue that only keeps the order of each key can
// lease straight from its lanes, so only the other rules get a keyScheduler.
func newKeyTracker(rules keyRules) *keyTracker {
	o := &keyTracker{keyRules: rules, memory: defaultKeyMemory, lockFrom: allLocked}
	o.reallocate()
	if rules != orderOnly {
		o.scheduler = &keyScheduler{keyRules: rules}
	}
	return o
}

// UsesKeys reports whether the queue needs LeaseRequest.Key.
func (q *Queue) UsesKeys() bool { return q.tracker != nil }

// LimitsKeys reports whether the messages of a key can wait for each other.
func (q *Queue) LimitsKeys() bool { return q.c.keyRules().limit != 0 }

// HoldsKeysBack reports whether a key's messages can wait for a limit of that key: on running messages, or on its rate.
func (q *Queue) HoldsKeysBack() bool { return q.LimitsKeys() || q.c.KeyInterval != 0 }

// resetKeys discards what the queue knows about keys, because its rules for them have changed. Every message that
// waited for a key becomes leasable, and later lease calls read the keys again under the new rules. The recent
// deliveries of each key are kept, unless the rate has changed, and so are the cancelled and outdated
// messages that are still running.
func (q *Queue) resetKeys(rules keyRules) {
	rates, revoked, replacedBy := q.rates(), q.revoked(), q.replacedBy()
	q.setSearch(nil)
	if q.tracker != nil {
		q.offerAll()
		q.tracker = nil
	}
	if rules != (keyRules{}) {
		q.tracker = newKeyTracker(rules)
		q.setRates(rates)
		q.inheritRevoked(revoked)
		q.inheritReplaced(replacedBy)
		q.forgetHeldKeys()
	}
}

func (o *keyTracker) entries() int { return len(o.keys) + len(o.locks) + len(o.offered) }

// shrink releases the memory of the maps if they are empty, which deleting their entries does not do.
func (o *keyTracker) shrink() {
	if o.entries() == 0 {
		o.ahead = nil
		o.reallocate()
	}
}

// shrinkAfterBacklog copies the maps once most of a backlog has gone, because a Go map does not release memory when
// entries are deleted. It waits until few entries are left, so that the copy is cheap.
func (o *keyTracker) shrinkAfterBacklog() {
	const worthwhile = 4096
	n := o.entries()
	o.mostEntries = max(o.mostEntries, n)
	if o.mostEntries >= worthwhile && n <= min(o.mostEntries/8, MaxAside) {
		o.reallocate()
	}
}

// reallocate replaces each map by a copy that has no spare capacity.
func (o *keyTracker) reallocate() {
	o.keys = maps.Collect(maps.All(o.keys))
	o.locks = maps.Collect(maps.All(o.locks))
	o.held = maps.Collect(maps.All(o.held))
	o.offered = maps.Collect(maps.All(o.offered))
	o.chunks = maps.Collect(maps.All(o.chunks))
	o.mostEntries = o.entries()
}

// key returns the state of a key, and creates it if necessary.
func (o *keyTracker) key(hash uint64) *keyState {
	k := o.keys[hash]
	if k == nil {
		k = new(keyState)
		o.keys[hash] = k
	}
	return k
}

// lock records that the message at offset is leased, retrying or dying, and so counts toward the limit of its key. It
// does nothing if the message is recorded already, or if the queue's rules do not need to know.
func (o *keyTracker) lock(offset, hash uint64) {
	if _, twice := o.locks[offset]; twice || !o.locksKeys() {
		return
	}
	o.locks[offset] = hash
	o.key(hash).locks++
	if o.latest {
		o.held[hash] = append(o.held[hash], heldMessage{arrival: arrival{offset: offset}})
	}
}

// forgetHeldKeys is called when held messages may be missing from locks, after a replay or a change of rules. The next
// lease calls then read the keys of the held messages first.
func (q *Queue) forgetHeldKeys() {
	if o := q.tracker; o != nil && o.locksKeys() && q.leasedRanges > 0 {
		o.lockFrom = q.floor
	}
}

// lockHeldKeys rebuilds the table of locked keys, which is not stored, after a restart or a change of rules. It reads
// the key of each leased, retrying or dying message from lockFrom on. It returns false if the call runs out of steps or
// a read fails, and the next call continues there. Until it returns true nothing may be leased or set aside, because a
// busy key could look free.
func (q *Queue) lockHeldKeys(g *leaseCall) bool {
	tracker := q.tracker
	for base, stop := q.nextWindow(tracker.lockFrom, q.end, stateHeld); base < q.end; base, stop = q.nextWindow(stop, q.end, stateHeld) {
		for _, p := range q.piecesIn(base, stop, tracker.holdingStates()) {
			for tracker.lockFrom = p.base; tracker.lockFrom < p.end; tracker.lockFrom++ {
				if !g.hasSteps() {
					return false
				}
				g.step()
				hash, keyed := g.Key(tracker.lockFrom)
				if g.readFailed() {
					return false
				}
				if keyed {
					tracker.lock(tracker.lockFrom, hash)
				}
			}
		}
	}
	tracker.lockFrom = allLocked
	return tracker.lockKeptKeys(g)
}

// acquireKey enforces one message per key at a time. It shortens p to its first message, and reports whether that
// message may be leased, in which case its key is now locked. If another message has the key, this one moves to the
// key's wait list, so that the lane can continue behind it. If there is no memory for that, the lane is blocked for the
// rest of the call.
func (q *Queue) acquireKey(g *leaseCall, p *piece) bool {
	tracker := q.tracker
	p.end = p.base + 1
	hash, keyed := g.Key(p.base)
	if g.readFailed() {
		return false
	}
	if !keyed {
		return q.admit(g, p)
	}
	// The key is free.
	if k := tracker.keys[hash]; k == nil || k.locks == 0 {
		// If the key is at its rate, the whole lane waits, because only a scheduler can set one message aside until a time. A
		// queue with a rate has no scheduler only if it must lease in offset order.
		if !tracker.rateAllows(g, hash) {
			q.blockLane(g, p.lane)
			return false
		}
		if !q.admit(g, p) {
			return false
		}
		q.chargeKey(g, p, hash)
		// If the message had waited and was offered its free key, it now holds the key instead.
		delete(tracker.offered, p.base)
		tracker.lock(p.base, hash)
		return true
	}
	// A retry is set aside even without memory, because it must keep its position in the order of its key.
	if tracker.full() && p.base >= tracker.read[p.lane] {
		q.blockLane(g, p.lane)
		return false
	}
	q.addToWaitList(p, hash)
	g.stepOrStop()
	return false
}

// addToWaitList sets the ready messages of p aside until their key, which has that hash, can be served. They still
// count as ready, but move to the chunk's bitmap of waiting messages and behind the lane's cursor, so that leasing does
// not find them again. It creates the key's wait list for the lane if necessary, and returns the key's state.
func (q *Queue) addToWaitList(p *piece, hash uint64) *keyState {
	o := q.tracker
	q.detach(p)
	q.lanes[p.lane].scan = max(q.lanes[p.lane].scan, p.end)
	from, to, _ := clipToChunk(p.base, p.end)
	q.addReturned(q.makeChunk(p.base), asideRow(p.lane), from, to, p.attempts)
	q.ready += p.end - p.base
	delete(o.offered, p.base) // an offered message is set aside alone
	k := o.key(hash)
	i := slices.IndexFunc(k.waitLists, func(l *waitList) bool { return l.lane == p.lane })
	if i < 0 {
		i, k.waitLists = len(k.waitLists), append(k.waitLists, &waitList{hash: hash, lane: p.lane})
		o.lists++
	}
	q.addWaiting(k.waitLists[i], p.base, p.end)
	return k
}

// offer is called when the key of the wait list l has become free. It moves the list's first message back among the
// returned messages of its lane, where the next lease call finds it. The entry in keyTracker.offered lets unlock offer
// the next message if this one ends without a lease.
func (q *Queue) offer(l *waitList) {
	offset := l.first()
	q.removeWaiting(offset, offset+1)
	q.tracker.offered[offset] = l.hash
	c := q.chunkOf(offset)
	i := int(offset % chunkSize)
	attempts := c.attemptsOf(i)
	q.removeReturned(c, asideRow(l.lane), i, i+1)
	q.addReturned(c, int(l.lane), i, i+1, attempts)
	p := &q.lanes[l.lane]
	p.low = min(p.low, offset)
	p.returned++
}

// offerAll is called when the rules for keys change. It makes every message that waits for its key leasable, by merging
// each chunk's bitmap of waiting messages into that of the returned ones. The wait lists are not updated, because the
// caller discards q.tracker.
func (q *Queue) offerAll() {
	for number, c := q.nextChunk(q.firstChunk); c != nil; number, c = q.nextChunk(number + 1) {
		for lane := range protocol.Lanes {
			waiting := c.returned[asideRow(lane)]
			if waiting == nil {
				continue
			}
			p := &q.lanes[lane]
			p.low = min(p.low, number<<chunkShift)
			p.returned += uint64(waiting.count(0, chunkSize))
			if returned := c.returned[lane]; returned != nil {
				waiting.add(returned)
				q.dropBitmap(returned)
			}
			c.returned[lane], c.returned[asideRow(lane)] = waiting, nil
		}
	}
}

// unlock removes [base, end) from the key tables. For each key that becomes free, it offers the first waiting message
// of each lane. If an offered message is removed without having been leased, the next waiting messages are offered.
func (q *Queue) unlock(base, end uint64) {
	tracker := q.tracker
	// Take the messages out of the wait lists first, so that none of them is offered below.
	q.stopWaiting(base, end)
	for offset := base; offset < end && len(tracker.locks)+len(tracker.offered) > 0; offset++ {
		if hash, locked := tracker.locks[offset]; locked {
			delete(tracker.locks, offset)
			k := tracker.keys[hash]
			k.locks--
			tracker.updateLoans(offset, k)
			k.forget(offset, offset+1)
			tracker.forgetHeld(hash, offset)
			q.serveNext(hash, k)
			continue
		}
		if hash, offered := tracker.offered[offset]; offered {
			delete(tracker.offered, offset)
			if k := tracker.keys[hash]; k != nil && k.locks == 0 {
				q.offerFirst(hash, k)
			}
		}
	}
}

// serveNext is called when a key has lost one of its locks. A scheduler chooses the next message itself when prune tells
// it of the change. Without one, a free key's waiting messages are offered, which makes them leasable.
func (q *Queue) serveNext(hash uint64, k *keyState) {
	if q.tracker.scheduler != nil {
		q.tracker.prune(hash, k)
	} else if k.locks == 0 {
		q.offerFirst(hash, k)
	}
}

// stopWaiting removes the messages of [base, end) from the wait lists of their keys, because they are being leased or
// have ended. It also drops them from what Config.Latest tracks for each key: its newest messages, and its redriven
// messages that await a check.
func (q *Queue) stopWaiting(base, end uint64) {
	o := q.tracker
	for base < end && o.waiting > 0 {
		_, _, next := clipToChunk(base, end)
		r := o.firstRange(base, next)
		if r == nil {
			base = next
			continue
		}
		hash, from, to := r.list.hash, max(base, r.base), min(end, r.end())
		q.removeWaiting(from, to)
		k := o.keys[hash]
		k.forget(from, to)
		o.scheduler.endChecks(k, from, to)
		o.prune(hash, k)
		base = to
	}
}

// offerFirst is called when no message holds the key k any more. It makes the key's first waiting message in each lane
// leasable, and then drops the wait lists that have become empty.
func (q *Queue) offerFirst(hash uint64, k *keyState) {
	for _, l := range k.waitLists {
		q.offer(l)
	}
	q.tracker.prune(hash, k)
}

// prune must be called after every change to a key. It tells the scheduler and the preferred search about the change.
// Then it drops empty wait lists, and the key itself if no message holds it or waits for it.
func (o *keyTracker) prune(hash uint64, k *keyState) {
	o.search.noteKeyChanged(hash)
	if o.scheduler != nil {
		o.scheduler.reschedule(k)
	}
	before := len(k.waitLists)
	k.waitLists = slices.DeleteFunc(k.waitLists, func(l *waitList) bool { return l.count == 0 })
	o.lists -= before - len(k.waitLists)
	if k.locks == 0 && len(k.waitLists) == 0 {
		delete(o.keys, hash)
		o.shrinkAfterBacklog()
	}
}
