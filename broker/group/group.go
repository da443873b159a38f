package group

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// The target is the assignment that the group is moving toward. Each change of a partition's owner is written to its
// log as an OWNER record, under a higher epoch.

// Group is the coordinator's state machine for one group.
//
// Ownership: not safe for concurrent use; the owner holds a lock. Lists that are passed in remain the caller's, as
// do returned events. Times are monotonic ns from any origin; do not pass a wall clock.
//
// Durability: none. The OWNER records hold each partition's owner and epoch, and Topic restores them after a
// restart. Members become known again when they rejoin.
//
// Bounds: MaxMembers, protocol.MaxGroupTopicsInParts, MaxPartitions; calls that would exceed them are refused. A call takes O(members +
// partitions), plus the time of Assign if it computes a target.
type Group struct {
	// immutable
	name string
	c    Config

	members    []*memberState // by id
	topics     []*topic       // by name
	partitions int            // of all topics
	moving     int            // partitions that are changing owners

	epoch    uint64 // targets computed so far
	stale    bool   // members or topics have changed since the target was computed
	due      int64  // if stale: when the next target is computed
	computed int64  // when the last target was computed
	next     int64  // no deadline is earlier; it may be earlier than all of them
	listing  uint64 // calls of compare so far; marks the partitions that one call has seen
	counts   Counts

	postponed bool // the target leaves partitions in place because a member is partial

	events  []Event        // of the current call
	touched []*memberState // members with a pending Push in the current call
}

// Counts are a group's totals since it was created.
type Counts struct {
	Targets uint64 // targets computed
	Moves   uint64 // partitions that those took from a current member
	Granted uint64 // partitions assigned
	Paused  uint64 // ns that those waited for their member
	Forced  uint64 // taken without RELEASED
	Failed  uint64 // OWNER records that could not be written
	Expired uint64 // members removed without LEAVE
}

// New returns a group without members.
func New(name string, c Config) *Group {
	return &Group{name: name, c: c, next: math.MaxInt64, computed: math.MinInt64 / 2}
}

// Counts returns the group's totals.
func (g *Group) Counts() Counts { return g.counts }

// Idle reports whether the group has no members and no pending work, so that its owner may discard it.
func (g *Group) Idle() bool { return len(g.members) == 0 && g.moving == 0 && !g.stale }

// Knows reports whether Topic has registered the topic. The group forgets topics without subscribers.
func (g *Group) Knows(name string) bool { return g.topic(name) != nil }

// Next returns when Tick has something to do, or earlier; math.MaxInt64 for never.
func (g *Group) Next() int64 { return g.next }

// arm makes sure that Next is no later than at.
func (g *Group) arm(at int64) { g.next = min(g.next, at) }

// Tick does what is due: it removes members that were silent or disconnected for too long, reassigns unreleased
// partitions, retries failed records and computes a target.
func (g *Group) Tick(now int64) []Event {
	if now < g.next {
		return nil
	}
	g.extendAfterStall(now)
	// Remove the members whose sessions have expired. remove shortens the list, so i then stays as it is.
	for i := 0; i < len(g.members); {
		m := g.members[i]
		if now < m.deadline {
			i++
			continue
		}
		g.counts.Expired++
		g.end(m, &protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("the session of member %d of group %q timed out", m.id, g.name), Hint: "join again"})
		g.remove(m, now)
	}
	// Handle the moving partitions whose deadline has passed.
	if g.moving > 0 {
		g.each(func(p *partition) {
			if now < p.deadline {
				return
			}
			switch p.state {
			case revoking:
				g.force(p, now)
			case failed:
				g.retry(p, now)
			case leased:
				g.setState(p, free)
				g.advance(p, now)
			}
		})
	}
	// The target is the intended assignment. stale says that members or topics have changed since it was computed.
	if g.stale && now >= g.due {
		g.compute(now)
	}
	g.rearm()
	return g.takeEvents()
}

// extendAfterStall extends the deadlines of connected members if this Tick is very late. The coordinator itself was stalled
// then, and their heartbeats may be waiting unread.
func (g *Group) extendAfterStall(now int64) {
	if g.c.Stall <= 0 || now-g.next < g.c.Stall {
		return
	}
	for _, m := range g.members {
		if m.connected {
			m.deadline = max(m.deadline, now+g.c.Grace)
		}
	}
}

