package queue

import "github.com/millrace-mq/millrace/protocol"

// What each object takes, in bytes, including its entries in tables and heaps and their usual spare capacity.
const (
	keyBytes         = 128
	arrivalBytes     = 24 // more for each key, with Config.Latest
	listBytes        = 92
	waitRangeBytes   = 44
	chunkBytes       = 64  // of chunkRanges
	entryBytes       = 36  // in keyTracker.locks, offered, keyRanges or lenders
	checkBytes       = 200 // in keyScheduler.unchecked, and in the owner's search
	bitmapBytes      = 640 // with its share of the chunk
	leasedRangeBytes = 160
	historyBytes     = 200
	rangeBytes       = 16
	claimBytes       = 48
	ratedKeyBytes    = 72 // in keyRates
)

// defaultKeyMemory applies until SetKeyMemory is called.
const defaultKeyMemory = 128 << 20

// Memory is an estimate of the bytes that a queue takes for its messages.
type Memory struct {
	Keys       int64 // the keys of waiting and held messages
	Priorities int64 // lanes that are not in a shared Priorities
	Leases     int64 // leases, retry timers, failures, and the states of the messages above the floor
}

// Memory returns the estimate in constant time.
func (q *Queue) Memory() Memory {
	keys := q.tracker.bytes()
	if q.tracker == nil {
		keys = q.search().bytes()
	}
	return Memory{
		Keys:       keys,
		Priorities: q.ownLanes.bytes(),
		Leases:     int64(q.leasedRanges)*leasedRangeBytes + int64(q.bitmaps)*bitmapBytes + int64(len(q.history))*historyBytes + int64(len(q.claims()))*claimBytes,
	}
}

// bytes estimates the memory of the tables of keys. It accepts a nil receiver.
func (o *keyTracker) bytes() int64 {
	if o == nil {
		return 0
	}
	perKey := int64(keyBytes)
	if o.latest {
		perKey += arrivalBytes
	}
	entries := int64(len(o.locks) + len(o.offered) + len(o.keyRanges) + len(o.lenders))
	if o.latest {
		entries += int64(len(o.held) + len(o.locks)) // a heldMessage takes as much as an entry
	}
	waiting := int64(o.lists)*listBytes + int64(o.ranges)*waitRangeBytes + int64(len(o.chunks))*chunkBytes
	if o.scheduler != nil {
		waiting += int64(len(o.scheduler.unchecked)) * checkBytes
		entries += int64(len(o.scheduler.replacedBy))
	}
	if o.ahead != nil {
		waiting += keysAheadBytes
	}
	return int64(len(o.keys))*perKey + waiting + entries*entryBytes + o.search.bytes() + o.rates.bytes() + o.revoked.bytes()
}

// SetKeyMemory sets the value of Memory.Keys at which the queue stops reading the keys of its backlog; initially, and
// after its rules for keys change, 128 MiB. It continues as messages leave. The keys of held messages, of their retries
// and of one message in each lane may exceed the limit, so the queue always drains and Config.Ordered and
// Config.KeyInFlight always hold. So does Config.KeyInterval: a key that cannot be remembered waits.
func (q *Queue) SetKeyMemory(bytes int64) {
	if q.tracker != nil {
		q.tracker.memory = bytes
	}
}

// full reports whether the limit of SetKeyMemory is reached.
func (o *keyTracker) full() bool { return o.bytes() >= o.memory }

// Suspension says which rules do not apply to all of a queue's ready messages.
type Suspension struct {
	// Keys means that the queue has stopped reading keys, at the limit of SetKeyMemory or because messages arrive faster
	// than it reads them, and has not caught up since. The unread messages take no turn, replace nothing, and wait
	// behind those of busy keys.
	Keys bool
	// Stops counts the times that it has stopped reading, because it may catch up within the same call.
	Stops uint64
	// Priorities means that it may have ready messages that count as normal because its Priorities refused them. A queue
	// that keeps the order of keys then ignores all lanes; Keys is also set if that suspends Config.Fair or Config.Latest.
	Priorities bool
}

// Suspended returns the suspended rules in constant time.
func (q *Queue) Suspended() Suspension {
	s := Suspension{Priorities: q.prioritiesSuspended()}
	if q.tracker != nil {
		s.Keys, s.Stops = q.keysSuspended(), q.tracker.stops
	}
	return s
}

// keysSuspended computes Suspension.Keys: whether the rules for keys fail to cover some ready messages. That is so
// while the queue falls back to offset order (see needsOffsetOrder), and while a lane has not caught up with the
// messages whose keys it stopped reading (see stopReading).
func (q *Queue) keysSuspended() bool {
	tracker := q.tracker
	if q.effectiveKeyRules() != q.c.keyRules() {
		return true
	}
	// Without these rules, the queue reads only until it finds a free key, so it would take long to catch up.
	if !tracker.fair && !tracker.latest && tracker.bytes() < tracker.memory/2 {
		return false
	}
	for lane := range protocol.Lanes {
		if q.hasUnread(lane) && max(tracker.read[lane], q.floor) < tracker.stoppedBefore[lane] {
			return true
		}
	}
	return false
}

// hasUnread reports whether the lane has ready messages whose keys the queue has not read yet. Messages that were
// offered after waiting for a key are ready too, but their keys are known, so they are not counted.
func (q *Queue) hasUnread(lane protocol.Lane) bool {
	return q.lanes[lane].available() > uint64(len(q.tracker.offered))
}

// stopReading records that the queue leaves the keys of the lane's remaining ready messages unread for now, for lack of
// memory or time. Suspended reports that until reading has reached the queue's present end.
func (q *Queue) stopReading(lane protocol.Lane) {
	q.tracker.stoppedBefore[lane] = q.end
	q.tracker.stops++
}

// noteCaughtUp clears the mark of stopReading in each lane whose keys have all been read by now. It runs at the end of
// a call, because messages that arrive later are unread too, and would make the lane look as if it were still behind.
func (q *Queue) noteCaughtUp() {
	for lane := range protocol.Lanes {
		if !q.hasUnread(lane) {
			q.tracker.stoppedBefore[lane] = 0
		}
	}
}

// prioritiesSuspended computes Suspension.Priorities: whether a message whose priority was refused may still be ready,
// or still forces offset order.
func (q *Queue) prioritiesSuspended() bool {
	if q.shared == nil || q.shared.lostEnd <= q.floor {
		return false
	}
	lostEnd, normal := q.shared.lostEnd, &q.lanes[protocol.LaneNormal]
	fresh := normal.fresh > 0 && normal.scan < lostEnd
	returned := normal.returned > 0 && normal.low < lostEnd
	waiting := q.tracker != nil && q.tracker.waiting > 0
	return fresh || returned || waiting || q.needsOffsetOrder()
}
