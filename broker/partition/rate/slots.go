package rate

import (
	"math"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/protocol"
)

// This file shares a queue's max_in_flight among its partitions. One slot is one leased message.
//
// No partition keeps a central count, so there is nothing to recover after a failover. A partition that needs more
// slots first claims them. It then asks all the others how many they have (a count), and keeps as much of its claim as
// fits. If two partitions do so at once, at least one sees the other's claim. A partition keeps its slots for later
// leases, so a queue that stays below its limit rarely needs a count.
//
// If too few are free, the partition joins a line and counts again. That second count takes the unused slots away from
// every partition that is not ahead of it in the line. While any partition waits, a slot serves for one lease only, so
// the partitions take turns.

const (
	// shortestWait is the pause before consumers ask again after they have lost a race for a slot, ns.
	shortestWait = int64(5 * time.Millisecond)
	// longestWait is how long a partition waits to be told of a free slot before it asks again, and how late it may then ask
	// without losing its place, ns. It grows by waitPerPartition in a topic with many partitions, where counting costs more.
	longestWait      = int64(500 * time.Millisecond)
	waitPerPartition = int64(5 * time.Millisecond)
	// failover is how long a partition that does not answer is assumed to have all the slots that seem free, ns.
	failover = int64(10 * time.Second)
)

// Slots is what one partition has of the limit. It is part of the partition's locked state, and is not logged. Its times
// are ns since 1970.
type Slots struct {
	gate *SlotGate // nil until a consumer joins

	limit, partitions int // 0 = the limit is not shared

	allowed  int  // leases that the partition may have without counting
	claimed  int  // during a count, the most that allowed may become; 0 = the claim was lost
	counting bool // between Claim and Settle
	freed    bool // a slot was freed during the count

	ticket uint64 // its place in the line; 0 = none
	until  int64  // when it loses that place
	wake   int64  // when its consumers may ask again; 0 = they are not held back

	contested  bool // another partition may be waiting
	visited    bool // a waiting partition has counted since BeginPassOn
	seen       int  // the leases at the last call of ShouldPassOn
	mustPassOn bool // it has given up slots or a claim since then

	missingSince int64 // since when counts have been incomplete; 0 = the last was complete
}

// SlotGate is the part of Slots that consumers use without the lock.
type SlotGate struct {
	Covers   atomic.Int64  // the result of Slots.Covers when the lock was last released
	Claiming chan struct{} // capacity 1; held from Claim to Settle, so that there is one claim at a time
}

// Gate returns the gate for a consumer that joins.
func (s *Slots) Gate() *SlotGate {
	if s.gate == nil {
		s.gate = &SlotGate{Claiming: make(chan struct{}, 1)}
	}
	return s.gate
}

// UpdateGate is called before the lock is released.
func (s *Slots) UpdateGate(leased int) {
	if s.gate != nil {
		s.gate.Covers.Store(int64(s.Covers(leased)))
	}
}

// Configure sets the limit and the number of partitions that share it, or 0 for both if it is not shared. A change
// voids what the partition had.
func (s *Slots) Configure(limit, partitions int) {
	if limit == s.limit && partitions == s.partitions {
		return
	}
	s.limit, s.partitions = limit, partitions
	s.allowed, s.claimed = 0, 0
	if s.Shared() && s.generous() {
		s.allowed = limit / partitions
	}
}

// Shared reports whether the partition shares its limit with others.
func (s *Slots) Shared() bool { return s.partitions > 0 }

// generous reports whether the limit is at least the default, which only guards against runaway workers and must not
// delay any. A partition then begins with an equal share, and never waits for one that does not answer.
func (s *Slots) generous() bool { return uint64(s.limit) >= protocol.SettingMaxInFlight.Spec().Default }

// Room returns how many more messages the partition may lease without counting.
func (s *Slots) Room(leased int) int {
	if !s.Shared() {
		return math.MaxInt
	}
	return max(0, s.allowed-leased)
}

// Covers returns the largest request that the partition serves without asking the others for slots. With a generous
// limit, any free slot is enough, and a larger request is served only in part.
func (s *Slots) Covers(leased int) int {
	room := s.Room(leased)
	if room > 0 && s.generous() {
		return math.MaxInt
	}
	return room
}

// HoldsBack reports whether the partition's consumers must wait for a slot.
func (s *Slots) HoldsBack(leased int, now int64) bool { return now < s.wake && s.Room(leased) == 0 }

// Waiting reports whether the partition is in the line.
func (s *Slots) Waiting(now int64) bool { return s.ticket != 0 && (s.counting || now < s.until) }

// Ticket returns the partition's place in the line, or 0.
func (s *Slots) Ticket(now int64) uint64 {
	if !s.Waiting(now) {
		return 0
	}
	return s.ticket
}

