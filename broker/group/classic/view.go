package classic

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// Status summarizes a group. While it stays the same, a request that is pending stays so.
type Status struct {
	State          kafkawire.GroupState
	Type, Protocol string
	Generation     int32
	Members        int
}

// Status returns the group's status.
func (g *Group) Status() Status {
	return Status{State: g.state, Type: g.kind, Protocol: g.protocol, Generation: g.generation, Members: len(g.members)}
}

// Usage is what a user has brought into a group.
type Usage struct{ Members, Bytes int }

// Usage returns, for each user, the members and the bytes that count as that user's. The bytes of a member's assignment
// count for the user who sent the assignment. A member that was restored after a failover has no user until it rejoins.
func (g *Group) Usage() map[string]Usage {
	byUser := map[string]Usage{}
	add := func(user string, members, bytes int) {
		u := byUser[user]
		byUser[user] = Usage{u.Members + members, u.Bytes + bytes}
	}
	for _, m := range g.members {
		add(m.User, 1, m.joiningBytes)
		add(m.assigned.User, 0, m.assignedBytes)
	}
	return byUser
}

// Readers counts the members that subscribe to a topic or, because they were restored, may do so.
func (g *Group) Readers(topic string) (n int) {
	for _, m := range g.members {
		if m.Protocols == nil || slices.Contains(m.Topics, topic) || len(m.assigned.Partitions[topic]) > 0 {
			n++
		}
	}
	return n
}

// MemberView describes a member. Its lists must not be modified.
type MemberView struct {
	kafkawire.Member
	Partitions   map[string][]int32
	Since, Heard int64
	Session      time.Duration
	Awaited      bool // the round waits for it
}

// View returns the members, oldest first.
func (g *Group) View() (list []MemberView) {
	for _, m := range g.members {
		metadata, _ := m.metadata(g.protocol)
		list = append(list, MemberView{
			Member:     kafkawire.Member{ID: m.id, Instance: m.instance, Client: m.Client, Host: m.Host, Topics: m.Topics, Metadata: metadata, Assignment: m.assigned.Assignment},
			Partitions: m.assigned.Partitions, Since: m.since, Heard: m.heard, Session: m.Session, Awaited: g.state == kafkawire.Preparing && !m.joined})
	}
	return list
}
