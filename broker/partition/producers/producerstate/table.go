package producerstate

import (
	"fmt"
	"math"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// A producer numbers its messages in sequence within an epoch. A claim is a number that orders the processes that
// compete for one producer id, so that the latest wins. A run is the batches of one publish.

const (
	// Idle is the minimum time for which an idle producer is remembered.
	Idle = 7 * 24 * time.Hour
	// maxLeap is the most that producers age between two batches of the partition. Otherwise a clock that was set ahead
	// would expire them all.
	maxLeap = time.Hour
	// Settle is how long after its last batch a producer is protected from eviction. During that time it may resend
	// unacknowledged batches, including its first.
	Settle = time.Minute
	// MaxFresh is the maximum number of new producers in one append.
	MaxFresh = 1024
	// keptSteps bounds the scratch memory that a table keeps between appends.
	keptSteps = 1024
	// maxRange limits the length of a seqRange. Sequence numbers wrap around at 2^32, and the remembered ranges must
	// not cover the same number twice.
	maxRange = 1 << 29 // records; protocol.RememberedBatches times this is less than 2^32
)

// Table tracks a partition's idempotent producers: their latest batches, and where those are stored. The zero Table
// with a Limit is empty and ready to use.
//
//	log:       [P 0–9] [Q 0–4] [P 10–19] [P 20–29]
//	P: next 30, ranges   0–9 at offset 0   10–29 at offset 15
//
// A batch within a range is a duplicate, and the range gives its offset. A producer's batches that are consecutive in
// both sequence and offset form one range. A lone producer is therefore remembered far back, and others for at least
// protocol.RememberedBatches runs, because a run is one range. Delayed batches of one record each also form one range
// if their tickets are consecutive.
//
// The table changes only by the batches and PRODUCER records of the log, in log order, so replay gives the same
// table. A duplicate changes nothing. One append is in progress at a time:
//
//	Take … Take ──▶ Taken: append it ──┬─ Base and At of each ─▶ Commit ─┬─▶ Place … ─▶ Done
//	                                   └─ not appended ─────▶ TakeBack ──┘
//
// Ownership: not safe for concurrent use, and must not be copied after use; the owner holds a lock from the first
// Take to Done. Durability: none; the owner appends to the log and replays it. Bounds: Limit producers of about 200
// bytes each and Spare more, evicting the one idle longest. A producer that was idle for Idle while the partition accepted batches
// is removed with another producer's next batch. If all have sent within Settle, new producers are refused.
type Table struct {
	Limit int // changed only between appends: the maximum number of producers, at least 1; protocol.MaxProducers for a partition

	// Spare is how many producers beyond Limit are still remembered after others have displaced them. It is changed only
	// between appends.
	Spare int

	// Keeps, if set, reports the producers that must not be forgotten, because they have an open transaction.
	Keeps func(id uint64) bool

	closedAt   uint64 // the last use of any closed producer; checkpoints lack it, so after a restart the others may age an hour less
	overflowed bool   // it has exceeded its Limit; checkpoints lack this too

	byID  map[uint64]*producer
	last  *producer // caches the last result of find; nil = none
	used  producer  // head of a ring ordered by last use: next is the newest, prev the oldest
	known int       // producers in used
	named int       // remembered producers that have a claim
	spent uint16    // the highest epoch of any forgotten producer with a claim; a returning producer starts above it
	fresh int       // producers in byID but in no ring; they join used if the current append succeeds

	displaced producer // head of the ring of producers that were pushed out of used, in the same order
	spared    int      // producers in displaced

	now       uint64  // the time given to the current Take
	steps     []step  // the changes that the current append will make
	taken     []Taken // what is to be appended
	forgotten int     // producers that the current append has evicted
}

// Taken is a range of a run that is to be appended: complete frames, none of them a duplicate.
type Taken struct {
	Run  protocol.Run
	Base uint64 // set by the owner before Commit: offset of its first record; of a ticket, the index of its first SCHEDULE record
	At   uint64 // likewise: when it was appended, ns since 1970
}

// Len is the number of producers that count toward Limit.
func (t *Table) Len() int { return t.known }

// Begin handles a PRODUCER_INIT for an id. If record is true, the epoch is new and starts with a PRODUCER record,
// which the owner appends and replays. Otherwise it is the epoch that the same claim was given in a response that
// was lost.
//
// A forgotten producer starts above the epochs of all forgotten ones, so its epoch is unique.
//
// Errors: protocol.Fenced if a later claim has started an epoch, or if the caller has no claim and its epoch is not the
// newest; protocol.Quota if no epoch is left.
func (t *Table) Begin(m protocol.ProducerInit) (epoch uint16, record bool, err error) {
	newest, claim := t.spent, uint64(0)
	if p := t.find(m.ProducerID); p != nil {
		newest, claim = p.state.epoch, p.claim
	}
	switch {
	// The caller is outdated: its claim is older than the producer's or, without a claim, its epoch is.
	case m.Claim < claim, m.Claim == 0 && m.Epoch > 0 && m.Epoch < newest:
		return 0, false, &protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("producer %016x: epoch %d, the newest is %d", m.ProducerID, m.Epoch, newest), Epoch: uint32(newest),
			Hint: "a newer producer publishes under this id now"}
	// The same claim asks again, because its response was lost.
	case m.Claim == claim && claim > 0 && m.Epoch < newest:
		return newest, false, nil
	}
	known := max(m.Epoch, newest)
	if known == math.MaxUint16 {
		return 0, false, &protocol.Error{Code: protocol.Quota, Detail: fmt.Sprintf("epochs of producer %016x", m.ProducerID), Actual: math.MaxUint16 + 1, Limit: math.MaxUint16,
			Setting: "epochs of a producer", Hint: "use another producer id"}
	}
	return known + 1, true, nil
}

