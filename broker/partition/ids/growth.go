package ids

import (
	"fmt"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/ids/idstate"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// After a topic has gained partitions, the repeat of a message can reach another partition than its first copy. For a
// while, a partition therefore asks others before it stores a message with an ID:
//
//	claim the IDs ──▶ ask the others ──▶ append ──▶ release the claims
//
// A partition that is asked looks at its claims first, and then at its table. Of two copies that arrive in different
// partitions at once, at least one thus learns of the other.
const (
	// switchTime is how long after the change a producer may still choose among the former number of partitions.
	switchTime = time.Minute
	// settleTime adds a margin for clocks that differ. After it, every ID is stored in the partition to which it now
	// belongs.
	settleTime = switchTime + 30*time.Second
)

// GrowthTime returns the time to store for a change that adds partitions now.
func GrowthTime(clock clusterapi.Clock) int64 { return max(clock.Latest(), clock.Reference()) }

// sinceGrowth returns the least and the most time that can have passed since the topic last gained partitions. They
// differ if the clock was set. grown is false if the topic never did.
func sinceGrowth(in *env.Scope) (least, most time.Duration, grown bool) {
	at, clock := in.Topic.Settings().GrownAt, in.Node.Time
	if at == 0 {
		return 0, 0, false
	}
	return env.Age(at, min(clock.Now(), clock.Reference())), env.Age(at, GrowthTime(clock)), true
}

// MayBeElsewhere reports whether the topic's partitions may remember IDs that now belong to another one.
func MayBeElsewhere(in *env.Scope) bool {
	window := in.Topic.Settings().IDWindow
	least, _, grown := sinceGrowth(in)
	return grown && window > 0 && least < settleTime+window
}

// Settled reports whether the topic's partitions have stopped storing IDs that belong to another one.
func Settled(in *env.Scope) bool {
	least, _, _ := sinceGrowth(in)
	return least >= settleTime
}

// PartitionsToAsk returns n such that only the partitions 0 to n-1 can have a copy of a message that was routed to this
// one. If two copies are in different partitions, one of them was routed for an earlier number of partitions, and so is
// in a partition that existed before the growth. Usually it is therefore enough to ask those. Until the topic has
// settled, however, the arriving copy may be the one that was routed the old way, so an old partition asks all.
func PartitionsToAsk(in *env.Scope) int {
	s := in.Topic.Settings()
	mayBeMisplaced := int(in.Number) < s.GrownFrom && !Settled(in)
	if s.GrownFrom == 0 || mayBeMisplaced {
		return s.Partitions
	}
	return s.GrownFrom
}

// CheckRouting refuses a run whose producer chose among another number of partitions than the topic has, because the
// repeats of its messages would go elsewhere. Just after the topic has grown, a lower number is still accepted.
func (r *Run) CheckRouting(in *env.Scope) error {
	s := in.Topic.Settings()
	if !r.Routed() || s.IDWindow <= 0 {
		return nil
	}
	_, most, grown := sinceGrowth(in)
	maySwitch := grown && most < switchTime
	partitions := uint32(s.Partitions)
	var routed uint32
	switch {
	case r.mostPartitions > partitions:
		routed = r.mostPartitions
	case r.fewestPartitions < partitions && !maySwitch:
		routed = r.fewestPartitions
	default:
		return nil
	}
	return &protocol.Error{Code: protocol.UnknownPartition, Setting: "partitions", Hint: "nothing was stored; send it again",
		Detail: fmt.Sprintf("a message with an ID was routed for %s, but the topic has %d", display.Count(routed, "partition"), partitions)}
}

// Routed reports whether the producer chose the partition of any message by its key or ID. The ID of a message that
// names its partition counts only there.
func (r *Run) Routed() bool { return r.mostPartitions != 0 }

// MostPartitions returns the highest number of partitions among which the producer chose.
func (r *Run) MostPartitions() uint32 { return r.mostPartitions }

// Query asks about the IDs of some messages. It is a sequence of idstate.Probe.
type Query []byte

// maxProbes bounds a Query, and so the time for which a partition is locked to answer it.
const maxProbes = 4096

// Original is an earlier message with an ID that a Query asks about.
type Original struct {
	Probe     int // its number in the Query
	Partition uint32
	Position  idstate.Position
	Verdict   idstate.Verdict // Repeat or Conflict
}

// Answer is what one or more partitions know of a Query.
type Answer struct {
	Originals []Original `json:",omitempty"`
	Claimed   bool       `json:",omitempty"` // one of the IDs is about to be stored, so the Query must be repeated
}

// Add adds the answer of other partitions.
func (a *Answer) Add(other Answer) {
	a.Originals = append(a.Originals, other.Originals...)
	a.Claimed = a.Claimed || other.Claimed
}

// Find returns the messages of this partition that have the IDs of q. The caller has removed the expired IDs.
func (m *Window) Find(q Query) (found []Original) {
	for i, probe := range idstate.Probes(q) {
		if verdict, at := m.Table.Find(probe); verdict != idstate.New {
			found = append(found, Original{Probe: i, Partition: m.Number, Position: at, Verdict: verdict})
		}
	}
	return found
}

// claims are the IDs that the publishes of a partition are asking about, or are about to append.
type claims struct {
	mu     sync.Mutex
	probes map[idstate.ID]int // how many claim each ID
}

// change adds n to the claims of the IDs of q.
func (c *claims) change(q Query, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.probes == nil {
		c.probes = map[idstate.ID]int{}
	}
	for _, probe := range idstate.Probes(q) {
		id := probe.ID()
		c.probes[id] += n
		if c.probes[id] == 0 {
			delete(c.probes, id)
		}
	}
	if len(c.probes) == 0 {
		c.probes = nil // a map keeps its memory
	}
}

// Claimed reports whether a publish of this partition is about to store one of the IDs of q. Call it before Window.Find,
// because a claim is released once its ID is in the table.
func (s *Shared) Claimed(q Query) bool {
	s.claims.mu.Lock()
	defer s.claims.mu.Unlock()
	for _, probe := range idstate.Probes(q) {
		if s.claims.probes[probe.ID()] > 0 {
			return true
		}
	}
	return false
}

// ClaimAndAsk notes which messages of the run have their originals in another partition. here is the number of this
// partition. ask returns the combined answer of this partition and those that PartitionsToAsk selects. ClaimAndAsk
// reports false if another partition is about to store one of the IDs, and the caller then tries again. Otherwise the
// IDs stay claimed until Release.
func (r *Run) ClaimAndAsk(here uint32, shared *Shared, ask func(Query) (Answer, error)) (done bool, err error) {
	r.releaseClaims()
	r.claimedIn = shared
	for first := 0; first < len(r.records); first += maxProbes {
		records := r.records[first:min(first+maxProbes, len(r.records))]
		q := make(Query, 0, len(records)*idstate.ProbeBytes)
		for i := range records {
			q = records[i].probe.AppendTo(q)
		}
		shared.claims.change(q, +1)
		r.claimed = append(r.claimed, q)
		answer, err := ask(q)
		if err != nil || answer.Claimed {
			r.releaseClaims()
			return false, err
		}
		chooseOriginals(records, answer.Originals, here)
	}
	return true, nil
}

// chooseOriginals marks the routed records whose original is in another partition than here. Several partitions can
// have an ID, if it was used with several keys. A repeat then counts before a conflict, and this partition before others.
func chooseOriginals(records []offered, originals []Original, here uint32) {
	rank := func(o Original) (n int) {
		if o.Verdict == idstate.Repeat {
			n += 2
		}
		if o.Partition == here {
			n++
		}
		return n
	}
	best := map[int]Original{}
	for _, o := range originals {
		if other, found := best[o.Probe]; !found || rank(o) > rank(other) {
			best[o.Probe] = o
		}
	}
	for i := range records {
		record := &records[i]
		o, found := best[i]
		record.elsewhere = found && record.routed && o.Partition != here
		if record.elsewhere {
			record.verdict, record.partition, record.position = o.Verdict, o.Partition, o.Position
		}
	}
}

func (r *Run) releaseClaims() {
	for _, q := range r.claimed {
		r.claimedIn.claims.change(q, -1)
	}
	r.claimed, r.claimedIn = nil, nil
}
