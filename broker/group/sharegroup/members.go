package sharegroup

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

const (
	maxMembers     = 1000     // of a group
	maxGroupBytes  = 8 << 20  // of a group's members, which one reply describes
	maxMemberBytes = 64 << 20 // of the members of all groups

	memberOverhead = 1 << 10 // bytes that count for a member besides its topics
	topicOverhead  = 16      // bytes of a string's header
)

// members lists the members of all share groups. It decides nothing about deliveries, so it is not stored: members join
// the next coordinator again. Expired members are dropped when their group is used, or when room is needed.
type members struct {
	mu     sync.Mutex
	groups map[string]*group // none is empty
	bytes  clientmem.FairShare
}

type group struct {
	epoch int32
	bytes int
	byID  map[string]*member
}

type member struct {
	kafkawire.ShareMember
	user       string
	known      int32  // the epoch of its last heartbeat, which it repeats if the response is lost
	assignment uint64 // a hash of what it has under Epoch
	expires    int64
}

// size estimates the memory of a member, which may be nil.
func (m *member) size() int {
	if m == nil {
		return 0
	}
	n := memberOverhead
	for _, topic := range m.Topics {
		n += topicOverhead + len(topic)
	}
	return n
}

// live returns a group without its expired members. An unknown group is empty. mu is held.
func (l *members) live(now int64, name string) *group {
	g := l.groups[name]
	if g == nil {
		return &group{byID: map[string]*member{}}
	}
	for _, m := range g.byID {
		if m.expires <= now {
			l.drop(name, m)
		}
	}
	return g
}

// sweep drops the expired members of all groups. mu is held.
func (l *members) sweep(now int64) {
	for name := range l.groups {
		l.live(now, name)
	}
}

// drop removes a member. mu is held.
func (l *members) drop(name string, m *member) {
	g := l.groups[name]
	g.bytes -= m.size()
	l.bytes.Add(m.user, -m.size())
	delete(g.byID, m.ID)
	if len(g.byID) == 0 {
		delete(l.groups, name)
	}
}

// beat handles the heartbeat of a share group's member, whose epoch says whether it joins, stays or leaves. It returns
// the member's topics. A heartbeat may leave out the topics and the rack if they have not changed.
func (l *members) beat(now int64, user, name string, in kafkawire.ShareMember, session time.Duration) ([]string, kafkawire.Outcome) {
	l.mu.Lock()
	defer l.mu.Unlock()
	g := l.live(now, name)
	old := g.byID[in.ID]
	next := &member{ShareMember: in, user: user, known: in.Epoch, expires: now + int64(session)}
	switch {
	// Any member may join, also one that is already known.
	case in.Epoch == kafkawire.ShareJoinEpoch:
	case old == nil:
		return nil, kafkawire.UnknownMember
	case in.Epoch == kafkawire.ShareLeaveEpoch:
		l.drop(name, old)
		return nil, kafkawire.OK
	case in.Epoch != old.Epoch && in.Epoch != old.known:
		// old.known is the epoch of the member's last heartbeat, which it repeats if it has missed the reply.
		return nil, kafkawire.OldGeneration
	}
	if old != nil {
		next.user, next.Epoch, next.assignment = old.user, old.Epoch, old.assignment
		next.Rack = cmp.Or(in.Rack, old.Rack)
		if in.Topics == nil {
			next.Topics = old.Topics
		}
	}
	growth := next.size() - old.size()
	if old == nil && len(g.byID) >= maxMembers || g.bytes+growth > maxGroupBytes || !l.hasRoom(now, next.user, growth) {
		return nil, kafkawire.Full
	}
	l.bytes.Add(next.user, growth)
	g.bytes += growth
	g.byID[in.ID] = next
	l.groups[name] = g
	return next.Topics, kafkawire.OK
}

// hasRoom reports whether a user's members may take growth more bytes, within that user's share of the memory for all
// members. Before it refuses, it drops the expired members of all groups, which may make room. mu is held.
func (l *members) hasRoom(now int64, user string, growth int) bool {
	if growth <= 0 || growth <= l.bytes.Room(user, maxMemberBytes) {
		return true
	}
	l.sweep(now)
	return growth <= l.bytes.Room(user, maxMemberBytes)
}

// assign records the hash of a member's assignment, and returns the member's epoch. A member that has just joined, or
// whose assignment has changed, gets the group's next epoch, by which a Kafka client notices the change.
func (l *members) assign(now int64, name, id string, assignment uint64) (int32, kafkawire.Outcome) {
	l.mu.Lock()
	defer l.mu.Unlock()
	g := l.live(now, name)
	m := g.byID[id]
	if m == nil {
		return 0, kafkawire.UnknownMember
	}
	if m.Epoch == kafkawire.ShareJoinEpoch || m.assignment != assignment {
		g.epoch = g.epoch%math.MaxInt32 + 1
		m.Epoch, m.assignment = g.epoch, assignment
	}
	return m.Epoch, kafkawire.OK
}

// view returns a group's epoch, and its members by ID. Their topics must not be modified.
func (l *members) view(now int64, name string) (epoch int32, list []kafkawire.ShareMember) {
	l.mu.Lock()
	defer l.mu.Unlock()
	g := l.live(now, name)
	for _, id := range slices.Sorted(maps.Keys(g.byID)) {
		list = append(list, g.byID[id].ShareMember)
	}
	return g.epoch, list
}

// count returns the number of a group's members.
func (l *members) count(now int64, name string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.live(now, name).byID)
}

// names returns the groups that have members.
func (l *members) names(now int64) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sweep(now)
	return slices.Collect(maps.Keys(l.groups))
}

// Memory drops the members that have expired, and returns the bytes of the others.
func (s *Groups) Memory(now int64) (bytes int) {
	l := &s.members
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sweep(now)
	for _, g := range l.groups {
		bytes += g.bytes
	}
	return bytes
}