// Named reports whether there is or was a producer with a claim. Such state must outlive the log's records.
func (t *Table) Named() bool { return t.named > 0 || t.spent > 0 }

// full reports whether a new producer would evict one that has sent within Settle before now, and so may still resend a
// batch.
func (t *Table) full(now uint64) bool {
	if t.known+t.fresh < t.Limit || t.known == 0 {
		return false
	}
	idlest := t.used.prev
	// A producer with an open transaction is never evicted, so the next one counts.
	for idlest != t.used.next && t.keeps(idlest) {
		idlest = idlest.prev
	}
	return idlest.at+uint64(Settle) > now
}

// keeps reports whether p must not be evicted, because it has an open transaction.
func (t *Table) keeps(p *producer) bool { return t.Keeps != nil && t.Keeps(p.id) }

// Each calls f for each producer, the most recently used first, with the sequence that it must send next and the time of
// its last use in ns since 1970.
func (t *Table) Each(f func(id uint64, epoch uint16, next uint32, at uint64)) {
	for p := t.used.next; p != nil && p != &t.used; p = p.next {
		f(p.id, p.state.epoch, p.state.next, p.at)
	}
}

// Epoch returns the newest epoch of a producer, or 0 if it is not known.
func (t *Table) Epoch(id uint64) uint16 {
	if p := t.find(id); p != nil {
		return p.state.epoch
	}
	return 0
}

// fullError is the refusal of a new producer while the table is full.
func (t *Table) fullError() error {
	return &protocol.Error{Code: protocol.Throttled, Detail: "recently active producers of the partition", Actual: uint64(t.Limit) + 1, Limit: uint64(t.Limit),
		Setting: "producers of a partition", Hint: "reuse producers instead of creating new ones, close those that are done, or use Unnumbered"}
}

// Admit returns protocol.Throttled if a PRODUCER record for an id would evict a producer that has sent within Settle
// before now.
func (t *Table) Admit(id, now uint64) error {
	if t.find(id) == nil && t.full(now) {
		return t.fullError()
	}
	return nil
}

// claimed records the claim that started p's epoch. A producer keeps its highest claim.
func (t *Table) claimed(p *producer, claim uint64) {
	if p.claim == 0 && claim != 0 {
		t.named++
	}
	p.claim = max(p.claim, claim)
}

// Taken returns, in order, what the current append must append.
//
// Ownership: the table's, until Done; the owner sets Base and At.
func (t *Table) Taken() []Taken { return t.taken }

// find returns the producer of that id, nil when it is not known.
func (t *Table) find(id uint64) *producer {
	// last caches the previous result, which saves the map lookup for consecutive batches of one producer.
	if t.last != nil && t.last.id == id {
		return t.last
	}
	if p := t.byID[id]; p != nil {
		t.last = p
		return p
	}
	return nil
}

// obtain returns the producer with that id, and creates it if it is not known.
func (t *Table) obtain(id uint64, epoch uint16) *producer {
	p := t.find(id)
	if p == nil {
		p = &producer{id: id, state: progress{epoch: epoch}}
		t.enter(p)
	}
	return p
}

