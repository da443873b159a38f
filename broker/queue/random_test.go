package queue

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// logged is one thing that a log would tell a machine that is replayed.
type logged func(q *Queue)

// modelCheck holds a queue, its model, a second queue that only replays the records, and the log.
type modelCheck struct {
	*testing.T
	*rand.Rand
	q, shadow *Queue
	m         *model
	log       []logged
	now       int64
	backlog   uint64
	busy      map[uint64][]uint64 // ordered: key → the messages that are held
	batches   bool                // most calls have Filter.KeyBatches
	joined    int                 // messages that were leased behind another of their key
	what      string              // the last operation

	dyingAtRestart []uint64 // they hold their keys, even if they were never leased
}

func (r *modelCheck) record(l logged) {
	l(r.shadow)
	r.log = append(r.log, l)
}

func (r *modelCheck) fatalf(format string, args ...any) {
	r.Helper()
	r.Fatalf("%s: %s", r.what, fmt.Sprintf(format, args...))
}

func (r *modelCheck) settled(rec *protocol.SettleRecord) {
	if len(rec.Items) == 0 {
		return
	}
	body := rec.AppendTo(nil)
	at := r.now
	r.record(func(q *Queue) {
		var rec protocol.SettleRecord
		if err := rec.Decode(body); err != nil {
			panic(err)
		}
		q.ApplySettle(&rec, at)
	})
}

// apply makes the model do what a record says, if each message is in a state that allows it.
func (r *modelCheck) apply(rec *protocol.SettleRecord, allowed func(x *modelMessage, s *protocol.Settled) bool) {
	for i := range rec.Items {
		s := &rec.Items[i]
		if s.Verb == protocol.SettledExtended {
			continue
		}
		for o := s.Base; o < s.End(); o++ {
			x := r.m.at(o)
			if !allowed(x, s) {
				r.fatalf("offset %d, %+v, must not become %+v", o, *x, *s)
			}
			if attempts, refund := x.attempts, s.Verb == protocol.SettledReleased && s.Reason == "" || s.Verb == protocol.SettledSnoozed; refund && s.Attempts != attempts-1 || !refund && s.Attempts != attempts {
				r.fatalf("offset %d had %d attempts, record says %+v", o, attempts, *s)
			}
			r.m.become(o, s)
			if !x.held() {
				r.unlock(o)
			}
		}
	}
	r.settled(rec)
}

// unlock notes that a message no longer holds its key.
func (r *modelCheck) unlock(offset uint64) {
	key := r.m.at(offset).key
	r.busy[key] = slices.DeleteFunc(r.busy[key], func(o uint64) bool { return o == offset })
}

func (x *modelMessage) held() bool {
	return x.state == protocol.StateLeased || x.state == protocol.StateRetrying
}

func (r *modelCheck) extend() {
	n := r.Uint64N(max(20, r.backlog/6))
	if r.m.end()-r.m.floor+n > r.backlog {
		return
	}
	base := r.m.end()
	end := base + n
	for base < end {
		size := min(1+r.Uint64N(max(6, r.backlog/40)), end-base)
		lane := protocol.Lane(r.IntN(int(protocol.Lanes)))
		if r.IntN(3) > 0 {
			lane = protocol.LaneNormal
		}
		b, e := base, base+size
		r.q.Lane(b, e, lane)
		r.record(func(q *Queue) {
			q.Lane(b, e, lane)
			q.Lane(b, e, lane)
		})
		expire := int64(0)
		if r.IntN(4) == 0 {
			expire = r.now + r.Int64N(100)
		}
		flood, floodKey := r.q.c.Ordered && r.IntN(3) == 0, 1+r.Uint64N(3)
		for range size {
			x := modelMessage{lane: lane, expireAt: expire}
			if r.q.c.Ordered && r.IntN(4) > 0 {
				x.key = 1 + r.Uint64N(r.backlog/10)
			}
			if flood {
				x.key = floodKey
			}
			r.m.add(x)
		}
		base = e
	}
	r.q.Extend(end)
	r.record(func(q *Queue) { q.Extend(end) })
}

