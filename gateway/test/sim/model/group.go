package model

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/test/sim/model"
)

// Group is the history of a consumer group.
type Group struct {
	Ownerships   []*Ownership // in the order of their starts
	Observations []Observation
}

// Ownership is the time in which a member believes that it owns a partition.
type Ownership struct {
	Member     int
	Partition  uint32
	Start, End time.Duration
	Read       []Reading
	Commits    []*Commit
}

// Reading is a record that a member has read.
type Reading struct {
	Record
	At time.Duration
}

// Commit is the commit of one partition. Its call includes the client's retries.
type Commit struct {
	model.Call
	Offset uint64
}

// Observation is a committed offset that a client has seen. It is 0 if there was none.
type Observation struct {
	model.Address
	Start, End time.Duration
}

// Uncommitted returns the member's position, and whether no commit of it was confirmed.
func (o *Ownership) Uncommitted() (next uint64, uncommitted bool) {
	if len(o.Read) == 0 {
		return 0, false
	}
	next = o.Read[len(o.Read)-1].Offset + 1
	return next, !slices.ContainsFunc(o.Commits, func(c *Commit) bool { return c.Outcome == model.Done && c.Offset == next })
}

// CommittedByOwnerSince reports whether a member that got the partition after t has a confirmed commit.
func (g *Group) CommittedByOwnerSince(partition uint32, t time.Duration) bool {
	confirmed := func(c *Commit) bool { return c.Outcome == model.Done }
	return slices.ContainsFunc(g.Ownerships, func(o *Ownership) bool {
		return o.Partition == partition && o.Start > t && slices.ContainsFunc(o.Commits, confirmed)
	})
}

// Check requires that members continue at the committed offsets, skip nothing, and do not share partitions.
func (g *Group) Check(log *Log, c model.Conditions) (v model.Verdict) {
	for i, o := range g.Ownerships {
		v = append(v, g.checkReadings(o, log)...)
		for _, earlier := range g.Ownerships[:i] {
			shared := earlier.Partition == o.Partition && earlier.Member != o.Member && earlier.End > o.Start
			v.Require(!shared || !c.Calm(o.Start), "group/exclusive", "partition %d got a second owner at %v", o.Partition, o.Start)
		}
	}
	for _, seen := range g.Observations {
		v.Require(g.allows(seen), "group/committed", "the committed offset was %v from %v to %v", seen.Address, seen.Start, seen.End)
	}
	return v
}

func (g *Group) checkReadings(o *Ownership, log *Log) (v model.Verdict) {
	if len(o.Read) == 0 {
		return nil
	}
	records, first := log.partition(o.Partition), o.Read[0]
	at := slices.Index(records, first.Record)
	for i, r := range o.Read {
		if at < 0 || at+i >= len(records) || records[at+i] != r.Record {
			v.Require(false, "group/gap", "at %v, a member got record %d at %v, which is not the next one", r.At, r.Number, r.Address)
			return v
		}
	}
	start := Observation{Address: model.Address{Partition: o.Partition}, Start: o.Start, End: first.At}
	if at > 0 {
		start.Offset = records[at-1].Offset + 1
	}
	v.Require(g.allows(start), "group/start", "the member that got the partition at %v started at %v", o.Start, first.Address)
	return v
}

// allows reports whether a commit explains the offset, and no confirmed commit had replaced that one.
func (g *Group) allows(seen Observation) bool {
	if seen.Offset == 0 {
		return !g.replaced(&Ownership{Member: -1, Partition: seen.Partition, Start: -1}, &Commit{}, seen.Start)
	}
	for _, o := range g.Ownerships {
		for _, c := range o.Commits {
			explains := o.Partition == seen.Partition && c.Offset == seen.Offset && c.PossibleBy(seen.End)
			if explains && !g.replaced(o, c, seen.Start) {
				return true
			}
		}
	}
	return false
}

// replaced reports whether a commit can no longer be the latest at t.
func (g *Group) replaced(o *Ownership, c *Commit, t time.Duration) bool {
	for _, other := range g.Ownerships {
		if other.Partition != o.Partition {
			continue
		}
		// Once another member has taken over and committed, the former owner is fenced.
		fences := other.Member != o.Member && other.Start > o.Start
		for _, later := range other.Commits {
			if later != c && later.DoneBefore(t) && (fences || c.DoneBefore(later.Start)) {
				return true
			}
		}
	}
	return false
}
