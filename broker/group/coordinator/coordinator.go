package coordinator

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/broker/group/classic"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/offset"
)

// An OWNER record in a partition's log names the member that may read it, under an owner epoch that rises with each new
// owner. A grant is a partition with such an epoch. The machine is the group's state machine, from package group.

// coordinator drives the state machine of one group. The machine does no I/O. It returns events, which the coordinator
// carries out: messages to members, and OWNER records to append.
//
//	reader of a member ─┐                       ┌─ push, end ─▶ Membership ─▶ connection
//	the clock           ├─▶ machine ─▶ queue ───┤
//	a record is durable ┘    (mu)    (in order) └─ OWNER record ─▶ log ─▶ durable ─▶ groups.outcomes
//
// Events are carried out in order, with no lock held. One goroutine does that at a time: whichever finds that busy is
// not set.
type coordinator struct {
	// immutable
	groups *Groups
	name   string

	timer timer       // guarded by the lock of the groups' timers
	gone  atomic.Bool // it was idle and has been discarded; written under mu

	mu sync.Mutex

	// guarded by mu
	machine     *group.Group
	classic     classicGroup
	topics      map[string]knownTopic    // the topics that the machine knows
	members     map[uint64]*Membership   // by the number of their JOIN
	late        map[group.Partition]bool // added after the group began in their topics, and without a position yet
	undecided   map[string]bool          // topics in which it is unknown whether the group has begun
	awaited     map[string]bool          // deleted topics that members still subscribe to
	watched     map[string]bool          // the topics for which it is in the groups' watchers
	failing     map[*Membership][]failure
	queue       []groupEvent
	recorded    chan struct{} // closed when the members are durable; nil = nobody waits
	used        bool          // it has had members
	skips       bool          // it has had a member with kafkawire.GroupDetails.Skips
	busy        bool          // a goroutine is carrying out events
	chargedUser string        // the user whose share of maxCoordinators it counts against

	accounted  int   // its part of the groups' coordinatorBytes
	due        int64 // the deadline that the groups' timers have
	returnedAt int64 // when the groups' returns last counted it; 0 = never
	waitUntil  int64 // the end of its last wait for absent members

	counted bool // guarded by the groups' mu: its counts were added to Groups.retired
}

// knownTopic is the state of a topic that was last passed to the machine.
type knownTopic struct {
	topic *broker.Topic
	count int // of partitions
}

// groupEvent is an event of the machine, with the member or the topic that it concerns.
type groupEvent struct {
	group.Event
	member *Membership   // of a push or an end
	topic  *broker.Topic // of a record
	late   bool          // of a record: the group begins at the start of the partition
}

// lock takes the coordinator's lock. It returns false, without the lock, if the coordinator has been discarded.
func (g *coordinator) lock() bool {
	g.mu.Lock()
	if g.gone.Load() {
		g.mu.Unlock()
		return false
	}
	return true
}

// unlock releases the lock, and first does what any change to the group may need, so that no caller can forget it. It
// updates the memory account and the timer, and carries out the queued events. A group that has no members and no
// pending work is discarded.
func (g *coordinator) unlock() {
	g.syncClassic()
	// discard needs to know whether the group has ever had members.
	g.used = g.used || g.machine.Members()+g.classic.status.Members > 0
	g.pruneFailing()
	g.account(g.memory())
	earliest := g.schedule(g.deadline())
	// In a cluster the events may wait for other nodes, so another goroutine carries them out.
	if g.groups.leaders != nil {
		g.dispatch()
	} else if !g.busy {
		g.drain()
	}
	if g.recorded != nil && !g.unrecorded() {
		g.endRecordWaits()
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
		// This group is now due before all others, so the groups' goroutine must shorten its sleep.
		g.groups.wakeUp()
	}
}

// unrecorded reports whether a restart could bring back a member that has left; mu is held.
func (g *coordinator) unrecorded() bool { return g.machine.Unrecorded() || g.classic.Unsaved() }

