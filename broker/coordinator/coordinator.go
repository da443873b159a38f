package coordinator

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/internal/broker/classic"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/offset"
)

// coordinator drives the machine of one group.
//
//	reader of a member ─┐                       ┌─ push, end ─▶ Membership ─▶ connection
//	the clock           ├─▶ machine ─▶ queue ───┤
//	a record is durable ┘    (mu)    (in order) └─ OWNER record ─▶ log ─▶ durable ─▶ groups.outcomes
//
// Events are carried out in their order by one goroutine at a time, whichever finds the queue
// unattended, with no lock held.
type coordinator struct {
	// immutable
	groups *Groups
	name   string

	timer timer       // guarded by the lock of the groups' timers
	gone  atomic.Bool // it was idle and is forgotten; written under mu

	mu sync.Mutex

	// guarded by mu
	machine *group.Group
	classic classicGroup
	topics  map[string]toldTopic     // that the machine was told of
	members map[uint64]*Membership   // by the number of their JOIN
	late    map[group.Partition]bool // came to be after the group began in their topics, and were not owned yet
	awaited map[string]bool          // topics of members that were deleted
	watched map[string]bool          // the topics for which it is in the groups' watchers
	queue   []groupEvent
	used    bool   // it has had members
	busy    bool   // a goroutine is carrying out events
	founder string // the user for whose share of maxCoordinators it counts

	accounted  int   // its part of the groups' coordinatorBytes
	due        int64 // the deadline that the groups' timers have
	returnedAt int64 // when the groups' returns last counted it; 0 = never
	waitUntil  int64 // the end of its last wait for absent members

	counted bool // guarded by the groups' mu: its counts are in retired
}

// toldTopic is what the machine was told of a topic.
type toldTopic struct {
	topic *broker.Topic
	count int // of partitions
}

// groupEvent is an event, and for whom or what it is.
type groupEvent struct {
	group.Event
	member *Membership   // of a push or an end
	topic  *broker.Topic // of a record
	late   bool          // of a record: the group begins at the start of the partition
}

// lock takes the coordinator's lock. It is false when the coordinator was forgotten.
func (g *coordinator) lock() bool {
	g.mu.Lock()
	if g.gone.Load() {
		g.mu.Unlock()
		return false
	}
	return true
}

// unlock gives the lock back: events are carried out, the clock is told, and a group that is
// without members and waits for nothing is forgotten.
func (g *coordinator) unlock() {
	g.tendClassic()
	g.used = g.used || g.machine.Members()+g.classic.status.Members > 0
	g.account(g.memory())
	earliest := g.schedule(g.deadline())
	if g.groups.leaders != nil {
		g.dispatch()
	} else if !g.busy {
		g.drain()
	}
	idle := !g.busy && len(g.members) == 0 && g.machine.Idle() && g.classic.Idle()
	if idle {
		g.discard()
	}
	g.mu.Unlock()
	switch {
	case idle:
		g.groups.forget(g)
	case earliest:
		g.groups.ring()
	}
}

// schedule sets the time of the next tick, and reports whether the clock must wake sooner for it; mu is held.
func (g *coordinator) schedule(due int64) (earliest bool) {
	if due == g.due {
		return false
	}
	g.due = due
	return g.groups.timers.set(g, due)
}

// charge counts the group for the user of its first member; mu is held.
func (g *coordinator) charge(user string) error {
	s := g.groups
	if g.founder != "" || user == "" {
		return nil
	}
	if s.founded.Room(user, maxCoordinators) <= 0 {
		return &protocol.Error{Code: protocol.Quota, Detail: "groups with members: a user may have half of what the others leave", Limit: maxCoordinators, Setting: "groups"}
	}
	g.founder = user
	s.founded.Add(user, 1)
	return nil
}

// discard ends the coordinator; mu is held.
func (g *coordinator) discard() {
	if g.used {
		g.groups.expiry.forget(g.name)
	}
	g.gone.Store(true)
	g.account(0)
	g.schedule(never)
	for topic := range g.watched {
		g.groups.watchers.remove(topic, g)
	}
	if g.founder != "" {
		g.groups.founded.Add(g.founder, -1)
		g.founder = ""
	}
}

