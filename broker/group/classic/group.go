// Package classic is the state machine of Kafka's classic group protocol, in which the coordinator gathers the members
// and one of them, the leader, computes the assignment.
// It has no clock, lock or I/O.
//
//	        join               all have joined, or time is up              the leader's Sync
//	Empty ───────▶ Preparing ────────────────────────────────▶ Completing ───────────────────▶ Stable
//	                   ▲             generation + 1                │                             │
//	                   └───────── a member comes, goes or changes ─┴─────────────────────────────┘
//
// Nothing is pushed. A request that must wait is answered with kafkawire.Pending and asked again.
//
// The broker coordinates such a group because gateways need not agree on which of them are up. Only the generation and
// the members are stored, which costs one rebalance after a failover, and keeps large subscriptions out of the
// metadata. Commits pass through the coordinator, because a check in the gateway would race with a rebalance.
package classic

import (
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// A round is one rebalance: the group waits until its members have joined again, and then begins a new generation. The
// roster is the list of members that is stored in the cluster's metadata, so that the next coordinator knows them after
// a failover. A static member has an instance name, under which it keeps its place across a restart.

// The limits of one group.
const (
	MaxMembers = 1_000
	MaxBytes   = 16 << 20 // of the members' protocols and topics

	maxRosterTopics = 256
)

// gather is how long the first round waits for further members, which usually start together.
const gather = int64(500 * time.Millisecond)

// reconnect is added to the first session of a restored member. The failure has probably closed its connection, and
// kafka-python can need all of its default session to log in again.
const reconnect = int64(10 * time.Second)

// Group is a classic group. It is not safe for concurrent use, and keeps what it is passed. Times are monotonic ns.
type Group struct {
	state      kafkawire.GroupState
	kind       string // the protocol type
	protocol   string
	generation int32
	leader     uint64
	members    []*member        // oldest first
	topics     []meta.TopicHash // of the generation, for its roster

	earliest int64 // Preparing: the round does not end before; 0 = that has passed
	deadline int64 // Preparing and Completing: when those that the group waits for are removed
	blocked  bool  // no round ends
	commits  int   // admitted and not finished

	edits, saved uint64 // changes of the roster, and how many of them are durable
}

type member struct {
	kafkawire.Joining // without protocols if it was restored and has not joined since

	id           uint64
	instance     string
	since, heard int64
	joined       bool // in this round
	assigned     kafkawire.MemberAssignment

	joiningBytes, assignedBytes int
}

// New returns a group with the members of a roster, which may be empty. They can commit under its generation, and the
// next one waits for them, so that no partition is given away while its reader is unaware of the failover.
func New(now int64, r meta.Roster) *Group {
	g := &Group{state: kafkawire.Empty, kind: r.Type, generation: r.Generation, topics: r.Topics}
	for _, m := range r.Members {
		g.members = append(g.members, &member{id: m.ID, instance: m.Instance, since: now, heard: now + reconnect,
			Joining: kafkawire.Joining{Session: m.Session, Rebalance: m.Rebalance}})
	}
	g.Rebalance(now)
	return g
}

// Unsaved reports whether the roster has changes that are not durable.
func (g *Group) Unsaved() bool { return g.saved != g.edits }

// Roster returns the list of members to store, without a version. The caller passes edits to Saved once the list is
// durable, so that changes made meanwhile still count as unsaved.
func (g *Group) Roster() (r meta.Roster, edits uint64) {
	r = meta.Roster{Type: g.kind, Generation: g.generation, Topics: g.topics}
	for _, m := range g.members {
		r.Members = append(r.Members, meta.RosterMember{ID: m.id, Instance: m.instance, Session: m.Session, Rebalance: m.Rebalance})
	}
	return r, g.edits
}

// Saved reports that a roster is durable.
func (g *Group) Saved(edits uint64) { g.saved = edits }

// Idle reports whether the group may be discarded.
func (g *Group) Idle() bool { return len(g.members) == 0 && g.commits == 0 && !g.Unsaved() }

// Block says whether the next generation must wait, because members that use another group protocol still own
// partitions. When the block ends, the members get a full rebalance timeout again.
func (g *Group) Block(now int64, blocked bool) {
	if g.blocked && !blocked {
		g.deadline = now + g.patience()
	}
	g.blocked = blocked
	g.complete(now)
}

// Next returns when Tick has something to do; math.MaxInt64 for never.
func (g *Group) Next() int64 {
	next := int64(math.MaxInt64)
	if g.waits() {
		next = g.deadline
	}
	if g.earliest != 0 {
		next = min(next, g.earliest)
	}
	for _, m := range g.members {
		next = min(next, m.heard+int64(m.Session))
	}
	return next
}

// waits reports whether the group is waiting for members to join or for the leader's assignment, so that g.deadline
// applies. A blocked round has no deadline, because its members are not the cause of the delay.
func (g *Group) waits() bool {
	return g.state == kafkawire.Completing || g.state == kafkawire.Preparing && !g.blocked
}

// Tick removes the members that were silent for their session or have held up a rebalance for too long.
func (g *Group) Tick(now int64) {
	if now >= g.earliest {
		g.earliest = 0
	}
	g.remove(now, func(m *member) bool { return now >= m.heard+int64(m.Session) })
	switch {
	// No rebalance is waiting for members, or they still have time.
	case !g.waits() || now < g.deadline:
	case g.state == kafkawire.Completing: // the group's leader has not sent the assignment in time
		g.remove(now, func(m *member) bool { return m.id == g.leader })
	default:
		// A static member keeps its place for its session, as long as its protocols are known.
		g.remove(now, func(m *member) bool { return !m.joined && (m.instance == "" || m.Protocols == nil) })
		if !slices.ContainsFunc(g.members, hasJoined) { // a generation needs a joined member, so wait again
			g.deadline = now + g.patience()
		} else {
			g.nextGeneration(now)
		}
	}
	g.complete(now)
}

func hasJoined(m *member) bool { return m.joined }

// remove drops the members for which gone is true, and starts a rebalance if there were any.
func (g *Group) remove(now int64, gone func(*member) bool) {
	before := len(g.members)
	g.members = slices.DeleteFunc(g.members, gone)
	if len(g.members) < before {
		g.edits++
		g.Rebalance(now)
	}
}

// Rebalance begins a round unless one is under way.
func (g *Group) Rebalance(now int64) {
	switch {
	case len(g.members) == 0:
		g.state = kafkawire.Empty
	case g.state != kafkawire.Preparing:
		g.state, g.deadline = kafkawire.Preparing, now+g.patience()
	}
}

// patience returns how long a rebalance waits for members, in ns: their longest rebalance timeout, and at least a
// second.
func (g *Group) patience() int64 {
	longest := time.Second
	for _, m := range g.members {
		longest = max(longest, m.Rebalance)
	}
	return int64(longest)
}

// complete begins the next generation if every member has joined the current rebalance. It waits while the group is
// blocked, and until g.earliest, which gives members that start together time to arrive.
func (g *Group) complete(now int64) {
	missing := func(m *member) bool { return !m.joined }
	if g.state == kafkawire.Preparing && !g.blocked && now >= g.earliest && !slices.ContainsFunc(g.members, missing) {
		g.nextGeneration(now)
	}
}

// nextGeneration ends the joining phase of a rebalance. It makes the oldest member that has joined the leader, chooses
// the assignment protocol, and discards the old assignments. The group then waits for the leader's Sync. At least one
// member must have joined.
func (g *Group) nextGeneration(now int64) {
	g.state, g.deadline = kafkawire.Completing, now+g.patience()
	g.generation = g.generation%math.MaxInt32 + 1
	g.leader = g.members[slices.IndexFunc(g.members, hasJoined)].id
	g.protocol, g.topics = g.vote(), g.subscribed()
	g.edits++
	for _, m := range g.members {
		m.joined, m.assigned, m.assignedBytes = false, kafkawire.MemberAssignment{}, 0
	}
}

// subscribed returns the members' topics, or nil if a roster has no room for them.
func (g *Group) subscribed() (topics []meta.TopicHash) {
	for _, m := range g.members {
		for _, name := range m.Topics {
			if hash := meta.HashTopic(name); !slices.Contains(topics, hash) {
				topics = append(topics, hash)
			}
			if len(topics) > maxRosterTopics {
				return nil
			}
		}
	}
	return topics
}

// vote returns the protocol that most members prefer among those that all support.
func (g *Group) vote() (winner string) {
	common := g.common(g.members[0].Protocols, nil)
	votes := map[string]int{}
	for _, m := range g.members {
		name := m.Protocols[slices.IndexFunc(m.Protocols, func(p kafkawire.Protocol) bool { return common[p.Name] })].Name
		votes[name]++
		if votes[name] > votes[winner] {
			winner = name
		}
	}
	return winner
}

// common returns the names of the given protocols that every member supports, apart from except. A member whose
// protocols are not known counts as supporting all.
func (g *Group) common(protocols []kafkawire.Protocol, except *member) map[string]bool {
	names := map[string]bool{}
	for _, p := range protocols {
		lacks := func(m *member) bool {
			_, supported := m.metadata(p.Name)
			return m != except && m.Protocols != nil && !supported
		}
		if !slices.ContainsFunc(g.members, lacks) {
			names[p.Name] = true
		}
	}
	return names
}

// metadata returns what the member has sent for an assignment protocol, and whether it supports that protocol.
func (m *member) metadata(protocol string) (metadata []byte, supported bool) {
	for _, p := range m.Protocols {
		if p.Name == protocol {
			return p.Metadata, true
		}
	}
	return nil, false
}
