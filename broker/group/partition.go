package group

import (
	"cmp"
	"math"
	"slices"
)

// state is where a partition stands on its way from owner to owner.
//
//	       target            durable          target elsewhere
//	free ─────────▶ writing ─────────▶ owned ─────────────────▶ revoking
//	 ▲                │ ▲                │                          │
//	 │        failed  ▼ │ retry          │ RELEASED, owner gone     │ RELEASED, owner gone, Handoff over
//	 │               failed              │                          │
//	 └───────────────────────────────────┴──────────────────────────┘
//
// Nothing leaves writing but the answer for the record that was asked for: until then it is not known whether the log has
// it, so no other member may be told anything about the partition. A partition that was taken from a member with a lease
// passes through leased before it is written for another one.
type state uint8

const (
	free     state = iota // nobody owns it
	writing               // an OWNER record for owner (nil = nobody) is being written
	failed                // that record may be in the log or not; the next try is at deadline
	owned                 // owner was told, or will be when it is back
	revoking              // owner was told to give it up; it is taken at deadline
	leased                // nobody owns it, but a former owner may work on it until deadline
)

// unknownMember stands for the member of a record that should have named nobody, and may not have reached the log.
const unknownMember = math.MaxUint64

// topic is a topic that Group.Topic has registered.
type topic struct {
	name        string
	partitions  []*partition
	subscribers int
}

// partition is a partition and its owner. The epoch is that of the newest OWNER record that was asked for; it only rises.
type partition struct {
	topic    *topic
	owner    *memberState
	target   *memberState // the intended owner; nil = nobody, or unknown until the next target
	deadline int64        // revoking: when it is taken; failed, leased: the next try
	lease    lease        // of the last owner from which it was taken without notice
	paused   int64        // when the wait for the next member began; 0 = it does not wait
	recorded uint64       // member of the newest OWNER record, as far as is known; 0 = nobody
	listed   uint64       // Group.listing of the last compare in which its owner listed it
	number   uint32
	epoch    uint32
	state    state
	repeat   bool // failed: the same record may be tried again under the same epoch
}

// lease says until when a member may work on a partition if it does not learn that it has lost it.
type lease struct {
	member uint64
	until  int64
}

func (p *partition) grant() Grant { return Grant{Partition{p.topic.name, p.number}, p.epoch} }

// moving reports whether a partition in this state is changing owners.
func (s state) moving() bool { return s == writing || s.hasDeadline() }

// hasDeadline reports whether Tick moves a partition in this state on.
func (s state) hasDeadline() bool { return s == failed || s == revoking || s == leased }

// setState changes the state of p, and keeps the counts of its owner and of the group in step.
func (g *Group) setState(p *partition, s state) {
	if p.state.holds() {
		p.owner.holds--
	}
	if p.state.moving() {
		g.moving--
	}
	p.state = s
	if s == free {
		p.owner = nil
	}
	if p.state.holds() {
		p.owner.holds++
	}
	if p.state.moving() {
		g.moving++
	}
}

// holds reports whether the owner may be at work on the partition.
func (s state) holds() bool { return s == owned || s == revoking }

// advance moves p one step toward its target. A free partition gets an OWNER record for the target, and one that the
// wrong member owns is revoked. In the other states it waits for the record or the member, and nothing is done.
func (g *Group) advance(p *partition, now int64) {
	switch p.state {
	case free:
		// paused is when the partition lost its reader, for the metric of the time that handovers take.
		p.paused = cmp.Or(p.paused, now)
		if p.target == nil && !g.stale {
			p.paused = 0 // no member is waiting for it
		}
		switch {
		case p.awaitsLease(now):
			g.setState(p, leased)
			p.deadline = p.lease.until
			g.arm(p.deadline)
		case p.target != nil:
			g.write(p, p.target)
		case p.recorded != 0 && !g.stale:
			g.write(p, nil) // fences the last owner, and records for a restart that there is none
		}
	case owned:
		if p.target == p.owner {
			return
		}
		wait := g.c.Handoff
		// A patient owner gets more time. So does a restored one, because its record does not say whether it is patient.
		if p.owner.patient || p.owner.restored {
			wait = cmp.Or(p.owner.handoff, g.c.Patient)
		}
		g.setState(p, revoking)
		p.paused = now
		p.deadline = now + wait
		g.arm(p.deadline)
		g.pushRevoke(p.owner, p)
	}
}

// noteLease is called before p is taken from its owner. An OWNER record does not say whether its
// member has a lease, so a restored one is assumed to.
func (g *Group) noteLease(p *partition) {
	p.lease = lease{}
	if m := p.owner; m.lease || m.restored {
		p.lease = lease{m.id, m.heard + min(g.sessionTimeout(m), g.c.Session)}
	}
}

// awaitsLease reports whether the target of p must wait for the lease of a former owner. Only members with leases promise
// one handler at a time, so others do not wait.
func (p *partition) awaitsLease(now int64) bool {
	return p.target != nil && p.target.lease && p.target.id != p.lease.member && now < p.lease.until
}

// write starts to give p to m, or to nobody if m is nil. It raises the partition's epoch and asks for the OWNER record,
// which fences the previous owner. m is told only when that record is durable.
func (g *Group) write(p *partition, m *memberState) {
	p.epoch++
	p.owner = m
	g.requestRecord(p)
}

// requestRecord requests the OWNER record for the current owner and epoch of p.
func (g *Group) requestRecord(p *partition) {
	g.setState(p, writing)
	e := Event{Kind: EventWrite, Grant: p.grant()}
	if p.owner != nil {
		e.Member, e.Instance = p.owner.id, p.owner.instance
	}
	p.recorded = e.Member
	g.events = append(g.events, e)
}