func (r *modelCheck) lease() {
	consumer := 1 + r.Uint64N(4)
	credit := r.IntN(40 + int(r.backlog/6))
	request := LeaseRequest{Consumer: consumer, Holder: fmt.Sprint("c", consumer, ".", r.IntN(3)), Credit: credit, Term: 3}
	request.Expiry = func(offset uint64) (uint64, int64) {
		end := offset + 1
		for end < r.m.end() && r.m.at(end).expireAt == r.m.at(offset).expireAt {
			end++
		}
		return end, r.m.at(offset).expireAt
	}
	request.Key = r.key
	if r.IntN(3) == 0 {
		request.Expiry = nil
	}
	room := min(credit, r.m.c.ConsumerInFlight-r.m.leased[consumer], r.m.c.MaxInFlight-int(r.m.count[2]))
	var rec protocol.LeaseRecord
	var settled protocol.SettleRecord
	var filter Filter
	if r.batches {
		filter = Filter{KeyBatches: r.IntN(4) > 0, Detached: r.IntN(2) == 0}
	}
	met := r.q.Lease(request, filter, r.now, &rec, &settled)
	r.apply(&settled, func(x *modelMessage, s *protocol.Settled) bool {
		return x.state == protocol.StateReady && x.expireAt != 0 && x.expireAt <= r.now && s.At == r.died(s, uint64(r.now))
	})
	r.leased(&rec)
	got := r.granted(&rec, consumer, filter.KeyBatches, met&MetScanLimit == 0 && len(settled.Items) == 0)
	if got > max(room, 0) {
		r.fatalf("%d messages were handed out with room for %d", got, room)
	}
	if met&MetScanLimit == 0 && len(rec.Grants) < protocol.MaxGrants && len(settled.Items) < RecordItems { // after a full record, a consumer with room leases again
		r.left(&rec, got, room)
	}
}

func (r *modelCheck) leased(rec *protocol.LeaseRecord) {
	if len(rec.Grants) == 0 {
		return
	}
	body := rec.AppendTo(nil)
	at := r.now
	r.record(func(q *Queue) {
		var rec protocol.LeaseRecord
		if err := rec.Decode(body); err != nil {
			panic(err)
		}
		q.ApplyLease(&rec, at)
	})
}

// relet extends a lease that has ended. That succeeds unless others hold the message's key, or a limit is reached.
func (r *modelCheck) relet() {
	offset, end := r.stretch()
	for offset < end && (r.m.at(offset).state != protocol.StateReady || r.m.at(offset).attempts == 0) {
		offset++
	}
	if !r.batches || offset == end {
		return
	}
	x, consumer := r.m.at(offset), 1+r.Uint64N(4)
	want := r.m.leased[consumer] < r.m.c.ConsumerInFlight && int(r.m.count[protocol.StateLeased]) < r.m.c.MaxInFlight && !r.heldByDying(x)
	for _, o := range r.busy[x.key] {
		other := r.m.at(o)
		want = want && other.state == protocol.StateLeased && r.m.leases[other.lease].consumer == consumer && other.lane == x.lane
	}
	var rec protocol.LeaseRecord
	if got := r.q.Relet(LeaseRequest{Consumer: consumer, Holder: "late", Term: 3, Key: r.key}, offset, r.now, &rec); got != want {
		r.fatalf("offset %d, %+v, with %v held: relet = %t", offset, *x, r.busy[x.key], got)
	}
	r.leased(&rec)
	for _, g := range rec.Grants {
		if g.Base != offset || g.Attempt != x.attempts {
			r.fatalf("offset %d, %+v, is relet by %+v", offset, *x, g)
		}
		r.addLease(&rec, g)
		r.hold(offset, g)
	}
}

func (r *modelCheck) key(offset uint64) (uint64, bool) {
	return r.m.at(offset).key, r.m.at(offset).key != 0
}