// drain carries out the queued events. mu is held, and released meanwhile.
func (g *coordinator) drain() {
	for len(g.queue) > 0 {
		list := g.queue
		g.queue, g.busy = nil, true
		g.mu.Unlock()
		if g.groups.leaders != nil {
			g.writeRemote(list)
		}
		for i := range list {
			g.carryOut(&list[i])
		}
		g.mu.Lock()
	}
	g.busy = false
}

// add queues what the machine returned; mu is held.
func (g *coordinator) add(events []group.Event) {
	for _, e := range events {
		q := groupEvent{Event: e}
		switch e.Kind {
		case group.EventWrite:
			q.topic, q.late = g.topics[e.Grant.Topic].topic, g.late[e.Grant.Partition]
		case group.EventEnd:
			q.member = g.members[e.Connection]
			delete(g.members, e.Connection)
		default:
			q.member = g.members[e.Connection]
		}
		if q.member != nil || q.topic != nil {
			g.queue = append(g.queue, q)
		}
	}
}

// tell tells the machine of a topic, unless it knows how it is now; mu is held. restored tells that
// the broker has just started: owners may come back.
func (g *coordinator) tell(now int64, t *broker.Topic, read snapshot, restored bool) error {
	g.watch(t.Name())
	if g.groups.current(t.Name()) != t { // it was deleted after the caller looked it up
		g.groups.touch(t.Name())
	}
	told, known := g.topics[t.Name()]
	if known && told.topic != t { // it was deleted and made again
		g.untell(now, t.Name())
	}
	if known && told.topic == t && told.count == len(t.Partitions()) && g.machine.Knows(t.Name()) {
		return nil
	}
	states := read(t)
	if len(states) < len(t.Partitions()) { // it grew after the snapshot
		g.groups.touch(t.Name())
	}
	if known && told.topic == t && len(states) < told.count {
		return nil
	}
	owners := make([]group.Owner, len(states))
	for i, s := range states {
		owners[i].Epoch = s.Spent
		if restored {
			owners[i].Member, owners[i].Instance = s.Member, string(s.Instance)
		}
	}
	events, err := g.machine.Topic(now, t.Name(), len(states), owners)
	if err != nil {
		return err
	}
	g.noteLate(t.Name(), states, g.topics[t.Name()].count)
	g.topics[t.Name()] = toldTopic{t, len(states)}
	g.add(events)
	return nil
}

// noteLate notes which partitions from first on were added after the group began in the topic. The group begins at
// their start, wherever its members begin elsewhere. A topic that was made again while the group had members is all
// new. mu is held.
func (g *coordinator) noteLate(topic string, states []state, first int) {
	began := g.awaited[topic] || slices.ContainsFunc(states, func(s state) bool { return s.Epoch != 0 && s.Committed != offset.None })
	delete(g.awaited, topic)
	for n := first; began && n < len(states); n++ {
		if !states[n].knows() {
			g.late[group.Partition{Topic: topic, Number: uint32(n)}] = true
		}
	}
}

// watch has the coordinator review a topic whenever it changes; mu is held.
func (g *coordinator) watch(topic string) {
	if !g.watched[topic] {
		g.watched[topic] = true
		g.groups.watchers.add(topic, g)
	}
}

// await notes that the group had members in a topic that is gone; mu is held.
func (g *coordinator) await(name string) {
	g.watch(name)
	g.awaited[name] = true
	maps.DeleteFunc(g.late, func(at group.Partition, _ bool) bool { return at.Topic == name })
}

// untell tells the machine that a topic is gone; mu is held.
func (g *coordinator) untell(now int64, name string) {
	events, err := g.machine.Topic(now, name, 0, nil)
	if err != nil {
		g.groups.log.Error("cannot remove a topic from a group", "group", g.name, "topic", name, "error", err)
	}
	delete(g.topics, name)
	g.await(name)
	g.add(events)
}

// review tells the machine what changed of the topics that concern it.
func (g *coordinator) review() {
	s := g.groups
	changed := g.reviewNames()
	if len(changed) == 0 {
		return
	}
	read := s.snapshot(g.name, changed...)
	if !g.lock() {
		return
	}
	defer g.unlock()
	for _, t := range changed {
		if s.current(t.Name()) != t { // it changed again, and another review follows
			continue
		}
		if err := g.tell(s.broker.Steady(), t, read, false); err != nil {
			s.log.Warn("cannot add new partitions to a group", "group", g.name, "topic", t.Name(), "error", err)
			if errors.Is(err, protocol.Quota) {
				g.refuseReaders(s.broker.Steady(), t.Name(), broker.CodeOf(err))
			}
		}
	}
}

