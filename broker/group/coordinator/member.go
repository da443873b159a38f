package coordinator

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/broker/group/classic"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// NewMember is New for a member of a cluster. Every member serves the coordinators' calls to the partitions it leads,
// and the metadata leader runs all coordinators. Call it before the cluster starts.
//
// A coordinator is rebuilt from the OWNER records when its group is first used, so members that reconnect to a new
// metadata leader within their session keep their partitions.
func NewMember(b *broker.Broker, log *slog.Logger, c forward.Cluster, rosters clusterapi.RosterStore) *Groups {
	s := newGroups(b, log)
	s.leaders = &leaders{broker: b, cluster: c, life: s.life, spawn: s.spawn, running: make(map[uint64]chan struct{})}
	s.rosters = rosters
	b.Runtime().Groups.FenceByRosters(rosters)
	c.Handle(nodeop.Groups, leadercall.Handler(s.leaders.serve))
	s.spawn(s.run)
	s.spawn(s.runExpiry)
	s.spawn(s.followLeadership)
	return s
}

var errNotCoordinator = &protocol.Error{Code: protocol.NotLeader, Detail: "groups are coordinated by another node now"}

// coordinates reports whether this node runs the coordinators.
func (s *Groups) coordinates() bool {
	return s.leaders == nil || s.leaders.cluster.MetaLeader() == s.leaders.cluster.Self()
}

// followLeadership runs until Close. It discards all coordinators whenever this node is not the metadata leader. When
// the node becomes the leader, it restores the coordinators of classic groups.
func (s *Groups) followLeadership() {
	for coordinated := false; ; {
		changed := s.leaders.cluster.Changed()
		coordinates := s.coordinates()
		// This node no longer sees members come and go, so it forgets the idle times of all groups.
		if !coordinates {
			s.expiry.keep(nil)
			for _, g := range s.list() {
				g.resign()
			}
		} else if !coordinated {
			s.spawn(s.takeOverRosters)
		}
		coordinated = coordinates
		select {
		case <-changed:
		case <-s.life.Done():
			return
		}
	}
}

// takeOverRosters is called when this node becomes the coordinator of all groups. It restores the classic groups from
// their stored rosters, but first waits until it has applied all that the former coordinator stored. It gives up if the
// node loses that role meanwhile.
func (s *Groups) takeOverRosters() {
	for s.confirmCoordinator(s.life) != nil {
		if concurrent.Sleep(s.life, time.Duration(s.config.Retry)) != nil || !s.coordinates() {
			return
		}
	}
	s.restoreRosters()
}

// resign discards the coordinator, because another node coordinates the groups now. Events that were not carried out
// are dropped. Each member is told to join again, which takes it to that node.
func (g *coordinator) resign() {
	if !g.lock() {
		return
	}
	g.discard()
	g.publishClassic(classic.Status{})
	g.queue = nil
	for _, k := range g.members {
		g.queue = append(g.queue, groupEvent{Event: group.Event{Kind: group.EventEnd, Err: errNotCoordinator}, member: k})
	}
	g.members = nil
	g.dispatch()
	g.mu.Unlock()
	g.groups.forget(g)
}

// dispatch carries out the queued events on another goroutine. In a cluster they may wait for other nodes, which must
// not block the caller; mu is held.
func (g *coordinator) dispatch() {
	if g.busy || len(g.queue) == 0 {
		return
	}
	g.busy = true
	g.groups.spawn(func() {
		g.mu.Lock()
		g.drain()
		if g.gone.Load() {
			g.mu.Unlock()
			return
		}
		g.unlock()
	})
}

// writeRemote sends the OWNER records among some events to their partitions' leaders, with one call for each topic
// and leader. It does not wait for them.
func (g *coordinator) writeRemote(events []groupEvent) {
	byTopic := make(map[*broker.Topic][]*groupEvent)
	for i := range events {
		if e := &events[i]; e.Kind == group.EventWrite {
			byTopic[e.topic] = append(byTopic[e.topic], e)
		}
	}
	for t, list := range byTopic {
		g.groups.spawn(func() { g.writeOwners(t, list) })
	}
}

// writeOwners sends the OWNER records of one topic. A partition's first record settles where the group begins there. A
// late partition (see noteLate) must be read from its start. So if a member would skip existing messages, all records
// are reported as failed until it is known which partitions are late, and the machine retries them. This also keeps
// members from committing meanwhile, since a commit would make a new group look like one that has begun.
func (g *coordinator) writeOwners(t *broker.Topic, events []*groupEvent) {
	if !g.decideLate(t) {
		for _, e := range events {
			(&ownerWrite{group: g, topic: t, grant: e.Grant, remote: unknown}).report(errOwnersUnknown)
		}
		return
	}
	g.mu.Lock()
	for _, e := range events {
		e.late = e.late || g.late[e.Grant.Partition]
	}
	g.mu.Unlock()
	g.groups.leaders.own(g, t, events)
}