// rearm recomputes when the next Tick is needed: at the earliest of the next assignment, a member's session timeout,
// the deadline of a revoked partition, the end of a lease, and the retry of a failed record.
func (g *Group) rearm() {
	g.next = math.MaxInt64
	if g.stale {
		g.next = g.due
	}
	for _, m := range g.members {
		g.arm(m.deadline)
	}
	if g.moving > 0 {
		g.each(func(p *partition) {
			if p.state.hasDeadline() {
				g.arm(p.deadline)
			}
		})
	}
}

// each calls f for every partition of the group's topics.
func (g *Group) each(f func(p *partition)) {
	for _, t := range g.topics {
		for _, p := range t.partitions {
			f(p)
		}
	}
}

// change marks the target as outdated, and schedules the next computation. Changes within Config.Gather of the last
// computation share one. The first members of a group usually arrive together, so the first target waits for Gather
// too.
func (g *Group) change(now int64) {
	if g.stale {
		return
	}
	g.stale = true
	g.due = max(now, g.computed+g.c.Gather)
	if g.moving == 0 && !slices.ContainsFunc(g.members, func(m *memberState) bool { return m.holds > 0 }) {
		g.due = now + g.c.Gather
	}
	g.arm(g.due)
}

// catchUp computes the new assignment at once if members or topics have changed and its time has come, so that the
// caller need not wait for the next Tick.
func (g *Group) catchUp(now int64) {
	if g.stale && now >= g.due {
		g.compute(now)
	}
}

// compute makes a new target, and starts to move the partitions whose owner changes.
//
// A partition that is already moving to a member counts as loosely held by that member. It is paused anyway, so it is
// the first to be given to another.
//
// While a member is partial, nothing is taken from an owner. The target would be computed with the wrong assignor or
// topics, and a failover would separate partitions that range keeps together.
func (g *Group) compute(now int64) {
	// Collect the present assignment, and let the assignor compute the target from it.
	topics := make([]Topic, len(g.topics))
	for i, t := range g.topics {
		topics[i] = Topic{t.name, make([]Holding, len(t.partitions))}
		for n, p := range t.partitions {
			h := &topics[i].Current[n]
			switch {
			case p.state == owned:
				h.Member = p.owner.id
			case p.target != nil:
				*h = Holding{p.target.id, true}
			}
		}
	}
	target := g.assignor().assign(g.subscribers(), topics)
	partial := slices.ContainsFunc(g.members, (*memberState).partial)
	g.postponed = false
	g.epoch++
	g.counts.Targets++
	g.stale, g.computed = false, now
	// Give each partition its target, and start to move it.
	for i, t := range g.topics {
		for n, p := range t.partitions {
			p.target = nil
			if id := target[i][n]; id != 0 {
				p.target = g.member(id)
			}
			// postponed makes the next Join compute the target again.
			if partial && p.state == owned && p.target != p.owner && slices.Contains(p.owner.topics, t.name) {
				p.target, g.postponed = p.owner, true
			}
			if p.state == owned && p.target != p.owner {
				g.counts.Moves++
			}
			g.advance(p, now)
		}
	}
	g.dropUnusedTopics()
}

// Owner is what the newest OWNER record of a partition says.
type Owner struct {
	Member   uint64 // 0 = none, or a member that will not return
	Epoch    uint32 // 0 = there is no record
	Instance string
}