// reviewNames tells the machine which of its topics are gone, and returns those that are new or have grown.
func (g *coordinator) reviewNames() (changed []*broker.Topic) {
	if !g.lock() {
		return nil
	}
	defer g.unlock()
	wanted := make(map[string]bool)
	for name := range g.topics {
		wanted[name] = true
	}
	members, _ := g.machine.View()
	for i := range members {
		for _, name := range members[i].Topics {
			wanted[name] = true
		}
	}
	for name := range g.watched {
		if !wanted[name] {
			delete(g.awaited, name)
			delete(g.watched, name)
			g.groups.watchers.remove(name, g)
		}
	}
	for name := range wanted {
		told, known := g.topics[name]
		switch t := g.groups.current(name); {
		case t == nil && known:
			g.untell(g.groups.broker.Steady(), name)
		case t != nil && told != toldTopic{t, len(t.Partitions())}:
			changed = append(changed, t)
		}
	}
	return changed
}

// tick does what is due.
func (g *coordinator) tick() {
	if !g.lock() {
		return
	}
	now := g.groups.broker.Steady()
	g.schedule(never) // the timers have dropped it, even if its deadline stays the same
	if !g.waitForReturns(now) {
		g.add(g.machine.Tick(now))
	}
	g.classic.Tick(now)
	g.unlock()
}

// carryOut carries out one event; no lock is held.
func (g *coordinator) carryOut(e *groupEvent) {
	switch e.Kind {
	case group.EventPush:
		e.member.push(&e.Push)
	case group.EventEnd:
		e.member.end(e.Err)
	case group.EventWrite:
		if g.groups.leaders == nil { // otherwise writeRemote has sent it
			g.write(e)
		}
	}
}

// ownerWrite is an OWNER record on its way to the disk, and what became of it.
type ownerWrite struct {
	// immutable
	group *coordinator
	topic *broker.Topic
	part  *broker.Partition
	grant group.Grant
	index uint64

	remote state // without part: what the leader reported afterwards

	waiter broker.Waiter
	err    error // set before it is reported
}

// write appends an OWNER record.
func (g *coordinator) write(e *groupEvent) {
	w := &ownerWrite{group: g, topic: e.topic, grant: e.Grant}
	w.waiter.Wake = w.look
	parts := e.topic.Partitions()
	if int64(e.Grant.Number) >= int64(len(parts)) {
		w.report(broker.ErrUnknownPartition)
		return
	}
	w.part = parts[e.Grant.Number]
	var err error
	w.index, err = own(w.part, &protocol.OwnerRecord{Group: g.name, Member: e.Member, Epoch: e.Grant.Epoch, Instance: e.Instance}, e.late)
	if err != nil {
		w.report(err)
		return
	}
	w.look()
}

// look reports the record when it is durable or never will be. It is the waiter's Wake, too.
func (w *ownerWrite) look() {
	for {
		durable, err := partition.Of(w.part).Served().DurableIndex()
		if durable >= w.index || err != nil {
			if durable >= w.index {
				err = nil
			}
			w.report(err)
			return
		}
		parked, err := partition.Of(w.part).Served().AwaitDurable(&w.waiter, w.index)
		if parked {
			return
		}
		if err != nil {
			w.report(err)
			return
		}
	}
}

func (w *ownerWrite) report(err error) {
	w.err = err
	w.group.groups.report(w)
}