// died returns the At of an item: the mark, if it begins to die.
func (r *modelCheck) died(s *protocol.Settled, at uint64) uint64 {
	if s.Verb == protocol.SettledDying {
		return r.q.Mark
	}
	return at
}

// addLease gives the model the lease of a grant, still without its messages.
func (r *modelCheck) addLease(rec *protocol.LeaseRecord, g protocol.Grant) {
	r.m.holder[rec.Consumer] = rec.Holder
	if r.m.leases[g.Lease] != nil || g.Lease>>48 != 3 || g.Records == 0 || g.Records > MaxLease {
		r.fatalf("lease %x of %d messages is not a new one", g.Lease, g.Records)
	}
	r.m.leases[g.Lease] = &modelLease{consumer: rec.Consumer, base: g.Base, size: uint64(g.Records), due: int64(rec.Deadline), deadline: int64(rec.Deadline)}
}

// hold puts a message into the lease of a grant.
func (r *modelCheck) hold(offset uint64, g protocol.Grant) {
	x := r.m.set(offset, protocol.StateLeased)
	x.lease, x.attempts = g.Lease, g.Attempt
	r.m.leased[r.m.leases[g.Lease].consumer]++
	if x.key != 0 && r.q.c.Ordered {
		r.busy[x.key] = append(r.busy[x.key], offset)
	}
}

// granted makes the model hand out what rec says. With batches, a message may follow the previous one of the call if they
// have the same key and lane. unhindered says that the call has neither expired a message nor run out of steps.
func (r *modelCheck) granted(rec *protocol.LeaseRecord, consumer uint64, batches, unhindered bool) (got int) {
	var firsts []uint64 // of each grant, unless it continues a batch
	var last [protocol.Lanes]uint64
	for _, g := range rec.Grants {
		r.addLease(rec, g)
		for o := g.Base; o < g.End(); o++ {
			x := r.m.at(o)
			if x.state != protocol.StateReady || x.attempts+1 != g.Attempt || x.lane != r.m.at(g.Base).lane || rec.Consumer != consumer {
				r.fatalf("offset %d, %+v, is handed out by %+v", o, *x, g)
			}
			previous := last[x.lane]
			joins := batches && previous != 0 && x.key != 0 && r.m.at(previous).key == x.key
			switch {
			case joins && r.nextOfKey(x) != o:
				r.fatalf("offset %d overtakes %d in its batch", o, r.nextOfKey(x))
			case joins && x.attempts+1 >= r.m.c.MaxAttempts:
				r.fatalf("offset %d has its last attempt behind %d", o, previous)
			case joins:
				r.joined++
			case len(r.busy[x.key]) > 0:
				r.fatalf("offset %d and %d of key %d are both held", o, r.busy[x.key], x.key)
			case r.q.c.Ordered && x.key != 0 && r.nextOfKey(x) != o:
				r.fatalf("offset %d overtakes %d", o, r.nextOfKey(x))
			case batches && unhindered && previous != 0:
				r.checkBatchEnd(previous)
			}
			if o == g.Base && !joins {
				firsts = append(firsts, o)
			}
			r.hold(o, g)
			last[x.lane] = o
			got++
		}
	}
	for _, first := range firsts { // nothing lower of the same lane, and key, was passed over
		for o := r.m.floor; o < first; o++ {
			x := r.m.at(o)
			if x.state == protocol.StateReady && x.lane == r.m.at(first).lane && !r.blocked(x) && (!r.q.c.Fair || x.key == r.m.at(first).key) {
				r.fatalf("offset %d was passed over by %d", o, first)
			}
		}
	}
	return got
}

// nextOfKey returns the first ready message with the key and the lane of x, or the end.
func (r *modelCheck) nextOfKey(x *modelMessage) uint64 {
	for o := r.m.floor; o < r.m.end(); o++ {
		if other := r.m.at(o); other.state == protocol.StateReady && other.key == x.key && other.lane == x.lane {
			return o
		}
	}
	return r.m.end()
}

