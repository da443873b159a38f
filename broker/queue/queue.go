package queue

import (
	"iter"
	"maps"
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// Queue is one subscription in one partition. Offsets are dense: each one in [Start, end) is one message.
//
// Ownership: not safe for concurrent use; the owner holds a lock. Records that are passed in remain the caller's.
//
// Durability: none. What a method appends to a record is already in effect. The owner appends records to the log in
// call order, before it reveals any later decision. A SETTLE record may be split, because its items are independent.
//
// Bounds: at most Config.MaxInFlight leased messages; 1,024 messages per lease; 10,000 tracked first deliveries;
// SetKeyMemory; 4,096 tracked ranges of lost leases; MaxLeasedRanges. An idle queue takes at
// most 512 bytes after Shrink.
type Queue struct {
	// Mark is the end offset of the dead-letter partition, which the owner keeps current. It is recorded for messages
	// that start dying, and after a restart their dead letters are searched for from there.
	Mark uint64

	// immutable
	start      uint64
	generation uint32

	leasedRanges uint32                // number of leases, retry timers and dying ranges
	bitmaps      uint32                // number of bitmaps in chunks
	share        [protocol.Lanes]uint8 // messages that each lane may still lease in this round; volatile
	c            Config

	// offsets and message counts; retrying includes dying messages
	end, floor              uint64
	acked, dead, expired    uint64
	ready, leased, retrying uint64

	lanes [protocol.Lanes]laneState

	// The lanes of the offsets below sharedFrom are in ownLanes, which may be nil. A queue with Priorities has such
	// offsets only if it was restored from a snapshot that has its own lanes.
	ownLanes   *laneMap
	shared     *Priorities
	sharedFrom uint64

	// state of the offsets above the floor
	firstChunk uint64 // number of the floor's chunk, which is in pages[0]
	pages      []*page

	// leased and retrying messages; each container is nil until it is needed
	sequence          uint64                  // sequence number of the next lease
	leases            map[uint64]*leasedRange // by lease id
	consumers         map[uint64]*consumer    // by id; only those that hold a lease
	history           map[uint64]failureInfo  // by offset; at most maxHistory
	deadlines, delays *timers                 // timers of leases, and of retry delays

	rare    *rare       // allocated on first use; nil = all of it is empty
	tracker *keyTracker // nil = keys are ignored
	spare   *freeLists
}

// rare holds state that most queues never need, so that an idle queue stays small.
type rare struct {
	lost  []lostRange // oldest first
	skips []skip      // ascending, at or beyond the queue's end

	repeats []offsetRange // ascending; see AddRepeats
	owed    []owedLetters // ascending; see OweLetters

	firstDying, lastDying *dyingEntry // list of dying ranges, oldest first
	dying                 uint64      // messages in that list

	withdrawn Withdrawals
	rewound   rewindState
	claims    map[uint64]lostBy // by offset: who may Reclaim a message whose lease expired; not in snapshots
	search    *preferredSearch  // may be nil
}

// needRare returns q.rare, allocating it first if necessary.
func (q *Queue) needRare() *rare {
	if q.rare == nil {
		q.rare = new(rare)
	}
	return q.rare
}

// New returns the state machine of a subscription that begins at start. Lease ids start at a value that depends on
// the generation, so a lease of an earlier subscription of the same name is unknown to it.
func New(generation uint32, start uint64, c Config) *Queue {
	q := &Queue{generation: generation, start: start, end: start, floor: start, sharedFrom: noSharedLanes,
		sequence: uint64(generation&0xFFFF)<<32 + 1, firstChunk: start >> chunkShift}
	for l := range q.lanes {
		q.lanes[l] = laneState{top: start, scan: start, low: math.MaxUint64}
	}
	q.SetConfig(c)
	return q
}

// Config returns the settings.
func (q *Queue) Config() Config { return q.c }

// SetConfig changes the settings for later decisions. Existing leases and retry delays keep their deadlines.
func (q *Queue) SetConfig(c Config) {
	before := q.c.keyRules()
	q.c = c
	q.c.Seed ^= mix(uint64(q.generation))
	if rules := c.keyRules(); rules != before {
		q.resetKeys(rules)
	}
}

// Generation returns the generation that was passed to New.
func (q *Queue) Generation() uint32 { return q.generation }

// Start returns the first offset that the subscription sees.
func (q *Queue) Start() uint64 { return q.start }

// End returns the end that Extend has set.
func (q *Queue) End() uint64 { return q.end }

// Floor returns the offset of the oldest unsettled message, or End if there is none.
func (q *Queue) Floor() uint64 { return q.floor }

// Ready returns the number of ready messages, including those that wait for their keys.
func (q *Queue) Ready() uint64 { return q.ready }

// InFlight returns how many messages the consumer holds.
func (q *Queue) InFlight(consumer uint64) int {
	if k := q.consumers[consumer]; k != nil {
		return k.held
	}
	return 0
}

// Holders returns the consumers that hold a lease, in no order.
func (q *Queue) Holders() iter.Seq[uint64] { return maps.Keys(q.consumers) }

// Counts returns the message counts in constant time. They are always Balanced.
func (q *Queue) Counts() protocol.QueueCounts {
	return protocol.QueueCounts{Accepted: q.end - q.start + q.rewound().repeated, Ready: q.ready, Leased: q.leased, Retrying: q.retrying,
		Acked: q.acked, Dead: q.dead, Expired: q.expired}
}

// Next returns the time at which Tick next has work, in ns since 1970, or math.MaxInt64 if no timer is set.
func (q *Queue) Next() int64 {
	ofKeys := min(q.scheduler().next(), q.rates().next(), q.revoked().timers.next())
	return min(q.deadlines.next(), q.delays.next(), ofKeys)
}

// Extend makes the messages up to end available, after the partition has grown. They start as ready, except those that
// Skip has named. The end never decreases.
func (q *Queue) Extend(end uint64) {
	if end <= q.end {
		return
	}
	q.countFresh(q.end, end)
	q.ready += end - q.end
	// History counts the unsettled messages below the offset that SetHistory has named, which may include new ones.
	if q.rare != nil {
		q.rare.rewound.history += q.rare.rewound.historyIn(q.end, end)
	}
	q.end = end
	if q.hasSkips() {
		q.settleSkips()
	}
}

// Trim reports that retention removed everything below start. Unsettled messages there count as expired, and their
// leases shrink or end, which frees their in-flight slots. It is not logged, because the log's start records it;
// after a replay the owner calls Trim once all records are applied.
func (q *Queue) Trim(start uint64) {
	q.Extend(start)
	for q.floor < start {
		_, _, next := clipToChunk(q.floor, start)
		if q.exitUntouched(CauseRemoved, q.floor, next) {
			continue
		}
		for _, p := range q.piecesIn(q.floor, next, stateUnsettled) {
			q.detach(&p)
			q.exit(CauseRemoved, &p)
		}
		if q.floor < next {
			panic("queue: a trim did not raise the floor")
		}
	}
}

// Shrink releases memory that is kept for reuse, so that a broker can have many idle queues. If every message is
// settled, it also drops the state of the offsets, and keeps only what later messages or counters still need.
func (q *Queue) Shrink() {
	q.spare = nil
	q.dropFinishedSearch()
	if len(q.leases) == 0 {
		q.leases, q.consumers = nil, nil
	}
	if len(q.history) == 0 {
		q.history = nil
	}
	if q.Floor() == q.end {
		q.pages = nil
		// After a rewind, later messages may still be marked as repeats or as owed a dead letter.
		inherits := len(q.repeatsFrom(q.floor)) > 0 || len(q.owedFrom(q.floor)) > 0
		// Of the rare state, only the counters must survive.
		if withdrawn, rewound := q.Withdrawals(), q.rewound(); !q.hasSkips() && !inherits {
			q.rare = nil
			if withdrawn != (Withdrawals{}) || rewound != (rewindState{}) {
				q.rare = &rare{withdrawn: withdrawn, rewound: rewound}
			}
		}
	}
	q.pruneOwnLanes()
	q.deadlines.shrink(&q.deadlines)
	q.delays.shrink(&q.delays)
	if q.tracker != nil {
		q.tracker.shrink()
	}
}
