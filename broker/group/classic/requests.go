package classic

import (
	"bytes"
	"slices"

	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// find returns the member that a caller names. If another member now has the caller's instance name, it returns that
// member with FencedInstance.
func (g *Group) find(c kafkawire.Caller) (*member, kafkawire.Outcome) {
	for _, m := range g.members {
		switch {
		case c.Instance != "" && m.instance == c.Instance && m.id != c.Member:
			return m, kafkawire.FencedInstance
		case m.id == c.Member && (c.Instance == "" || m.instance == c.Instance):
			return m, kafkawire.OK
		}
	}
	return nil, kafkawire.UnknownMember
}

// hear renews the session of a caller that is a member of the current generation.
func (g *Group) hear(now int64, c kafkawire.Caller) (*member, kafkawire.Outcome) {
	m, outcome := g.find(c)
	if outcome != kafkawire.OK {
		return nil, outcome
	}
	if c.Generation != g.generation {
		return nil, kafkawire.OldGeneration
	}
	m.heard = now
	return m, kafkawire.OK
}

// Join handles a JoinGroup request: it adds a member or updates it, and starts a rebalance unless the present
// generation can continue. A static member that has restarted takes over the entry with its instance name. AwaitJoin
// has the result.
func (g *Group) Join(now int64, c kafkawire.Caller, j kafkawire.Joining) kafkawire.Outcome {
	m, outcome := g.find(c)
	replaces := outcome == kafkawire.FencedInstance
	sameID, _ := g.find(kafkawire.Caller{Member: c.Member})
	size, othersBytes := sizeOf(&j), 0
	for _, other := range g.members {
		if other != m {
			othersBytes += other.joiningBytes
		}
	}
	switch {
	case replaces && !j.Restarts, sameID != nil && sameID != m:
		// Only a restarted process may take over an instance name, and a member ID cannot belong to two entries.
		return kafkawire.FencedInstance
	case m == nil && j.Known:
		return kafkawire.UnknownMember
	case len(g.members) > 0 && j.Type != g.kind, len(g.common(j.Protocols, m)) == 0:
		return kafkawire.Inconsistent
	case m == nil && len(g.members) >= MaxMembers, othersBytes+size > MaxBytes:
		return kafkawire.Full
	}
	if len(g.members) == 0 {
		g.kind, g.earliest = j.Type, now+gather // the first member waits for others that start with it
	}
	keeps := m != nil && g.keepsGeneration(m, &j, replaces)
	if m == nil {
		m = &member{instance: c.Instance, since: now}
		g.members = append(g.members, m)
	}
	if replaces {
		g.edits++ // the member's ID changes, so the roster must be stored again
	}
	m.id, m.Joining, m.joiningBytes, m.heard = c.Member, j, size, now
	if !keeps {
		g.Rebalance(now)
		m.joined = true
		g.complete(now)
	}
	return kafkawire.OK
}

// keepsGeneration reports whether the join j of the existing member m can be answered with the current generation,
// without a rebalance. That requires that the member asks for the same as before. replaces says that a restarted static
// member is taking over m.
func (g *Group) keepsGeneration(m *member, j *kafkawire.Joining, replaces bool) bool {
	switch {
	case g.state == kafkawire.Preparing:
		return false
	case g.state == kafkawire.Stable && m.id == g.leader: // that is how a leader reports new partitions
		return false
	case replaces: // a restarted process has lost the state that its metadata describes, so that is not compared
		return g.state == kafkawire.Stable && slices.Equal(m.Topics, j.Topics) &&
			slices.EqualFunc(m.Protocols, j.Protocols, func(a, b kafkawire.Protocol) bool { return a.Name == b.Name })
	}
	return slices.EqualFunc(m.Protocols, j.Protocols, func(a, b kafkawire.Protocol) bool {
		return a.Name == b.Name && bytes.Equal(a.Metadata, b.Metadata)
	})
}

// entryBytes is roughly the memory of a list entry besides its content.
const entryBytes = 32

// sizeOf estimates the memory that a member's join request takes, for the limit MaxBytes.
func sizeOf(j *kafkawire.Joining) (size int) {
	for _, p := range j.Protocols {
		size += entryBytes + len(p.Name) + len(p.Metadata)
	}
	for _, topic := range j.Topics {
		size += entryBytes + len(topic)
	}
	return size
}

// AwaitJoin returns the generation that a member has joined. It is withheld until the roster is durable, so that the
// next coordinator knows every active member, and until the commits of the previous generation have finished, so that
// none of them overwrites a commit of this one.
func (g *Group) AwaitJoin(now int64, c kafkawire.Caller) kafkawire.GroupReply {
	m, outcome := g.find(c)
	if outcome != kafkawire.OK {
		return kafkawire.GroupReply{Outcome: outcome}
	}
	if m.Protocols == nil { // it joined at the previous coordinator
		return kafkawire.GroupReply{Outcome: kafkawire.Rebalancing}
	}
	m.heard = now
	// Another rebalance may have begun before the member learned the result of its own. It joins that one too.
	if g.state == kafkawire.Preparing {
		m.joined = true
		g.complete(now)
	}
	if g.state == kafkawire.Preparing || g.Unsaved() || g.state == kafkawire.Completing && g.commits > 0 {
		return kafkawire.GroupReply{Outcome: kafkawire.Pending}
	}
	r := kafkawire.GroupReply{Type: g.kind, Protocol: g.protocol, Generation: g.generation, Leader: g.leader}
	if m.id == g.leader {
		for _, other := range g.members {
			metadata, _ := other.metadata(g.protocol)
			r.Members = append(r.Members, kafkawire.Member{ID: other.id, Instance: other.instance, Metadata: metadata})
		}
	}
	return r
}

// Sync handles a SyncGroup request. The leader's request carries the assignment of every member, and makes the group
// stable. Each caller gets its own assignment, or Pending until the leader has sent it.
func (g *Group) Sync(now int64, c kafkawire.Caller, assignments map[uint64]kafkawire.MemberAssignment) kafkawire.GroupReply {
	m, outcome := g.hear(now, c)
	switch {
	case outcome != kafkawire.OK:
		return kafkawire.GroupReply{Outcome: outcome}
	case g.state == kafkawire.Preparing:
		return kafkawire.GroupReply{Outcome: kafkawire.Rebalancing}
	case g.state == kafkawire.Completing && m.id != g.leader:
		return kafkawire.GroupReply{Outcome: kafkawire.Pending}
	case g.state == kafkawire.Completing:
		g.state = kafkawire.Stable
		for _, other := range g.members {
			other.assigned = assignments[other.id]
			// Only the consumer protocol's assignments name partitions. The gateway cannot always tell the protocol, so it
			// may have misread another format as partitions.
			if g.kind != "consumer" {
				other.assigned.Partitions = nil
			}
			other.assignedBytes = len(other.assigned.Assignment) // an estimate of the assignment's memory
			for topic, partitions := range other.assigned.Partitions {
				other.assignedBytes += entryBytes + len(topic) + 4*len(partitions)
			}
		}
	}
	return kafkawire.GroupReply{Type: g.kind, Protocol: g.protocol, Assignment: m.assigned.Assignment}
}

// Heartbeat renews a member's session, and tells it of a rebalance.
func (g *Group) Heartbeat(now int64, c kafkawire.Caller) kafkawire.Outcome {
	_, outcome := g.hear(now, c)
	if outcome == kafkawire.OK && g.state == kafkawire.Preparing {
		return kafkawire.Rebalancing
	}
	return outcome
}

// Remove removes a member, and starts a rebalance. A static member can be named by its instance name alone, with the
// member ID 0; with another member's ID, the request is refused.
func (g *Group) Remove(now int64, c kafkawire.Caller) kafkawire.Outcome {
	m, outcome := g.find(c)
	if m == nil || outcome != kafkawire.OK && c.Member != 0 {
		return outcome
	}
	g.remove(now, func(other *member) bool { return other == m })
	g.complete(now)
	return kafkawire.OK
}

// BeginCommit admits a commit, for which the caller then calls EndCommit. Members may commit while a round gathers,
// because that is when they give up their partitions. Others may commit only while no member can be working.
func (g *Group) BeginCommit(now int64, c kafkawire.Caller) kafkawire.Outcome {
	// The caller must be a current member, unless it names no member and the group is empty or blocked.
	if c.Member != 0 || len(g.members) > 0 && !g.blocked {
		if _, outcome := g.hear(now, c); outcome != kafkawire.OK {
			return outcome
		}
		if g.state == kafkawire.Completing || g.generation == 0 { // the member has no assignment yet
			return kafkawire.Rebalancing
		}
	}
	g.commits++
	return kafkawire.OK
}

// EndCommit reports that an admitted commit has finished.
func (g *Group) EndCommit() { g.commits-- }