// checkBatchEnd requires a reason why a call has turned to another key after the message at last.
func (r *modelCheck) checkBatchEnd(last uint64) {
	x := r.m.at(last)
	next := r.nextOfKey(x)
	if x.key == 0 || next == r.m.end() || r.m.at(next).attempts+1 >= r.m.c.MaxAttempts {
		return
	}
	others := 0
	for o := r.busy[x.key][0]; o < next; o++ {
		if other := r.m.at(o); other.state == protocol.StateReady && other.lane == x.lane {
			if others++; others > maxPassedOver || other.key == 0 {
				return
			}
		}
	}
	r.fatalf("the batch ends at %d without %d", last, next)
}

// blocked tells whether the key of x is held.
func (r *modelCheck) blocked(x *modelMessage) bool { return len(r.busy[x.key]) > 0 || r.heldByDying(x) }

// heldByDying tells whether a message that was dying at the last restart still holds the key of x.
func (r *modelCheck) heldByDying(x *modelMessage) bool {
	return r.q.c.Ordered && x.key != 0 && slices.ContainsFunc(r.dyingAtRestart, func(offset uint64) bool {
		return offset >= r.m.floor && r.m.at(offset).held() && r.m.at(offset).key == x.key
	})
}

// left looks at what Lease left: nothing that it could have handed out, and with strict lanes nothing higher.
func (r *modelCheck) left(rec *protocol.LeaseRecord, got, room int) {
	low := protocol.LaneCritical
	for _, g := range rec.Grants {
		low = max(low, r.m.at(g.Base).lane)
	}
	for o := r.m.floor; o < r.m.end(); o++ {
		x := r.m.at(o)
		if x.state == protocol.StateReady && !r.blocked(x) && (got < room || r.m.c.Strict && x.lane < low) {
			r.fatalf("offset %d, %+v, is left with room for %d more, and lane %s handed out", o, *x, room-got, low)
		}
	}
}

func (r *modelCheck) settle() {
	id, l := r.m.oneOf(r.Rand)
	it := protocol.SettleItem{Verb: protocol.SettleVerb(1 + r.IntN(6)), Lease: id, Base: l.base, Records: uint32(l.size)}
	if r.IntN(2) == 0 {
		it.Verb = protocol.SettleAck
	}
	if r.IntN(3) > 0 {
		it.Base += r.Uint64N(l.size)
		it.Records = 1 + uint32(r.Uint64N(l.size))
	}
	consumer := l.consumer
	switch r.IntN(40) {
	case 0:
		consumer = 1 + r.Uint64N(5)
	case 1:
		it.Verb = protocol.SettleVerb(r.IntN(8))
	case 2:
		it.Records = 0
	case 3:
		it.Base -= min(it.Base, r.Uint64N(3))
	case 4:
		it.Lease = r.Uint64N(1000)
	case 5:
		it.Millis = math.MaxUint32 - 1
	}
	it.Reason = "why"
	if it.Verb == protocol.SettleNack {
		it.Millis = []uint32{0, 1, 50, protocol.BackoffMillis}[r.IntN(4)]
	}
	if it.Verb == protocol.SettleSnooze {
		it.Millis = []uint32{0, 1, 50}[r.IntN(3)]
	}
	var rec protocol.SettleRecord
	want := r.m.expect(consumer, &it)
	before := r.q.Counts()
	err := r.q.Settle(consumer, &it, r.now, &rec)
	if want != protocol.OK {
		if !errors.Is(err, want) || len(rec.Items) > 0 || r.q.Counts() != before {
			r.fatalf("%+v of consumer %d: %v, want %v", it, consumer, err, want)
		}
		return
	}
	if err != nil || len(rec.Items) != 1 {
		r.fatalf("%+v of consumer %d: %v, %d items", it, consumer, err, len(rec.Items))
	}
	s := rec.Items[0]
	if it.Verb == protocol.SettleExtend {
		l.due = int64(s.At)
		l.deadline = l.due
	} else if s.Base != it.Base || s.Records != it.Records {
		r.fatalf("%+v gives %+v", it, s)
	}
	r.apply(&rec, func(x *modelMessage, s *protocol.Settled) bool { return r.outcome(&it, x, s) })
}