// Topic sets a topic's partition count and, for partitions that are new to the group, their newest OWNER records;
// owners may be shorter than count. Call it before the first Join that names an unknown topic, and when the count
// changes; 0 = the topic was deleted.
//
// A recorded owner that is not a member yet is treated as disconnected: it keeps its partitions for one session, and
// notices nothing if it rejoins in time. Member must therefore be 0 unless the coordinator has just started. The
// first target after that waits for Config.Grace.
//
// A recreated topic is a different topic: do not call Owned or Failed for records of the old one.
//
// Errors: QUOTA for too many topics or partitions; the new partitions are then not added.
func (g *Group) Topic(now int64, name string, count int, owners []Owner) ([]Event, error) {
	if err := protocol.ValidTopic(name); err != nil {
		return nil, err
	}
	t := g.topic(name)
	known := 0
	if t != nil {
		known = len(t.partitions)
	}
	if err := g.checkLimits(t == nil, count-known); err != nil {
		return nil, err
	}
	// Add a new topic to the sorted list, and count the members that already wait for it.
	if t == nil {
		if count == 0 {
			return nil, nil
		}
		t = &topic{name: name}
		i, _ := slices.BinarySearchFunc(g.topics, name, func(t *topic, name string) int { return cmp.Compare(t.name, name) })
		g.topics = slices.Insert(g.topics, i, t)
		for _, m := range g.members {
			if slices.Contains(m.topics, name) {
				t.subscribers++
			}
		}
	}
	// Add the new partitions, or drop those that no longer exist.
	for n := known; n < count; n++ {
		p := &partition{topic: t, number: uint32(n)}
		t.partitions = append(t.partitions, p)
		g.partitions++
		if n < len(owners) {
			g.restore(now, p, owners[n])
		}
	}
	if count < known {
		g.drop(t, count)
	}
	// If members read the topic, the partitions must be assigned anew.
	if count != known && t.subscribers > 0 {
		g.change(now)
		g.catchUp(now)
	}
	return g.takeEvents(), nil
}

// checkLimits returns QUOTA if that many more partitions, and a new topic if newTopic is set, would exceed the limits of the
// group.
func (g *Group) checkLimits(newTopic bool, partitions int) error {
	if newTopic && len(g.topics) >= protocol.MaxGroupTopicsInParts {
		return &protocol.Error{Code: protocol.Quota, Detail: fmt.Sprintf("topics of group %q", g.name),
			Actual: protocol.MaxGroupTopicsInParts + 1, Limit: protocol.MaxGroupTopicsInParts, Setting: "group_topics"}
	}
	if n := g.partitions + partitions; partitions > 0 && n > MaxPartitions {
		return &protocol.Error{Code: protocol.Quota, Detail: fmt.Sprintf("partitions of group %q", g.name),
			Actual: uint64(n), Limit: MaxPartitions, Setting: "group_partitions"}
	}
	return nil
}

// drop removes the partitions of a topic from number count on, because they no longer exist, and tells their owners.
// With count 0 it removes the topic too.
func (g *Group) drop(t *topic, count int) {
	for _, p := range t.partitions[count:] {
		if p.state.holds() {
			g.pushLost(p.owner, p.grant())
		}
		g.setState(p, free)
		g.partitions--
	}
	clear(t.partitions[count:])
	t.partitions = t.partitions[:count]
	if count == 0 {
		g.topics = slices.DeleteFunc(g.topics, func(other *topic) bool { return other == t })
	}
}

// restore gives p the owner of its newest OWNER record, after a restart or a failover. An owner that has not joined yet
// becomes a disconnected member, and keeps the partition if it returns within its session. A member that has joined
// without this topic does not get it.
func (g *Group) restore(now int64, p *partition, o Owner) {
	p.epoch, p.recorded = o.Epoch, o.Member
	if o.Member == 0 {
		return
	}
	m := g.member(o.Member)
	if m == nil {
		// The group is full, or another member has taken the instance name, so the partition stays free.
		if len(g.members) >= MaxMembers || o.Instance != "" && g.instance(o.Instance) != nil {
			return
		}
		m = &memberState{id: o.Member, instance: o.Instance, since: now, restored: true}
		g.renewSession(m, now)
		g.insert(m)
	}
	if !slices.Contains(m.topics, p.topic.name) {
		if !m.restored {
			return
		}
		m.topics = append(m.topics, p.topic.name)
		p.topic.subscribers++
	}
	p.owner, p.target = m, m
	g.setState(p, owned)
	// Delay the next target, so that the other members can return. A target without them or their topics would move too
	// much.
	if !g.stale {
		g.stale, g.due = true, now+g.c.Grace
		g.arm(g.due)
	}
}