// Claim begins a count, for want more leases. The claim includes some spare slots, which save later counts.
func (s *Slots) Claim(leased, want int, now int64) {
	s.ticket = s.Ticket(now)
	spare := s.limit / (2 * s.partitions)
	s.claimed = min(leased+want+spare, s.limit)
	s.counting, s.freed, s.contested = true, false, false
}

// Settle ends a count with the answer of the other partitions, and keeps as much of the claim as fits. again means that
// the partition has joined the line, and must count once more to get the slots that others do not use.
func (s *Slots) Settle(others clusterapi.SlotCount, leased, want int, now int64) (again bool) {
	fits := min(s.claimed, s.limit-others.Taken-others.Owed)
	awaitsMissing := s.awaitsMissing(others.Missing, now)
	if awaitsMissing {
		fits = 0
	}
	s.allowed = max(s.allowed, fits)
	s.counting, s.claimed = false, 0
	s.contested = s.contested || others.Waiting > 0

	patience := max(longestWait, int64(s.partitions)*waitPerPartition)
	s.until, s.wake = now+2*patience, 0
	if s.ticket == 0 && s.Room(leased) < want {
		s.ticket = others.LastTicket + 1
		return true
	}
	if s.Room(leased) > 0 {
		return false
	}
	s.wake = now + patience
	if s.freed {
		s.wake = now + shortestWait
	}
	s.mustPassOn = !awaitsMissing // its claim may have hidden a free slot from the others
	return false
}

// awaitsMissing reports whether the partition must not get more slots, because some partitions did not answer and their
// jobs may still be running. That ends after the time for a failover, so that a lost partition does not stop the rest.
func (s *Slots) awaitsMissing(missing int, now int64) bool {
	if missing == 0 || s.generous() {
		s.missingSince = 0
		return false
	}
	// After a pause in the counts, the partitions may be missing for another reason.
	if paused := now > s.until+failover; s.missingSince == 0 || paused {
		s.missingSince = now
	}
	return now-s.missingSince < failover
}

// Answer replies to another partition that is counting the slots. own is this partition's place in the line, and asker
// is the other's place. If the asker waits and this partition is not ahead of it, this one gives up its unused slots.
func (s *Slots) Answer(own, asker clusterapi.SlotTurn, leased int, now int64) clusterapi.SlotCount {
	ahead := own.Before(asker)
	if asker.Ticket != 0 {
		s.contested, s.visited = true, true
		if !ahead {
			s.allowed, s.claimed = 0, 0
		}
	}
	count := clusterapi.SlotCount{Taken: max(leased, s.allowed, s.claimed), LastTicket: own.Ticket}
	if own.Ticket == 0 {
		return count
	}
	count.Waiting = 1
	hasNone := count.Taken == leased
	if ahead && hasNone {
		count.Owed = 1
	}
	if s.counting || s.HoldsBack(leased, now) {
		count.Next = own
	} else if hasNone {
		count.Called = 1
	}
	return count
}

// EndTurn is called when the partition has had the chance to use its slots. It leaves the line.
func (s *Slots) EndTurn() {
	if s.contested {
		s.allowed, s.mustPassOn = 0, true
	}
	if !s.counting {
		s.ticket = 0
	}
}

// RetrySoon makes the consumers ask again in a moment, unless they are waiting already. It is for a lease that finds no
// slot although it was not refused one.
func (s *Slots) RetrySoon(now int64) {
	if now >= s.wake {
		s.wake = now + shortestWait
	}
}

// Freed ends the wait of the consumers, because a slot is free.
func (s *Slots) Freed() { s.wake, s.freed = 0, true }

// ShouldPassOn reports whether, since the last call, the partition may have freed a slot for which another one is
// waiting.
func (s *Slots) ShouldPassOn(leased int) bool {
	wanted := s.contested || s.wake != 0
	should := s.mustPassOn || wanted && leased < s.seen
	s.seen, s.mustPassOn = leased, false
	return should
}

// BeginPassOn is called before the count for NextInLine.
func (s *Slots) BeginPassOn() { s.visited = false }

// NextInLine returns the partition that is to be told of a free slot, if there is one. all is the combined answer of
// all partitions to a count.
func (s *Slots) NextInLine(all clusterapi.SlotCount) (partition uint32, found bool) {
	if all.Waiting == 0 && !s.visited {
		s.contested = false
	}
	return all.Next.Partition, all.Next.Ticket != 0 && all.Taken+all.Called < s.limit
}

// Next returns when consumers that were held back are to be woken, or math.MaxInt64.
func (s *Slots) Next() int64 {
	if s.wake == 0 {
		return math.MaxInt64
	}
	return s.wake
}

// EndWait clears a wait that is over, so that Next no longer asks for the timer.
func (s *Slots) EndWait(now int64) {
	if s.wake <= now {
		s.wake = 0
	}
}

// Shift moves the times after the system clock was set by that many ns.
func (s *Slots) Shift(by int64) {
	for _, at := range []*int64{&s.until, &s.wake, &s.missingSince} {
		if *at != 0 {
			*at += by
		}
	}
}