// outcome tells whether s is what it must be for one message.
func (r *modelCheck) outcome(it *protocol.SettleItem, x *modelMessage, s *protocol.Settled) bool {
	fatal := r.m.c.MaxAttempts > 0 && x.attempts >= r.m.c.MaxAttempts
	death := protocol.SettledDead
	if r.m.c.DeadLetters {
		death = protocol.SettledDying
	}
	switch it.Verb {
	case protocol.SettleAck:
		return s.Verb == protocol.SettledAcked
	case protocol.SettleRelease:
		return s.Verb == protocol.SettledReleased
	case protocol.SettleSnooze:
		return s.Verb == protocol.SettledSnoozed && s.Attempts == x.attempts-1 && int64(s.At) == r.now+int64(it.Millis)*1e6
	case protocol.SettleDead:
		return s.Verb == death && s.Reason == "rejected: why"
	case protocol.SettleNack:
		if fatal {
			return s.Verb == death && s.Reason == "max-attempts: why"
		}
		if s.Verb != protocol.SettledRetry || it.Millis == protocol.BackoffMillis {
			return s.Verb == protocol.SettledRetry && (s.At == 0) == (r.m.c.BackoffMin == 0)
		}
		return it.Millis == 0 && s.At == 0 || int64(s.At) == r.now+int64(it.Millis)*1e6
	}
	return false
}

func (r *modelCheck) tick() {
	switch r.IntN(20) {
	case 0:
		r.now -= r.Int64N(60)
	default:
		r.now += r.Int64N(30)
	}
	if r.IntN(3) > 0 {
		return
	}
	for more := true; more; {
		var rec protocol.SettleRecord
		most := 1 + r.IntN(5)
		if r.IntN(2) == 0 {
			most = 1000
		}
		more = r.q.Tick(r.now, most, nil, &rec)
		now := r.now
		r.record(func(q *Queue) { q.endDueDelays(now, most) }) // pauses end unlogged
		for o := r.m.floor; o < r.m.end(); o++ {
			if x := r.m.at(o); !more && x.state == protocol.StateRetrying && !x.dying && x.due <= r.now {
				r.m.set(o, protocol.StateReady)
				r.unlock(o)
			}
		}
		r.apply(&rec, func(x *modelMessage, s *protocol.Settled) bool {
			l := r.m.leases[x.lease]
			last := r.m.c.MaxAttempts > 0 && x.attempts >= r.m.c.MaxAttempts
			return x.state == protocol.StateLeased && x.lease == s.Lease && l.due <= r.now && last == (s.Verb != protocol.SettledLost)
		})
	}
	for o := r.m.floor; o < r.m.end(); o++ {
		if x := r.m.at(o); x.state == protocol.StateLeased && r.m.leases[x.lease].due <= r.now {
			r.fatalf("lease of %d has not ended at %d", o, r.now)
		}
	}
	if r.q.Next() <= r.now {
		r.fatalf("next at %d, now %d", r.q.Next(), r.now)
	}
}

// stretch returns some offsets from the floor on.
func (r *modelCheck) stretch() (uint64, uint64) {
	base := r.m.floor + r.Uint64N(r.m.end()-r.m.floor+1)
	return base, min(r.m.end(), base+r.Uint64N(12+r.backlog/80))
}

func (r *modelCheck) expire() {
	base, end := r.stretch()
	want := 0
	for o := base; o < end; o++ {
		if x := r.m.at(o); x.state == protocol.StateReady || x.state == protocol.StateRetrying && !x.dying {
			want++
		}
	}
	var rec protocol.SettleRecord
	if next := r.q.Expire(base, end, r.now, &rec); next != end {
		r.fatalf("expire stopped at %d of %d", next, end)
	}
	for _, s := range rec.Items {
		want -= int(s.Records)
	}
	if want != 0 {
		r.fatalf("%d messages did not expire", want)
	}
	r.apply(&rec, func(x *modelMessage, s *protocol.Settled) bool {
		return (x.state == protocol.StateReady || x.state == protocol.StateRetrying && !x.dying) &&
			(s.Verb == protocol.SettledExpired) == !r.m.c.DeadExpired
	})
}