// settle tells the machine what became of records; those of a topic that was deleted are not its
// any more.
func (g *coordinator) settle(list []*ownerWrite) {
	if !g.lock() {
		return
	}
	defer g.unlock()
	now := g.groups.broker.Steady()
	owned := make([]group.Grant, 0, len(list))
	for _, w := range list {
		if g.topics[w.grant.Topic].topic != w.topic {
			continue
		}
		after := w.remote
		if w.part != nil {
			after = stateOf(w.part, g.name)
		}
		seen := after.Epoch
		if seen == 0 && w.err == nil && after.Spent >= w.grant.Epoch {
			seen = w.grant.Epoch // the group was forgotten since
		}
		if w.part == nil && errors.Is(w.err, protocol.Fenced) { // the coordinator may not have known where epochs begin
			seen = max(seen, after.Spent)
		}
		switch {
		case errors.Is(w.err, protocol.Quota):
			g.refuseReaders(now, w.grant.Topic, ownerRefusal(w.err, w.grant.Topic, w.grant.Number))
			owned = append(owned, w.grant) // no member is left to get it, and a failed record would be retried forever
		case w.err == nil && seen == w.grant.Epoch:
			owned = append(owned, w.grant)
			if after.Committed != offset.None {
				delete(g.late, w.grant.Partition)
			}
		case seen == w.grant.Epoch && broker.CodeOf(w.err).Code != protocol.Fenced: // the same record may be tried again
			g.add(g.machine.Failed(now, w.grant, 0))
		default: // another goroutine was first
			g.add(g.machine.Failed(now, w.grant, seen))
		}
	}
	if len(owned) > 0 {
		before := g.machine.Counts()
		g.add(g.machine.Owned(now, owned...))
		g.observe(before, g.machine.Counts())
	}
}

// observe notes how long the partitions that were granted between two counts waited for their members, each as long
// as they did on average.
func (g *coordinator) observe(before, after group.Counts) {
	m, n := g.groups.broker.Meters(), after.Granted-before.Granted
	if m != nil && n > 0 {
		m.GroupHandOver.ObserveMany(int64((after.Paused-before.Paused)/n), n)
	}
}

// newer tells the machine of OWNER records that it has not asked for.
func (g *coordinator) newer(t *broker.Topic, read snapshot) {
	if !g.lock() {
		return
	}
	defer g.unlock()
	if g.topics[t.Name()].topic != t {
		return
	}
	now := g.groups.broker.Steady()
	for n, s := range read(t) {
		at := group.Partition{Topic: t.Name(), Number: uint32(n)}
		g.add(g.machine.Newer(now, group.Grant{Partition: at, Epoch: s.Epoch}))
	}
}

// newCoordinator makes the coordinator of a group without members.
func newCoordinator(s *Groups, name string) *coordinator {
	g := &coordinator{groups: s, name: name, due: never, machine: group.New(name, s.config), topics: make(map[string]toldTopic), members: make(map[uint64]*Membership),
		late: make(map[group.Partition]bool), awaited: make(map[string]bool), watched: make(map[string]bool)}
	g.classic.Group = classic.New(0, meta.Roster{})
	return g
}

// startsOf returns what a member needs to know to begin with partitions.
func startsOf(list []group.Grant, committed func(topic string, partition uint32) uint64) (all []protocol.GroupAssigned) {
	for i := 0; i < len(list); {
		a := protocol.GroupAssigned{Topic: list[i].Topic}
		for ; i < len(list) && list[i].Topic == a.Topic; i++ {
			a.Items = append(a.Items, protocol.GroupStart{Partition: list[i].Number, Epoch: list[i].Epoch, Committed: committed(a.Topic, list[i].Number)})
		}
		all = append(all, a)
	}
	return all
}

// starts is startsOf with the group's current positions.
func (g *coordinator) starts(list []group.Grant) ([]protocol.GroupAssigned, error) {
	if g.groups.leaders != nil {
		return g.remoteStarts(list)
	}
	return startsOf(list, func(topic string, n uint32) uint64 {
		if t := g.groups.current(topic); t != nil && int64(n) < int64(len(t.Partitions())) {
			return partition.Of(t.Partitions()[n]).Groups().State(g.name).Committed
		}
		return offset.None
	}), nil
}

// heldOf writes grants as they travel.
func heldOf(list []group.Grant) (all []protocol.GroupHeld) {
	for i := 0; i < len(list); {
		h := protocol.GroupHeld{Topic: list[i].Topic}
		for ; i < len(list) && list[i].Topic == h.Topic; i++ {
			h.Items = append(h.Items, protocol.GroupPartition{Partition: list[i].Number, Epoch: list[i].Epoch})
		}
		all = append(all, h)
	}
	return all
}

// grantsOf reads grants as they travel.
func grantsOf(list []protocol.GroupHeld) (all []group.Grant) {
	for i := range list {
		for _, it := range list[i].Items {
			all = append(all, group.Grant{Partition: group.Partition{Topic: list[i].Topic, Number: it.Partition}, Epoch: it.Epoch})
		}
	}
	return all
}