// Unrecorded reports whether the logs may still name an owner that has left. A restart would restore it as a member.
func (g *Group) Unrecorded() bool {
	if g.stale { // a free partition gets its record only with the next target
		return true
	}
	pending := func(p *partition) bool { return p.state.moving() && !p.state.holds() }
	hasPending := func(t *topic) bool { return slices.ContainsFunc(t.partitions, pending) }
	return g.moving > 0 && slices.ContainsFunc(g.topics, hasPending)
}

// Owned reports that the OWNER records of EventWrites are durable, and that their partitions refuse earlier epochs.
// A record that the group did not request with this epoch is ignored.
func (g *Group) Owned(now int64, records ...Grant) []Event {
	vacated := false
	for _, r := range records {
		p := g.find(r.Partition)
		if p == nil || p.state != writing || p.epoch != r.Epoch {
			continue
		}
		// The record names no owner, or one that is no longer the target, perhaps because it has left. The partition moves
		// on.
		if p.owner == nil || p.owner != p.target {
			g.setState(p, free)
			g.advance(p, now)
		} else {
			g.setState(p, owned)
			g.counts.Granted++
			g.counts.Paused += uint64(max(0, now-p.paused))
			p.paused = 0
			g.pushAssign(p.owner, p)
		}
		vacated = vacated || p.topic.subscribers == 0
	}
	// A topic without subscribers was kept only until its owners were cleared in the log.
	if vacated {
		g.dropUnusedTopics()
	}
	return g.takeEvents()
}

// Failed reports that the OWNER record of an EventWrite could not be written, or that the outcome is unknown. seen
// is the group's newest epoch in the partition's log, or 0 if unknown; the next attempt uses a higher one.
func (g *Group) Failed(now int64, record Grant, seen uint32) []Event {
	p := g.find(record.Partition)
	if p == nil || p.state != writing || p.epoch != record.Epoch {
		return nil
	}
	g.setState(p, failed)
	g.counts.Failed++
	// The same record may be tried again only if no record in the log has taken its epoch.
	p.repeat = seen < record.Epoch
	// The record was to clear the owner. The log may still name one, so the partition must not count as cleared.
	if p.owner == nil {
		p.recorded = unknownMember
	}
	p.epoch = max(p.epoch, seen)
	p.deadline = now + g.c.Retry
	g.arm(p.deadline)
	return g.takeEvents()
}

// Newer reports that a partition's log holds an OWNER record with a higher epoch than the group requested. A
// previous coordinator's write was in flight when this one took over. Possibly no live member knows of it, so the
// partition is reassigned under a higher epoch. A partition with a write in progress is left to Failed.
func (g *Group) Newer(now int64, record Grant) []Event {
	p := g.find(record.Partition)
	if p == nil || p.state == writing || p.epoch >= record.Epoch {
		return nil
	}
	if p.state.holds() {
		g.noteLease(p)
		g.pushLost(p.owner, p.grant())
	}
	// Whom that record names is unknown, and the group's own last record can no longer be repeated.
	p.epoch, p.recorded, p.repeat = record.Epoch, unknownMember, false
	// A failed partition starts over when its retry is due.
	if p.state != failed {
		g.setState(p, free)
		g.advance(p, now)
	}
	return g.takeEvents()
}

// retry repeats a failed OWNER record. If the partition still goes to the same member, the same record is written
// again. Otherwise it starts over under a new epoch, because the failed record may have reached the log.
func (g *Group) retry(p *partition, now int64) {
	// A record that clears the owner is not repeated while a new target is due, which may find an owner.
	if p.repeat && p.owner == p.target && (p.owner != nil || !g.stale) {
		g.requestRecord(p)
		return
	}
	g.setState(p, free)
	g.advance(p, now)
}

// force takes a partition from an owner that did not release it in time, tells that owner that it has lost it, and
// starts to give it to the next.
func (g *Group) force(p *partition, now int64) {
	g.counts.Forced++
	g.pushLost(p.owner, p.grant())
	g.setState(p, free)
	g.advance(p, now)
}

// Holds reports whether a member owns a partition under the grant's epoch.
func (g *Group) Holds(member uint64, grant Grant) bool {
	p := g.find(grant.Partition)
	return p != nil && p.state.holds() && p.owner.id == member && p.epoch == grant.Epoch
}

// find returns a partition, or nil if the group does not know it.
func (g *Group) find(at Partition) *partition {
	t := g.topic(at.Topic)
	if t == nil || uint64(at.Number) >= uint64(len(t.partitions)) {
		return nil
	}
	return t.partitions[at.Number]
}

// topic returns a topic, or nil if the group does not know it.
func (g *Group) topic(name string) *topic {
	i, ok := slices.BinarySearchFunc(g.topics, name, func(t *topic, name string) int { return cmp.Compare(t.name, name) })
	if !ok {
		return nil
	}
	return g.topics[i]
}

// dropUnusedTopics forgets the topics that have neither subscribers nor recorded owners. Nothing is lost, because their epochs are
// in the logs.
func (g *Group) dropUnusedTopics() {
	g.topics = slices.DeleteFunc(g.topics, func(t *topic) bool {
		if t.subscribers > 0 {
			return false
		}
		for _, p := range t.partitions {
			if p.state != free || p.recorded != 0 {
				return false
			}
		}
		g.partitions -= len(t.partitions)
		return true
	})
}