// enter adds a producer to byID. It counts as fresh until touch links it into a ring.
func (t *Table) enter(p *producer) {
	if t.byID == nil {
		t.byID = make(map[uint64]*producer)
		t.used.prev, t.used.next = &t.used, &t.used
		t.displaced.prev, t.displaced.next = &t.displaced, &t.displaced
	}
	t.byID[p.id], t.last = p, p
	t.fresh++
}

// drop removes a producer that is in no ring from byID.
func (t *Table) drop(p *producer) {
	delete(t.byID, p.id)
	t.last = nil
	t.fresh--
}

// use marks p as used by a record with the timestamp at. Producers expire by these timestamps, so a clock that jumps
// ahead would expire them all. If the partition had no record for longer than maxLeap, every producer's time is
// therefore moved forward first, so that the gap ages them by only maxLeap.
func (t *Table) use(p *producer, at uint64) {
	if last := t.lastUse(); t.known > 0 && at > last && at-last > uint64(maxLeap) {
		by := at - last - uint64(maxLeap)
		for old := range t.idlestFirst {
			old.at += by
		}
	}
	t.touch(p, at)
}

// lastUse returns the time of the newest record, including those of producers that have closed since.
func (t *Table) lastUse() uint64 {
	if t.known == 0 {
		return t.closedAt
	}
	return max(t.used.next.at, t.closedAt)
}

// touch moves p to the front of the producers, which are ordered by last use; at is the time of that use. It then makes
// room at the other end. The idlest producers are displaced (see displace) while the table is over its Limit or they
// have been idle for longer than Idle, except those with an open transaction.
func (t *Table) touch(p *producer, at uint64) {
	p.at = at
	if t.used.next == p {
		return
	}
	if p.next != nil {
		t.unlink(p)
	} else {
		// The producer was forgotten between two of its batches in one append, and is entered again.
		if t.byID[p.id] != p {
			t.enter(p)
		}
		// The producer was new in the current append (fresh), and now counts as known.
		t.fresh--
	}
	p.linkAfter(&t.used)
	t.known++
	t.overflowed = t.overflowed || t.known > t.Limit
	for old := t.used.prev; old != p && (t.known > t.Limit || old.at+uint64(Idle) < at); {
		newer := old.prev
		if !t.keeps(old) {
			t.displace(old)
		}
		old = newer
	}
	// spared is the number of displaced producers that are still remembered.
	if t.spared > 0 {
		t.trimDisplaced(at)
	}
}

// unlink takes a producer out of its ring.
func (t *Table) unlink(p *producer) {
	p.prev.next, p.next.prev = p.next, p.prev
	if p.displaced {
		t.spared--
	} else {
		t.known--
	}
	p.displaced = false
}

// forget removes a remembered producer completely. If it had a claim, its epoch goes into t.spent, so that it gets a
// higher one if it returns. Once unlinked it counts as fresh, which is the state from which drop removes it.
func (t *Table) forget(p *producer) {
	t.unlink(p)
	p.prev, p.next, p.ranges = nil, nil, 0
	if p.claim != 0 {
		t.spent = max(t.spent, p.state.epoch)
		t.named--
		p.claim = 0
	}
	t.fresh++
	t.drop(p)
}

// Commit records what was taken, after it was appended. changed is false if none of it has a producer.
func (t *Table) Commit() (changed bool) {
	for i := range t.steps {
		s := &t.steps[i]
		run := &t.taken[s.run]
		s.of.pending = false
		t.use(s.of, run.At)
		s.of.note(s.epoch, seqRange{base: run.Base + s.delta, first: s.first, count: s.count, ticket: s.ticket, each: s.ticket && s.count == 1})
	}
	return len(t.steps) > 0
}

// TakeBack undoes Take for runs that were not appended.
func (t *Table) TakeBack() { t.rollBack(0) }

// Done ends the current append and returns how many producers it evicted.
func (t *Table) Done() (forgotten int) {
	clear(t.steps)
	clear(t.taken)
	t.steps, t.taken = t.steps[:0], t.taken[:0]
	if cap(t.steps) > keptSteps {
		t.steps = nil
	}
	if cap(t.taken) > keptSteps {
		t.taken = nil
	}
	forgotten, t.forgotten = t.forgotten, 0
	return forgotten
}