// endRecordWaits wakes the callers of Groups.AwaitRecords; mu is held.
func (g *coordinator) endRecordWaits() {
	if g.recorded != nil {
		close(g.recorded)
		g.recorded = nil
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

// charge counts the group against the user of its first member, so that one user cannot take all coordinators. It
// returns QUOTA if that user's share is used up; mu is held.
func (g *coordinator) charge(user string) error {
	s := g.groups
	if g.chargedUser != "" || user == "" {
		return nil
	}
	if s.perUser.Room(user, maxCoordinators) <= 0 {
		return &protocol.Error{Code: protocol.Quota, Detail: "groups with members: a user may have half of what the others leave", Limit: maxCoordinators, Setting: "groups"}
	}
	g.chargedUser = user
	s.perUser.Add(user, 1)
	return nil
}

// discard retires the coordinator of a group that has no members left. It releases the coordinator's memory account,
// timer, topic watches and share of its user's quota. If the group has had members, the time until it expires starts
// again. mu is held, and the caller then calls Groups.forget.
func (g *coordinator) discard() {
	if g.used {
		g.groups.expiry.forget(g.name)
	}
	g.gone.Store(true)
	g.endRecordWaits()
	g.account(0)
	g.schedule(never)
	for topic := range g.watched {
		g.groups.watchers.remove(topic, g)
	}
	if g.chargedUser != "" {
		g.groups.perUser.Add(g.chargedUser, -1)
		g.chargedUser = ""
	}
}

// drain carries out the queued events in order, until none is left. They may call the network or the disk, so mu is
// released meanwhile, and busy keeps other goroutines from doing the same. In a cluster, the OWNER records of each
// batch are sent together first. mu is held.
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

// add queues the events that the machine returned, each with its member or topic. An event for a member that has
// disconnected is dropped; mu is held.
func (g *coordinator) add(events []group.Event) {
	for _, e := range events {
		q := groupEvent{Event: e}
		switch e.Kind {
		case group.EventWrite:
			// The event asks for an OWNER record. late marks a partition that the group must read from its start; see
			// noteLate.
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

// syncTopic passes a topic's partitions and their owner epochs to the machine, unless it is up to date; mu is held. With
// restored, the recorded owners become members, so that they can return to their partitions after a restart or a
// failover.
func (g *coordinator) syncTopic(now int64, t *broker.Topic, read snapshot, restored bool) error {
	g.watch(t.Name())
	// The topic was deleted after the caller looked it up, so the group must review it again.
	if g.groups.current(t.Name()) != t {
		g.groups.topicChanged(t.Name())
	}
	synced, known := g.topics[t.Name()]
	// The machine knows an earlier topic of this name, which was deleted.
	if known && synced.topic != t {
		g.removeTopic(now, t.Name())
	}
	if known && synced.topic == t && synced.count == len(t.Partitions()) && g.machine.Knows(t.Name()) {
		return nil
	}
	states := read(t)
	// The topic has grown since its owners were read, so the group must review it again.
	if len(states) < len(t.Partitions()) {
		g.groups.topicChanged(t.Name())
	}
	// The owners were read before the machine learned of more partitions, so they are out of date.
	if known && synced.topic == t && len(states) < synced.count {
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
	g.topics[t.Name()] = knownTopic{t, len(states)}
	g.add(events)
	return nil
}

// noteLate marks the partitions from first on that were added after the group began to read the topic. The group reads
// them from their start, whatever its members' start position, or it would miss their first messages. The same applies
// to all partitions of a topic that was recreated while the group had members. mu is held.
func (g *coordinator) noteLate(topic string, states []state, first int) {
	// The group has begun if it was waiting for the recreated topic, or has both an owner record and a commit in it.
	began := g.awaited[topic] || slices.ContainsFunc(states, func(s state) bool { return s.Epoch != 0 && s.Committed != offset.None })
	// A partition that the group already reads may have a commit that is not visible here. Its leader may not have
	// answered. Or a member that skips existing messages, which commits its start position, may be doing so now.
	mayHaveCommit := func(s state) bool { return s.unanswered || g.skips && s.Epoch != 0 }
	began = began || slices.ContainsFunc(states[:first], mayHaveCommit)
	// Only partition 0 is certain to have existed when the group began. All others may have been added since.
	if first == 0 {
		g.undecided[topic] = !began && len(states) > 1 && states[0].unanswered
	}
	delete(g.awaited, topic)
	for n := first; began && n < len(states); n++ {
		if !states[n].knows() {
			g.late[group.Partition{Topic: topic, Number: uint32(n)}] = true
		}
	}
}

// noteHeld marks late partitions, as noteLate does, when a member rejoins with the partitions that it held. Those prove
// to a new coordinator that the group has begun to read their topics, even if their leaders cannot be asked. mu is
// held.
func (g *coordinator) noteHeld(held []protocol.GroupHeld, read snapshot) {
	for _, h := range held {
		t := g.topics[h.Topic].topic
		if t == nil {
			continue
		}
		states := read(t)
		began := slices.ContainsFunc(h.Items, func(p protocol.GroupPartition) bool {
			return int64(p.Partition) < int64(len(states)) && states[p.Partition].unanswered
		})
		if began {
			delete(g.undecided, h.Topic)
		}
		for n := 0; began && n < len(states); n++ {
			// An unanswered partition may be an old one without a commit, whose history the group must not read.
			if !states[n].knows() && !states[n].unanswered {
				g.late[group.Partition{Topic: h.Topic, Number: uint32(n)}] = true
			}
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

// await notes that members subscribe to a topic that does not exist, and watches for its creation; mu is held.
func (g *coordinator) await(name string) {
	g.watch(name)
	g.awaited[name] = true
	delete(g.undecided, name)
	maps.DeleteFunc(g.late, func(at group.Partition, _ bool) bool { return at.Topic == name })
}

// removeTopic tells the machine that a topic was deleted, and waits for it to be created again; mu is held.
func (g *coordinator) removeTopic(now int64, name string) {
	events, err := g.machine.Topic(now, name, 0, nil)
	if err != nil {
		g.groups.log.Error("cannot remove a topic from a group", "group", g.name, "topic", name, "error", err)
	}
	delete(g.topics, name)
	g.await(name)
	g.add(events)
}

// review is called after topics of the group were created, deleted or given more partitions, and passes that to the
// machine, so that it assigns the new partitions. Their states may come from other nodes, so they are read without the
// lock. If the partitions exceed a limit, the members that read the topic are ended with that error.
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
		if err := g.syncTopic(s.broker.Steady(), t, read, false); err != nil {
			s.log.Warn("cannot add new partitions to a group", "group", g.name, "topic", t.Name(), "error", err)
			if errors.Is(err, protocol.Quota) {
				g.refuseReaders(s.broker.Steady(), t.Name(), code.Of(err))
			}
		}
	}
}

// reviewNames is the first step of review. It stops watching topics that no member reads, tells the machine which
// topics are gone, and returns those that are new or have grown.
func (g *coordinator) reviewNames() (changed []*broker.Topic) {
	if !g.lock() {
		return nil
	}
	defer g.unlock()
	// wanted has the topics that the machine knows, and those that members subscribe to.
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
		synced, known := g.topics[name]
		switch t := g.groups.current(name); {
		case t == nil && known:
			g.removeTopic(g.groups.broker.Steady(), name)
		case t != nil && synced != knownTopic{t, len(t.Partitions())}:
			changed = append(changed, t)
		}
	}
	return changed
}

// tick is called when the group's timer is due, and handles the timeouts of its native and classic members. Those of
// native members are put off while members are still returning after a restart; see waitForReturns.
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

// carryOut carries out one event of the group's state machine: it sends a member its new assignment, tells it that its
// membership has ended, or appends an OWNER record. No lock is held.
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

// ownerWrite tracks an OWNER record until it is durable or has failed. A member gets a partition only after that record
// is durable.
type ownerWrite struct {
	// immutable
	group *coordinator
	topic *broker.Topic
	part  *broker.Partition
	grant group.Grant
	index uint64

	remote state // if part is nil: the state that the partition's leader reported after the write

	waiter wait.Waiter
	err    error // set before it is reported
}

// write appends the OWNER record of an event on a standalone broker. The outcome is reported later, through
// Groups.report.
func (g *coordinator) write(e *groupEvent) {
	w := &ownerWrite{group: g, topic: e.topic, grant: e.Grant}
	w.waiter.Wake = w.checkDurable
	parts := e.topic.Partitions()
	if int64(e.Grant.Number) >= int64(len(parts)) {
		w.report(code.ErrUnknownPartition)
		return
	}
	w.part = parts[e.Grant.Number]
	var err error
	w.index, err = own(w.part, &protocol.OwnerRecord{Group: g.name, Member: e.Member, Epoch: e.Grant.Epoch, Instance: e.Instance}, e.late)
	if err != nil {
		w.report(err)
		return
	}
	w.checkDurable()
}

// checkDurable reports the outcome if the record is durable or its log has failed, and otherwise waits for the next flush. It
// is also the waiter's Wake callback.
func (w *ownerWrite) checkDurable() {
	for {
		durable, err := w.part.PartLog().DurableIndex()
		if durable >= w.index || err != nil {
			// A later failure of the log does not affect a record that is durable.
			if durable >= w.index {
				err = nil
			}
			w.report(err)
			return
		}
		parked, err := w.part.PartLog().AwaitDurable(&w.waiter, w.index)
		if parked {
			return
		}
		if err != nil {
			w.report(err)
			return
		}
	}
}

// report queues the outcome for the group's next tick.
func (w *ownerWrite) report(err error) {
	w.err = err
	w.group.groups.report(w)
}

// applyOwnerWrites tells the machine the outcomes of its OWNER records. A record that succeeded lets the member have the
// partition. A record that failed is retried, under a higher epoch if the partition has seen another one. Records of a
// topic that has since been deleted are ignored.
func (g *coordinator) applyOwnerWrites(list []*ownerWrite) {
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
		// after is the group's state in the partition after the write, and seen is its newest epoch there. part is nil
		// if the partition's leader has reported that state.
		after := w.remote
		if w.part != nil {
			after = stateOf(w.part, g.name)
		}
		seen := after.Epoch
		// The record was written, but the partition has forgotten the group since. The record still counts as the newest.
		if seen == 0 && w.err == nil && after.Spent >= w.grant.Epoch {
			seen = w.grant.Epoch // the group was forgotten since
		}
		// A remote leader has fenced the record. The coordinator may not have known which epochs that partition has used
		// up, so the retry must begin above them.
		if w.part == nil && errors.Is(w.err, protocol.Fenced) {
			seen = max(seen, after.Spent)
		}
		switch {
		case errors.Is(w.err, protocol.Quota):
			// The partition has no room for the group, so the members that read the topic are refused.
			g.refuseReaders(now, w.grant.Topic, ownerRefusal(w.err, w.grant.Topic, w.grant.Number))
			owned = append(owned, w.grant) // no member is left to get it, and a failed record would be retried forever
		case w.err == nil && seen == w.grant.Epoch:
			owned = append(owned, w.grant)
			// The group has a position in the partition now, so it no longer needs to be started at the beginning.
			if after.Committed != offset.None {
				delete(g.late, w.grant.Partition)
			}
		// The write failed, but no other record has taken the epoch, so the same record may be tried again.
		case seen == w.grant.Epoch && code.Of(w.err).Code != protocol.Fenced:
			g.add(g.machine.Failed(now, w.grant, 0))
		// Another record has taken this epoch or a later one, so the retry needs an epoch above seen.
		default:
			g.add(g.machine.Failed(now, w.grant, seen))
		}
	}
	if len(owned) > 0 {
		before := g.machine.Counts()
		g.add(g.machine.Owned(now, owned...))
		g.observe(before, g.machine.Counts())
	}
}

// observe records in the metrics how long the partitions that were granted between two counts had no owner. Only the
// total is known, so each is recorded with the average.
func (g *coordinator) observe(before, after group.Counts) {
	m, n := g.groups.broker.Meters(), after.Granted-before.Granted
	if m != nil && n > 0 {
		m.GroupHandOver.ObserveMany(int64((after.Paused-before.Paused)/n), n)
	}
}

// syncEpochs tells the machine the current owner epochs of a topic's partitions. A seek or a former coordinator may have
// written OWNER records that this machine did not ask for.
func (g *coordinator) syncEpochs(t *broker.Topic, read snapshot) {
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
	g := &coordinator{groups: s, name: name, due: never, machine: group.New(name, s.config), topics: make(map[string]knownTopic), members: make(map[uint64]*Membership),
		late: make(map[group.Partition]bool), awaited: make(map[string]bool), watched: make(map[string]bool),
		undecided: make(map[string]bool)}
	g.classic.Group = classic.New(0, meta.Roster{})
	return g
}

// startsOf converts grants to the assignments of a push: grouped by topic, and with the committed offset at which the
// member starts.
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

// starts returns the grants as the assignments of a push, each with the group's committed offset, at which the member
// starts to read. In a cluster, the offsets come from the partitions' leaders.
func (g *coordinator) starts(list []group.Grant) ([]protocol.GroupAssigned, error) {
	if g.groups.leaders != nil {
		return g.remoteStarts(list)
	}
	return startsOf(list, func(topic string, n uint32) uint64 {
		if t := g.groups.current(topic); t != nil && int64(n) < int64(len(t.Partitions())) {
			return t.Partitions()[n].Groups().State(g.name).Committed
		}
		return offset.None
	}), nil
}

// heldOf converts grants to their wire form, which groups them by topic.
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

// grantsOf is the reverse of heldOf.
func grantsOf(list []protocol.GroupHeld) (all []group.Grant) {
	for i := range list {
		for _, it := range list[i].Items {
			all = append(all, group.Grant{Partition: group.Partition{Topic: list[i].Topic, Number: it.Partition}, Epoch: it.Epoch})
		}
	}
	return all
}