func (r *modelCheck) purge() {
	end, before := min(r.m.end(), r.q.Floor()+r.Uint64N(40)), r.q.Counts()
	var rec protocol.SettleRecord
	n := r.q.Purge(end, r.now, &rec)
	r.q.FreeKeptKeys()
	r.apply(&rec, func(x *modelMessage, s *protocol.Settled) bool {
		return x.state < protocol.StateAcked && (s.Verb == protocol.SettledDead) == x.dying &&
			(s.Lease != 0) == (x.state == protocol.StateLeased)
	})
	if after := r.q.Counts(); r.q.Floor() < end || n != after.Expired+after.Dead-before.Expired-before.Dead {
		r.fatalf("a purge up to %d settled %d messages and left the floor at %d", end, n, r.q.Floor())
	}
}

func (r *modelCheck) operate() {
	offset := r.m.floor + r.Uint64N(r.m.end()-r.m.floor+1)
	var x modelMessage
	if offset < r.m.end() {
		x = *r.m.at(offset)
	}
	retrying := x.state == protocol.StateRetrying && !x.dying
	var rec protocol.SettleRecord
	done, want := false, retrying || x.state == protocol.StateReady
	switch r.IntN(3) {
	case 0:
		done, want = r.q.RetryNow(offset, "retried", r.now, &rec), retrying
	case 1:
		done = r.q.Reject(offset, "moved", &rec)
	default:
		done = r.q.Discard(offset, "purged", r.now, &rec)
	}
	if done != want {
		r.fatalf("offset %d, %+v: done = %t", offset, x, done)
	}
	r.apply(&rec, func(_ *modelMessage, s *protocol.Settled) bool { return s.Base == offset && s.Records == 1 })
}

func (r *modelCheck) buryOrTrim() {
	if r.IntN(2) == 0 {
		base, end := r.stretch()
		var rec protocol.SettleRecord
		if next := r.q.Bury(base, end, "poison", &rec); next != end {
			r.fatalf("bury stopped at %d of %d", next, end)
		}
		r.apply(&rec, func(x *modelMessage, s *protocol.Settled) bool {
			return x.state < protocol.StateAcked && s.Verb == protocol.SettledDead && (s.Lease != 0) == (x.state == protocol.StateLeased)
		})
		for o := base; o < end; o++ {
			if r.m.at(o).state < protocol.StateAcked {
				r.fatalf("offset %d is not buried", o)
			}
		}
		return
	}
	start := min(r.m.end(), r.m.floor+r.Uint64N(10))
	r.q.Trim(start)
	r.q.FreeKeptKeys()
	r.record(func(q *Queue) { q.Trim(start) })
	for o := r.m.floor; o < start; o++ {
		if x := r.m.at(o); x.state < protocol.StateAcked {
			r.m.set(o, protocol.StateExpired)
			r.unlock(o)
		}
	}
}

func (r *modelCheck) died1() {
	r.q.Mark += r.Uint64N(3)
	for _, d := range r.q.Dying(1+r.IntN(3), nil) {
		if x := r.m.at(d.Offset); !x.dying || x.attempts != d.Attempts || d.Reason == "" {
			r.fatalf("%+v is not dying: %+v", d, *x)
		}
		var rec protocol.SettleRecord
		if !r.q.Died(d.Offset, &rec) || r.q.Died(d.Offset, &rec) {
			r.fatalf("offset %d did not die", d.Offset)
		}
		r.apply(&rec, func(x *modelMessage, s *protocol.Settled) bool { return x.dying && s.Verb == protocol.SettledDead })
	}
}