// decideLate asks a topic's leaders again whether the group has begun to read it, if that is still unknown and a member
// would skip existing messages. It reports whether OWNER records may be written now. No lock is held.
func (g *coordinator) decideLate(t *broker.Topic) bool {
	mustWait := func() bool { return g.skips && g.undecided[t.Name()] && g.topics[t.Name()].topic == t }
	g.mu.Lock()
	defer g.mu.Unlock()
	if !mustWait() {
		return true
	}
	g.mu.Unlock()
	read := g.groups.snapshot(g.name, t)
	g.mu.Lock()
	if mustWait() { // another call may have decided meanwhile
		g.noteLate(t.Name(), read(t), 0)
	}
	return !mustWait()
}

// remoteStarts returns the grants as the assignments of a push in a cluster. Each needs the group's committed offset,
// which it fetches from the partitions' leaders, for all topics at once. The answers also have the owner epochs, which
// are passed to the state machine.
func (g *coordinator) remoteStarts(list []group.Grant) ([]protocol.GroupAssigned, error) {
	s := g.groups
	wanted := make(map[string][]uint32)
	for _, grant := range list {
		wanted[grant.Topic] = append(wanted[grant.Topic], grant.Number)
	}
	states := make(map[string][]state)
	var mu sync.Mutex
	err := forward.Concurrently(slices.Sorted(maps.Keys(wanted)), func(name string) error {
		g.mu.Lock()
		t := g.topics[name].topic
		g.mu.Unlock()
		// The topic has been deleted, and a later push takes its partitions away.
		if t == nil {
			return nil
		}
		found, err := s.leaders.states(t, call{Group: g.name}, wanted[name])
		if err != nil {
			return err
		}
		mu.Lock()
		states[name] = found
		mu.Unlock()
		// A former metadata leader may have written an OWNER record late, so the machine is told the epochs that were
		// found.
		g.syncEpochs(t, func(*broker.Topic) []state { return found })
		return nil
	})
	if err != nil {
		return nil, err
	}
	return startsOf(list, func(topic string, n uint32) uint64 {
		if found := states[topic]; int(n) < len(found) {
			return found[n].Committed
		}
		return unknown.Committed
	}), nil
}

// reviewSoon calls reviewChanged on another goroutine, because in a cluster it waits for other nodes and would delay
// the timers. Only one such goroutine runs, and it repeats if it was asked again meanwhile.
func (s *Groups) reviewSoon() {
	if s.reviews.Add(1) > 1 {
		return
	}
	s.spawn(func() {
		for {
			asked := s.reviews.Load()
			s.reviewChanged()
			if s.reviews.Add(-asked) == 0 {
				return
			}
		}
	})
}

// deleteRemote deletes the offsets of a group without members in a cluster; see deleteIdle. The logs may still name
// owners from before a failover, so it first restores those as members, which lets them expire. It refuses while any
// partition has an owner, and then has the leaders delete the group, topic by topic.
func (s *Groups) deleteRemote(ctx context.Context, name string, minIdle time.Duration) (partitions int, err error) {
	topics, err := s.leaders.topicsOf(name)
	if err != nil {
		return 0, err
	}
	if err := s.restoreOwners(name, topics...); err != nil {
		return 0, err
	}
	if err := s.requireReleased(name, nil, topics...); err != nil {
		return 0, err
	}
	for _, t := range topics {
		n, err := s.leaders.forget(ctx, t, ref(t).All(), call{Verb: verbForget, Group: name, MinIdle: minIdle})
		partitions += n
		if err != nil {
			return partitions, partlyDeleted(err)
		}
	}
	return partitions, nil
}

// Restore turns a group's recorded owners into members, as the first Join does, after this node has taken over from
// another coordinator. A standalone broker has already done so when it started.
func (s *Groups) Restore(name string) error {
	if err := protocol.ValidGroup(name); err != nil || s.leaders == nil {
		return err
	}
	topics, _ := s.topicsToDescribe(name, nil) // an unrelated partition without a leader must not stop the group
	return s.restoreOwners(name, topics...)
}

// restoreOwners makes the owners that the topics' logs record into members of the group's coordinator, which it creates
// if necessary. If they do not reconnect, their sessions expire and their partitions are released. Nothing else would
// remove owners that died together with the former metadata leader.
func (s *Groups) restoreOwners(name string, topics ...*broker.Topic) error {
	states := s.snapshot(name, topics...)
	g, err := s.lockCoordinator(name)
	if err != nil {
		return err
	}
	defer g.unlock()
	if !s.coordinates() { // checked under the lock, so that followLeadership cannot miss this coordinator
		return errNotCoordinator
	}
	for _, t := range topics {
		if err := g.syncTopic(s.broker.Steady(), t, states, true); err != nil {
			return err
		}
	}
	return nil
}
