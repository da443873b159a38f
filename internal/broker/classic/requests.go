package classic

import (
	"bytes"
	"slices"

	"github.com/millrace-mq/millrace/internal/message/groupcall"
)

// find returns the member that a caller names. With FencedInstance, that is the one which has its instance name.
func (g *Group) find(c groupcall.Caller) (*member, groupcall.Outcome) {
	for _, m := range g.members {
		switch {
		case c.Instance != "" && m.instance == c.Instance && m.id != c.Member:
			return m, groupcall.FencedInstance
		case m.id == c.Member && (c.Instance == "" || m.instance == c.Instance):
			return m, groupcall.OK
		}
	}
	return nil, groupcall.UnknownMember
}

// hear renews the session of a caller that is a member of the current generation.
func (g *Group) hear(now int64, c groupcall.Caller) (*member, groupcall.Outcome) {
	m, outcome := g.find(c)
	if outcome != groupcall.OK {
		return nil, outcome
	}
	if c.Generation != g.generation {
		return nil, groupcall.OldGeneration
	}
	m.heard = now
	return m, groupcall.OK
}

// Join adds a member or updates it. AwaitJoin has the result.
func (g *Group) Join(now int64, c groupcall.Caller, j groupcall.Joining) groupcall.Outcome {
	m, outcome := g.find(c)
	replaces := outcome == groupcall.FencedInstance
	sameID, _ := g.find(groupcall.Caller{Member: c.Member})
	size, others := sizeOf(&j), 0
	for _, other := range g.members {
		if other != m {
			others += other.joiningBytes
		}
	}
	switch {
	case replaces && !j.Restarts, sameID != nil && sameID != m:
		return groupcall.FencedInstance
	case m == nil && j.Known:
		return groupcall.UnknownMember
	case len(g.members) > 0 && j.Type != g.kind, len(g.common(j.Protocols, m)) == 0:
		return groupcall.Inconsistent
	case m == nil && len(g.members) >= MaxMembers, others+size > MaxBytes:
		return groupcall.Full
	}
	if len(g.members) == 0 {
		g.kind, g.earliest = j.Type, now+gather
	}
	keeps := m != nil && g.keepsGeneration(m, &j, replaces)
	if m == nil {
		m = &member{instance: c.Instance, since: now}
		g.members = append(g.members, m)
	}
	if replaces {
		g.edits++
	}
	m.id, m.Joining, m.joiningBytes, m.heard = c.Member, j, size, now
	if !keeps {
		g.Rebalance(now)
		m.joined = true
		g.complete(now)
	}
	return groupcall.OK
}

// keepsGeneration reports whether a member's join needs no rebalance.
func (g *Group) keepsGeneration(m *member, j *groupcall.Joining, replaces bool) bool {
	switch {
	case g.state == groupcall.Preparing:
		return false
	case g.state == groupcall.Stable && m.id == g.leader: // that is how a leader reports new partitions
		return false
	case replaces: // a restarted process has lost the state that its metadata describes, so that is not compared
		return g.state == groupcall.Stable && slices.Equal(m.Topics, j.Topics) &&
			slices.EqualFunc(m.Protocols, j.Protocols, func(a, b groupcall.Protocol) bool { return a.Name == b.Name })
	}
	return slices.EqualFunc(m.Protocols, j.Protocols, func(a, b groupcall.Protocol) bool {
		return a.Name == b.Name && bytes.Equal(a.Metadata, b.Metadata)
	})
}

// entryBytes is roughly the memory of a list entry besides its content.
const entryBytes = 32

func sizeOf(j *groupcall.Joining) (size int) {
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
func (g *Group) AwaitJoin(now int64, c groupcall.Caller) groupcall.Reply {
	m, outcome := g.find(c)
	if outcome != groupcall.OK {
		return groupcall.Reply{Outcome: outcome}
	}
	if m.Protocols == nil { // it joined at the previous coordinator
		return groupcall.Reply{Outcome: groupcall.Rebalancing}
	}
	m.heard = now
	if g.state == groupcall.Preparing { // perhaps a further round, which began before the member learned of its own
		m.joined = true
		g.complete(now)
	}
	if g.state == groupcall.Preparing || g.Unsaved() || g.state == groupcall.Completing && g.commits > 0 {
		return groupcall.Reply{Outcome: groupcall.Pending}
	}
	r := groupcall.Reply{Type: g.kind, Protocol: g.protocol, Generation: g.generation, Leader: g.leader}
	if m.id == g.leader {
		for _, other := range g.members {
			metadata, _ := other.metadata(g.protocol)
			r.Members = append(r.Members, groupcall.Member{ID: other.id, Instance: other.instance, Metadata: metadata})
		}
	}
	return r
}

// Sync takes the shares from the leader, and returns the caller's assignment once there is one.
func (g *Group) Sync(now int64, c groupcall.Caller, shares map[uint64]groupcall.Share) groupcall.Reply {
	m, outcome := g.hear(now, c)
	switch {
	case outcome != groupcall.OK:
		return groupcall.Reply{Outcome: outcome}
	case g.state == groupcall.Preparing:
		return groupcall.Reply{Outcome: groupcall.Rebalancing}
	case g.state == groupcall.Completing && m.id != g.leader:
		return groupcall.Reply{Outcome: groupcall.Pending}
	case g.state == groupcall.Completing:
		g.state = groupcall.Stable
		for _, other := range g.members {
			other.share = shares[other.id]
			if g.kind != "consumer" { // the gateway cannot always tell, and may have misread another format
				other.share.Partitions = nil
			}
			other.shareBytes = len(other.share.Assignment)
			for topic, partitions := range other.share.Partitions {
				other.shareBytes += entryBytes + len(topic) + 4*len(partitions)
			}
		}
	}
	return groupcall.Reply{Type: g.kind, Protocol: g.protocol, Assignment: m.share.Assignment}
}

// Heartbeat renews a member's session, and tells it of a rebalance.
func (g *Group) Heartbeat(now int64, c groupcall.Caller) groupcall.Outcome {
	_, outcome := g.hear(now, c)
	if outcome == groupcall.OK && g.state == groupcall.Preparing {
		return groupcall.Rebalancing
	}
	return outcome
}

// Remove removes a member. An instance name suffices to name it.
func (g *Group) Remove(now int64, c groupcall.Caller) groupcall.Outcome {
	m, outcome := g.find(c)
	if m == nil || outcome != groupcall.OK && c.Member != 0 {
		return outcome
	}
	g.remove(now, func(other *member) bool { return other == m })
	g.complete(now)
	return groupcall.OK
}

// BeginCommit admits a commit, for which the caller then calls EndCommit. Members may commit while a round gathers,
// because that is when they give up their partitions. Others may commit only while no member can be working.
func (g *Group) BeginCommit(now int64, c groupcall.Caller) groupcall.Outcome {
	if c.Member != 0 || len(g.members) > 0 && !g.blocked {
		if _, outcome := g.hear(now, c); outcome != groupcall.OK {
			return outcome
		}
		if g.state == groupcall.Completing || g.generation == 0 {
			return groupcall.Rebalancing
		}
	}
	g.commits++
	return groupcall.OK
}

// EndCommit reports that an admitted commit has finished.
func (g *Group) EndCommit() { g.commits-- }