func (r *modelCheck) come() {
	consumer := 1 + r.Uint64N(4)
	if r.IntN(2) == 0 {
		held := r.q.Disconnect(consumer, r.now, 20, 20)
		r.leasesOf(consumer, held, func(l *modelLease) { l.due = min(l.due, r.now+20) })
		return
	}
	var rec protocol.SettleRecord
	held := r.q.Resume(consumer, r.now, &rec)
	r.leasesOf(consumer, held, func(l *modelLease) {
		l.deadline = max(l.deadline, r.now+min(r.m.c.Visibility, minResumedLease))
		l.due = l.deadline
	})
	r.settled(&rec)
}

func (r *modelCheck) leasesOf(consumer uint64, held int, f func(*modelLease)) {
	for o := r.m.floor; o < r.m.end(); o++ {
		if x := r.m.at(o); x.state == protocol.StateLeased && r.m.leases[x.lease].consumer == consumer {
			f(r.m.leases[x.lease])
			held--
		}
	}
	if held != 0 {
		r.fatalf("consumer %d holds %d more than it has", consumer, held)
	}
}

// restore restores the queue from either form of its snapshot.
func (r *modelCheck) restore() (*Queue, error) {
	var p Priorities
	if r.IntN(4) == 0 {
		return p.Restore(r.q.AppendSnapshot(nil), r.q.c)
	}
	if shared := r.q.shared.AppendSnapshot(nil); len(shared) > 0 {
		require.NoError(r.T, p.Load(shared))
	}
	return p.Restore(r.q.AppendSharedSnapshot(nil), r.q.c)
}

// restart goes on with a machine that was restored, or replayed from the beginning.
func (r *modelCheck) restart(replay bool) {
	q, err := r.restore()
	if replay {
		q = new(Priorities).New(r.q.generation, r.q.start, r.q.c)
		for _, l := range r.log {
			l(q)
		}
	} else if err != nil {
		r.fatalf("restore: %v", err)
	}
	q.Mark = r.q.Mark
	if string(q.AppendSnapshot(nil)) != string(r.q.AppendSnapshot(nil)) {
		r.fatalf("restarted (replay: %v) it is another machine", replay)
	}
	r.dyingAtRestart = nil
	q.FreeKeptKeys()
	q.Holding(func(offset uint64) {
		if r.m.at(offset).dying {
			r.dyingAtRestart = append(r.dyingAtRestart, offset)
		}
		if key := r.m.at(offset).key; key != 0 {
			q.Lock(offset, key)
		}
	})
	for _, l := range r.m.leases { // Disconnect is volatile
		l.due = l.deadline
	}
	r.q = q
}

// check compares account, floor, and now and then everything.
func (r *modelCheck) check(step int) {
	if c := r.q.Counts(); c != r.m.counts() || !c.Balanced() || c.Filtered() != 0 || r.q.Floor() != r.m.floor {
		r.fatalf("step %d: %+v at %d, want %+v at %d", step, c, r.q.Floor(), r.m.counts(), r.m.floor)
	}
	if step%16 != 0 {
		return
	}
	r.checkOldest(step)
	if got, want := r.q.DyingCount(), len(r.q.Dying(math.MaxInt, nil)); got != uint64(want) {
		r.fatalf("step %d: %d messages count as dying, want %d", step, got, want)
	}
	if string(r.q.AppendSnapshot(nil)) != string(r.shadow.AppendSnapshot(nil)) {
		r.fatalf("step %d: the replayed machine is another one", step)
	}
	items, next := r.q.Peek(protocol.StateAny, 0, math.MaxInt, nil)
	if next != protocol.NoStop {
		r.fatalf("peek is not at its end")
	}
	for o := r.m.floor; o < r.m.end(); o++ {
		x := r.m.at(o)
		if x.state >= protocol.StateAcked {
			continue
		}
		want := protocol.PeekItem{Offset: o, State: x.state, Attempts: x.attempts}
		switch {
		case x.state == protocol.StateLeased:
			l := r.m.leases[x.lease]
			want.Lease, want.At, want.Holder = x.lease, uint64(l.due), r.m.holder[l.consumer]
		case x.state == protocol.StateRetrying && !x.dying:
			want.At = uint64(x.due)
		}
		if len(items) == 0 || items[0] != want {
			r.fatalf("step %d: %+v, want %+v", step, items[:min(len(items), 1)], want)
		}
		items = items[1:]
	}
	if len(items) != 0 {
		r.fatalf("step %d: %+v should be settled", step, items[0])
	}
}

// TestQueueMatchesPerMessageModel lets random operations loose on the machine, the naive model, and a
// machine that is told the records alone: all three agree at every step.
func TestQueueMatchesPerMessageModel(t *testing.T) {
	base := Config{Visibility: 60, BackoffMin: 10, BackoffMax: 40, Jitter: 50, Seed: 1, MaxAttempts: 3, MaxInFlight: 100, ConsumerInFlight: 60, DeadLetters: true}
	kinds := map[string]func(c *Config){
		"usual":        func(*Config) {},
		"strict":       func(c *Config) { c.Strict = true },
		"dead expired": func(c *Config) { c.DeadExpired = true },
		"no dead letters, no pause": func(c *Config) {
			c.DeadLetters, c.BackoffMin, c.BackoffMax, c.MaxAttempts = false, 0, 0, 0
		},
		"ordered":               func(c *Config) { c.Ordered = true },
		"fair":                  func(c *Config) { c.Ordered, c.Fair = true, true },
		"key batches":           func(c *Config) { c.Ordered = true },
		"key batches, no pause": func(c *Config) { c.Ordered, c.BackoffMin, c.BackoffMax, c.MaxAttempts = true, 0, 0, 5 },
	}
	seed := soak.Seed(t)
	for name, change := range kinds {
		for _, backlog := range []uint64{120, 900, 12_000} {
			t.Run(fmt.Sprint(name, " ", backlog), func(t *testing.T) {
				t.Parallel()
				c := base
				change(&c)
				usual := map[uint64]int{120: 12_000, 900: 2_000, 12_000: 100}[backlog]
				c.MaxInFlight = max(c.MaxInFlight, int(backlog)/2)
				c.ConsumerInFlight = max(c.ConsumerInFlight, int(backlog)/4)
				if raceEnabled {
					usual /= 10
				}
				randomRun(t, c, strings.HasPrefix(name, "key batches"), seed, backlog, soak.Steps(t, usual))
			})
		}
	}
}

func randomRun(t *testing.T, c Config, batches bool, seed, backlog uint64, steps int) {
	const start = 1<<18 - 5000 // a page ends soon
	r := &modelCheck{T: t, Rand: rand.New(rand.NewPCG(seed, backlog)), q: new(Priorities).New(5, start, c), shadow: New(5, start, c), m: newModel(start, c),
		now: 1000, backlog: backlog, busy: map[uint64][]uint64{}, batches: batches}
	operations := []struct {
		name string
		odds int
		do   func()
	}{
		{"extend", 16, r.extend}, {"lease", 24, r.lease}, {"settle", 40, r.settle}, {"tick", 12, r.tick}, {"expire", 2, r.expire},
		{"bury or trim", 1, r.buryOrTrim}, {"purge", 1, r.purge}, {"operate", 4, r.operate}, {"died", 4, r.died1}, {"disconnect or resume", 2, r.come},
		{"restore", 1, func() { r.restart(false) }}, {"relet", 4, r.relet},
	}
	var lot []int
	for i, o := range operations {
		lot = append(lot, slices.Repeat([]int{i}, o.odds)...)
	}
	for step := range steps {
		o := operations[lot[r.IntN(len(lot))]]
		r.what = o.name
		o.do()
		r.check(step)
		switch {
		case step%1000 == 999: // a snapshot, and the records behind it
			shadow, err := Restore(r.q.AppendSnapshot(nil), c)
			require.NoError(t, err)
			r.shadow = shadow
		case step == steps/4:
			r.what = "replay"
			r.restart(true)
		}
	}
	if least := uint64(steps / 40); least > 0 { // a run of a few steps need not come to an ack
		require.Greater(t, r.m.count[protocol.StateAcked], least)
		require.Equal(t, batches, r.joined > 0)
	}
}
