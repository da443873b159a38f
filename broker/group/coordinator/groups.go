package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/broker/group/sharegroup"
	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/storage"
)

// An OWNER record in a partition's log names the group member that may read it. The broker assigns the partitions of
// native members. Classic members are Kafka clients that assign their own, and are stored in a roster. In a cluster,
// s.leaders is set, and reaches the partitions that other nodes lead.

const (
	// revokeGrace is how long a member may keep processing the messages that it already has from a revoked partition.
	revokeGrace = 300 * time.Millisecond
	// longestSleep limits the sleep of run while any timer is set, so that a forward step of the clock is noticed.
	longestSleep = 100 * time.Millisecond
	// groupPause is the shortest sleep of run, unless it is woken.
	groupPause = 5 * time.Millisecond
	// maxCoordinators limits the groups that have members.
	maxCoordinators = 100_000
)

// Groups holds the coordinators of all groups that have members or pending work.
//
// Bounds: maxCoordinators, each within the limits of package group. A group without members has no coordinator.
type Groups struct {
	// immutable
	broker *broker.Broker
	log    *slog.Logger
	config group.Config
	wake   chan struct{} // capacity 1; makes run call Tick

	leaders *leaders // nil = standalone: every partition is here
	rosters clusterapi.RosterStore
	expiry  expiry
	shares  *sharegroup.Groups

	classicMembers, classicBytes clientmem.FairShare // the sums of classic.Usage
	perUser                      clientmem.FairShare // coordinators, by the user that each counts against

	life   context.Context
	stop   context.CancelFunc // ends life
	joined sync.WaitGroup     // the goroutines of spawn

	joins   atomic.Uint64 // numbers of JOINs
	reviews atomic.Int64  // in a cluster: reviews that were requested and are not done

	coordinatorBytes atomic.Int64 // the sum of what they have accounted

	timers   timers
	watchers watchers
	returns  returns

	closing sync.Mutex // orders spawn and Close
	turn    sync.Mutex // held during Tick

	mu       sync.Mutex
	byName   map[string]*coordinator // guarded by mu
	outcomes []*ownerWrite           // guarded by mu: finished OWNER records that their groups have yet to learn of
	retired  retired                 // guarded by mu
}

// New returns the coordinators of a broker's groups, and restores those that had members when the broker stopped.
// Close it before the broker. A nil log discards.
func New(b *broker.Broker, log *slog.Logger) *Groups {
	s := newGroups(b, log)
	s.rosters = b.OpenRosters()
	b.Runtime().Groups.FenceByRosters(s.rosters)
	s.restore()
	s.restoreRosters()
	s.spawn(s.run)
	s.spawn(s.runExpiry)
	return s
}

// newGroups returns Groups without coordinators, and starts no goroutine. It registers with the broker to learn of
// changed topics, and to have its memory counted in the broker's budget.
func newGroups(b *broker.Broker, log *slog.Logger) *Groups {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	s := &Groups{broker: b, log: log, config: group.DefaultConfig(), wake: make(chan struct{}, 1), byName: make(map[string]*coordinator)}
	s.life, s.stop = context.WithCancel(context.Background())
	s.shares = sharegroup.New(b, s.isConsumerGroup)
	s.watchers.byTopic, s.watchers.changed = make(map[string]map[*coordinator]struct{}), make(map[string]struct{})
	b.WatchTopics(s.topicChanged)
	b.MeasureCoordinator(s.memory)
	return s
}

// spawn runs f in a goroutine that Close waits for. After Close it does nothing.
func (s *Groups) spawn(f func()) {
	s.closing.Lock()
	defer s.closing.Unlock()
	if s.life.Err() != nil {
		return
	}
	s.joined.Go(func() {
		f()
	})
}

// current returns the topic of a name as this node knows it now, or nil. It never waits for the cluster.
func (s *Groups) current(name string) *broker.Topic { return appliedTopic(s.broker, name) }

// appliedTopic returns the topic of a name in the metadata that this node has applied, or nil.
func appliedTopic(b *broker.Broker, name string) *broker.Topic {
	t := b.AppliedTopic(name)
	return t
}

// appliedTopics returns the topics of those names that this node knows.
func appliedTopics(b *broker.Broker, names []string) (topics []*broker.Topic) {
	for _, name := range names {
		if t := appliedTopic(b, name); t != nil {
			topics = append(topics, t)
		}
	}
	return topics
}

// Close stops the groups' timers. Members are not notified; they rejoin after the restart.
func (s *Groups) Close() {
	s.closing.Lock()
	s.stop()
	s.closing.Unlock()
	s.joined.Wait()
}

// wakeUp wakes the goroutine of the groups.
func (s *Groups) wakeUp() {
	concurrent.Wake(s.wake)
}

// topicChanged reports that a topic was created, gained partitions or was deleted. The groups that watch it review it at the
// next Tick.
func (s *Groups) topicChanged(topic string) {
	if s.watchers.noteChange(topic) {
		s.wakeUp()
	}
}

// report queues the outcome of an OWNER record for the next Tick. It takes no coordinator's lock, because the disk's
// syncer calls it too.
func (s *Groups) report(w *ownerWrite) {
	s.mu.Lock()
	s.outcomes = append(s.outcomes, w)
	s.mu.Unlock()
	s.wakeUp()
}

// find returns the coordinator of a group, nil when it has none.
func (s *Groups) find(name string) *coordinator {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byName[name]
}

// lockCoordinator locks the coordinator of a group, which it creates if necessary. The caller unlocks it. A coordinator
// may be discarded before its lock is taken, and the loop then makes a new one.
func (s *Groups) lockCoordinator(name string) (*coordinator, error) {
	for {
		s.mu.Lock()
		g := s.byName[name]
		if g == nil || g.gone.Load() {
			if n := len(s.byName); n >= maxCoordinators {
				s.mu.Unlock()
				return nil, &protocol.Error{Code: protocol.Quota, Detail: "groups with members", Actual: uint64(n) + 1, Limit: maxCoordinators, Setting: "groups"}
			}
			// The discarded coordinator is still in the table. Its counts must be saved before it is replaced.
			if g != nil {
				s.retire(g)
			}
			g = newCoordinator(s, name)
			s.byName[name] = g
		}
		s.mu.Unlock()
		if g.lock() {
			g.loadRoster()
			return g, nil
		}
	}
}

// forget drops a coordinator that is gone.
func (s *Groups) forget(g *coordinator) {
	s.mu.Lock()
	if s.byName[g.name] == g {
		delete(s.byName, g.name)
	}
	s.retire(g)
	s.mu.Unlock()
}

// Len is the number of groups that have members or pending work.
func (s *Groups) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.byName)
}

// list returns a copy of the set of coordinators.
func (s *Groups) list() []*coordinator {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := make([]*coordinator, 0, len(s.byName))
	for _, g := range s.byName {
		list = append(list, g)
	}
	return list
}

// restore creates the coordinators of the groups that owned partitions when the broker stopped. Their members have one
// session timeout to reconnect and keep those partitions.
func (s *Groups) restore() {
	for _, t := range s.broker.Topics() {
		owning := make(map[string]bool)
		for _, p := range t.Partitions() {
			for _, r := range p.Groups().Owners() {
				owning[r.Group] = true
			}
		}
		for name := range owning {
			g, err := s.lockCoordinator(name)
			if err == nil {
				err = g.syncTopic(s.broker.Steady(), t, s.snapshot(name, t), true)
				g.unlock()
			}
			if err != nil {
				s.log.Warn("cannot restore the partition owners of a group", "group", name, "topic", t.Name(), "error", err)
			}
		}
	}
}

// run calls Tick whenever a timer is due or something has woken it, until Close.
func (s *Groups) run() {
	sleep := time.NewTimer(0)
	defer sleep.Stop()
	for {
		if first := s.timers.next(); first == never {
			sleep.Stop()
		} else {
			sleep.Reset(min(max(time.Duration(first-s.broker.Steady()), groupPause), longestSleep))
		}
		select {
		case <-s.life.Done():
			return
		case <-s.wake:
		case <-sleep.C:
		}
		s.Tick()
	}
}

// Tick gives the groups the results of their records, the current time, and changes to their topics. The groups'
// goroutine calls it when needed.
func (s *Groups) Tick() {
	s.turn.Lock()
	defer s.turn.Unlock()
	s.mu.Lock()
	outcomes := s.outcomes
	s.outcomes = nil
	s.mu.Unlock()
	byGroup := make(map[*coordinator][]*ownerWrite)
	for _, w := range outcomes {
		byGroup[w.group] = append(byGroup[w.group], w)
	}
	for g, list := range byGroup {
		g.applyOwnerWrites(list)
	}
	// In a cluster a review waits for other nodes, so it runs on another goroutine.
	if s.leaders == nil {
		s.reviewChanged()
	} else if s.watchers.hasChanges() {
		s.reviewSoon()
	}
	for _, g := range s.timers.takeDue(s.broker.Steady()) {
		g.tick()
	}
}

// reviewChanged has each coordinator whose topics were created, deleted or given more partitions update its assignment.
func (s *Groups) reviewChanged() {
	for _, g := range s.watchers.takeChanged() {
		g.review()
	}
}

// Seek is broker.Topic.SeekGroup. The owners get the affected partitions again, at the new position.
func (s *Groups) Seek(ctx context.Context, t *broker.Topic, name string, items []protocol.OffsetsItem, preview bool) ([]protocol.SeekItem, error) {
	// Classic members cannot be made to read their offsets again, and their next commit would undo the seek.
	if err := s.checkUnread(name, t.Name()); err != nil && !preview {
		return nil, err
	}
	var moved []protocol.SeekItem
	var err error
	if s.leaders == nil {
		moved, err = t.SeekGroup(ctx, name, items, preview)
	} else {
		moved, err = s.leaders.seek(ctx, t, name, items, preview)
	}
	if g := s.find(name); g != nil && !preview {
		g.syncEpochs(t, s.snapshot(name, t)) // also what moved before an error
	}
	return moved, err
}

// Delete removes the offsets of a group without members from all partitions, and returns how many had one.
//
// Errors: protocol.Exists while the group has members or one of their partitions is not released yet; those of
// broker.Topic.ForgetGroup.
func (s *Groups) Delete(ctx context.Context, name string) (partitions int, err error) {
	return s.deleteIdle(ctx, name, 0)
}

// deleteIdle deletes the offsets of a group without members from all partitions, and returns how many had one. minIdle
// is 0 for a user's request. For an expiry, the deletion stops with protocol.Exists at a partition in which the group
// was used within minIdle. If others have already deleted the group by then, the outcome is reported as unknown.
func (s *Groups) deleteIdle(ctx context.Context, name string, minIdle time.Duration) (partitions int, err error) {
	if err := protocol.ValidGroup(name); err != nil {
		return 0, err
	}
	members := 0
	if g := s.lockExisting(name); g != nil {
		members = g.machine.Members() + g.classic.Status().Members
		g.unlock()
	}
	if members > 0 {
		return 0, &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("group %q has members", name), Actual: uint64(members),
			Hint: "stop them, or wait until their sessions expire"}
	}
	// A cluster node asks the partitions' leaders. A standalone broker goes through its own topics.
	if s.leaders != nil {
		return s.deleteRemote(ctx, name, minIdle)
	}
	topics := s.broker.Topics()
	if err := s.requireReleased(name, nil, topics...); err != nil {
		return 0, err
	}
	var failed error
	for _, t := range topics {
		n, err := forgetIdle(ctx, t, t.Partitions(), name, minIdle)
		partitions += n
		// The group is still in use in this topic. That is a plain refusal only if nothing has been deleted yet.
		if errors.Is(err, protocol.Exists) && partitions == 0 {
			return 0, err
		}
		if errors.Is(err, protocol.Exists) {
			return partitions, partlyDeleted(err)
		}
		failed = errors.Join(failed, err)
	}
	return partitions, failed
}

// requireReleased returns protocol.Exists if a former member still owns one of the partitions, or any if none is given.
// That partition would refuse a deletion after the others had lost their offsets.
func (s *Groups) requireReleased(name string, partitions []uint32, topics ...*broker.Topic) error {
	states := s.snapshot(name, topics...)
	for _, t := range topics {
		for n, state := range states(t) {
			selected := len(partitions) == 0 || slices.Contains(partitions, uint32(n))
			if selected && state.Member != 0 {
				return &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("group %q: member %d owns the partition %s/%d", name, state.Member, t.Name(), n),
					Hint: "stop it, or wait until its session expires"}
			}
		}
	}
	return nil
}

// partlyDeleted adjusts the error of a deletion that has already begun. Exists means that a member has joined
// meanwhile. Some partitions may have deleted the group by then, so the outcome is reported as unknown and not as a
// refusal.
func partlyDeleted(err error) error {
	if errors.Is(err, protocol.Exists) {
		return rpc.UnknownOutcome(err)
	}
	return err
}

// DeleteOffsets removes a group's offsets from partitions of a topic, or from all if none is given, and returns how many had
// one. The group may have members that read other topics.
//
// Errors: as for Delete, for members that read this topic; code.ErrUnknownPartition.
func (s *Groups) DeleteOffsets(ctx context.Context, t *broker.Topic, name string, partitions []uint32) (int, error) {
	if err := protocol.ValidGroup(name); err != nil {
		return 0, err
	}
	// Refuse if a member still reads the topic.
	if g := s.find(name); g != nil && g.lock() {
		members, _ := g.machine.View()
		g.unlock()
		if members = slices.DeleteFunc(members, func(m group.MemberView) bool { return !slices.Contains(m.Topics, t.Name()) }); len(members) > 0 {
			return 0, &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("group %q has members that read topic %s", name, t.Name()), Actual: uint64(len(members)),
				Hint: "stop them, or wait until their sessions expire"}
		}
	}
	if err := s.checkUnread(name, t.Name()); err != nil {
		return 0, err
	}
	if len(partitions) == 0 {
		partitions = ref(t).All()
	}
	parts := make([]*broker.Partition, len(partitions))
	for i, n := range partitions {
		var err error
		// In a cluster the partition need not be served here, so only an unknown one is an error.
		if parts[i], err = t.Partition(n); err != nil && (s.leaders == nil || errors.Is(err, code.ErrUnknownPartition)) {
			return 0, err
		}
	}
	if s.leaders != nil {
		// Owners that died together with the former coordinator become members, so that their sessions can expire.
		if err := s.restoreOwners(name, t); err != nil {
			return 0, err
		}
	}
	if err := s.requireReleased(name, partitions, t); err != nil {
		return 0, err
	}
	// A standalone broker (no leaders) removes the offsets itself. A cluster node asks the partitions' leaders.
	if s.leaders == nil {
		deleted, err := t.ForgetGroup(ctx, name, parts)
		if deleted == 0 {
			return 0, err
		}
		return deleted, partlyDeleted(err)
	}
	deleted, err := s.leaders.forget(ctx, t, partitions, call{Verb: verbClear, Group: name})
	return deleted, partlyDeleted(err)
}

// MemberOptions say how a member is reached.
type MemberOptions struct {
	// Push and End are called in order, one at a time, with no lock held, and possibly before Join returns. They must
	// not block. Nothing follows End. A call that is in progress may still arrive after Leave or Close, and can be
	// ignored.
	Push func(*protocol.GroupPush)
	End  func(*protocol.Error)

	User string // empty without authentication
	Host string // of its connection
}

// Membership is a member of a group on its connection.
//
// Ownership: safe for concurrent use. Close it when the connection ended, or after another Join
// of the same member on it.
type Membership struct {
	// immutable
	group   *coordinator
	member  uint64
	number  uint64 // of the JOIN; unique, and the machine's id for the connection
	flags   uint16 // of the JOIN
	client  string // the member's display name
	options MemberOptions
	times   protocol.GroupPush // the timeouts that every push repeats

	ended bool // owned by whichever goroutine carries out the group's events
}

// topicsOf looks up the topics of a joining member, and creates them where policy allows. For a member that is
// rejoining (returns), it creates none: a topic that was deleted or is damaged goes into missing, and the group waits
// for it.
func (s *Groups) topicsOf(names []string, returns bool) (list []*broker.Topic, missing []string, err error) {
	for _, name := range names {
		find := s.broker.Obtain
		if returns {
			find = s.broker.Topic
		}
		t, err := find(name)
		switch {
		case err == nil:
			list = append(list, t)
		case returns && (errors.Is(err, code.ErrUnknownTopic) || errors.Is(err, code.ErrDamagedTopic)):
			missing = append(missing, name)
		default:
			return nil, nil, err
		}
	}
	return list, missing, nil
}

// checkOwnable returns an error if no partition of the topics takes an OWNER record, so that a member would wait for
// ever. A rejoining member (returns) is not refused for a failed disk, because a restart of the broker clears that
// failure.
func checkOwnable(topics []*broker.Topic, returns bool) (first error) {
	for _, t := range topics {
		for _, p := range t.Partitions() {
			err := p.PartLog().Unwritable()
			if err == nil || errors.Is(err, code.ErrDeleted) || returns && errors.Is(err, storage.ErrFailed) {
				return nil
			}
			if first == nil {
				first = err
			}
		}
	}
	return first
}

// Join adds a member to a group, or lets one rejoin. It creates topics if policy allows, unless the member is
// rejoining. The response has sequence 0, and pushes follow.
//
// Errors: protocol.BadName, BadRequest, TooLarge, Quota, Exists, those of Obtain and, if no partition of the topics
// takes appends, that of the first.
func (s *Groups) Join(name string, m *protocol.GroupJoin, o MemberOptions) (*Membership, protocol.GroupPush, error) {
	var none protocol.GroupPush
	if err := protocol.ValidGroup(name); err != nil {
		return nil, none, err
	}
	if ms := uint64(m.SessionMillis); ms != 0 && (ms < protocol.MinSession || ms > protocol.MaxSession) {
		return nil, none, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("session timeout in ms for group %q: must be %d to %d", name, protocol.MinSession, protocol.MaxSession),
			Actual: ms, Limit: protocol.MaxSession, Setting: "session_max"}
	}
	details, err := kafkawire.GroupDetailsOf(m)
	if err != nil {
		return nil, none, err
	}
	o.Host = cmp.Or(details.Host, o.Host)
	// returns says that the member has joined before, and comes back after a lost connection.
	returns := m.Flags&protocol.GroupReturns != 0
	topics, missing, err := s.topicsOf(m.Topics, returns)
	if err == nil && len(missing) == 0 && s.leaders == nil {
		err = checkOwnable(topics, returns)
	}
	if err != nil {
		return nil, none, err
	}
	// Read the partitions' recorded owners before the group is locked.
	read, err := s.trySnapshot(name, topics...)
	// Some owners could not be read. A returning member would lose the partitions that cannot be confirmed, so it is
	// refused while the groups still wait for members to return.
	if err != nil && returns && s.broker.Steady() < s.returns.end() {
		return nil, none, errOwnersUnknown
	}
	if err := s.checkRoom(topics, read); err != nil {
		return nil, none, err
	}
	g, err := s.lockCoordinator(name)
	if err != nil {
		return nil, none, err
	}
	defer g.unlock()
	// This node must still be the coordinator. That is checked under the lock, so that followLeadership cannot miss this
	// member.
	if !s.coordinates() {
		return nil, none, errNotCoordinator
	}
	now := s.broker.Steady()
	if err := g.admitNative(); err != nil {
		return nil, none, err
	}
	// A member of Kafka's consumer protocol has an ID. Its encoded details stay with the member, for descriptions and
	// checkReleased.
	var kept string
	if details.Consumer.ID != "" {
		if err := g.checkReleased(m); err != nil {
			return nil, none, err
		}
		kept = m.Client
	}
	if err := g.charge(o.User); err != nil {
		return nil, none, err
	}
	for _, t := range topics {
		if err := g.syncTopic(now, t, read, s.leaders != nil); err != nil {
			return nil, none, err
		}
	}
	if s.leaders != nil {
		g.noteHeld(m.Held, read)
	}
	// A returning member's topic was deleted. The group waits for it to be created again.
	for _, topic := range missing {
		g.await(topic)
		// The topic may have been created again before the coordinator began to watch it.
		if s.current(topic) != nil {
			s.topicChanged(topic)
		}
	}
	// Register the membership, and let the group's state machine admit the member.
	k := &Membership{group: g, member: m.Member, number: s.joins.Add(1), flags: m.Flags, client: details.Client, options: o, times: s.timesOf(m)}
	k.times.HandoffMillis = cmp.Or(millis(int64(details.Handoff)), k.times.HandoffMillis)
	g.members[k.number] = k
	events, err := g.machine.Join(now, group.Join{Member: m.Member, Connection: k.number, Instance: m.Instance, Client: details.Client, Handoff: int64(details.Handoff), Assignors: details.Assignors,
		Topics: m.Topics, Returns: returns, Session: int64(m.SessionMillis) * int64(time.Millisecond), Patient: m.Flags&protocol.GroupPatient != 0, Held: grantsOf(m.Held), Flags: m.Flags,
		Details: kept, Replaces: details.Replaces, Lease: details.Lease})
	if err != nil {
		delete(g.members, k.number)
		return nil, none, err
	}
	g.skips = g.skips || details.Skips
	// Other members may still be on their way back too, so the groups wait a little longer for them.
	if returns {
		g.noteReturn(now)
	}
	g.add(events)
	reply := k.times
	reply.Epoch = g.machine.Epoch()
	return k, reply, nil
}

// millis converts a duration in ns to the milliseconds of the wire format.
func millis(ns int64) uint32 { return uint32(min(ns/int64(time.Millisecond), math.MaxUint32)) }

// timesOf returns the timeouts that apply to a joining member. A static member gets a longer session unless it names
// its own, and a patient one gets longer to hand over a partition.
func (s *Groups) timesOf(m *protocol.GroupJoin) protocol.GroupPush {
	session, handoff := s.config.Session, s.config.Handoff
	beat := session / 3
	switch {
	case m.SessionMillis != 0:
		session = int64(m.SessionMillis) * int64(time.Millisecond)
		beat = min(beat, session/3)
	case m.Instance != "":
		session = max(session, s.config.Static)
	}
	if m.Flags&protocol.GroupPatient != 0 {
		handoff = s.config.Patient
	}
	return protocol.GroupPush{SessionMillis: millis(session), HeartbeatMillis: millis(beat),
		GraceMillis: millis(int64(revokeGrace)), HandoffMillis: millis(handoff)}
}

// push sends a change of assignment to the member, with the committed offsets of its new partitions.
func (k *Membership) push(p *group.Push) {
	if k.ended {
		return
	}
	starts, err := k.group.starts(p.Assign)
	if err != nil { // the member joins again and is told then
		k.end(&protocol.Error{Code: protocol.NoQuorum, Detail: "the group's positions cannot be read: " + code.Of(err).Text()})
		k.Close()
		return
	}
	m := k.times
	m.Sequence, m.Epoch = p.Sequence, p.Epoch
	m.Lost, m.Revoke, m.Assign = heldOf(p.Lost), heldOf(p.Revoke), starts
	k.options.Push(&m)
}

// end tells the member, once, that its membership has ended.
func (k *Membership) end(e *protocol.Error) {
	if !k.ended {
		k.ended = true
		k.options.End(e)
	}
}

// call passes a member's request to the group's state machine: it runs f under the coordinator's lock, and queues the
// events that f returns. If the coordinator has been discarded, the member is fenced and must join again.
func (k *Membership) call(f func(m *group.Group, now int64) ([]group.Event, error)) error {
	g := k.group
	if !g.lock() {
		return &protocol.Error{Code: protocol.Fenced, Detail: "group " + g.name + " has no members", Hint: "join again"}
	}
	defer g.unlock()
	events, err := f(g.machine, g.groups.broker.Steady())
	g.add(events)
	return err
}

// Heartbeat keeps the membership alive. Errors: protocol.Fenced if it has ended; TooLarge.
func (k *Membership) Heartbeat(m *protocol.GroupHeartbeat) error {
	return k.call(func(g *group.Group, now int64) ([]group.Event, error) {
		return g.Heartbeat(now, group.Heartbeat{Member: k.member, Connection: k.number, Sequence: m.Sequence, Told: m.Told, Held: grantsOf(m.Held)})
	})
}

// Released reports that the member has released revoked partitions. Errors: as for Heartbeat.
func (k *Membership) Released(m *protocol.GroupReleased) error {
	return k.call(func(g *group.Group, now int64) ([]group.Event, error) {
		return g.Released(now, group.Released{Member: k.member, Connection: k.number, Items: grantsOf(m.Items)})
	})
}

// Leave ends the membership after the member has stopped. Errors: protocol.Fenced if it has already ended.
func (k *Membership) Leave() error {
	return k.call(func(g *group.Group, now int64) ([]group.Event, error) {
		delete(k.group.members, k.number)
		return g.Leave(now, k.member, k.number)
	})
}

// AwaitRecords is called before a member's request to leave is answered. It waits until the departure is durable, so
// that neither a restart nor a failover brings the member back. The wait blocks a connection that heartbeats may share,
// so it gives up after pollWait, as when a partition has no leader. If a restart then does bring the member back, it
// expires with its session.
func (s *Groups) AwaitRecords(ctx context.Context, name string) {
	g := s.find(name)
	if g == nil || !g.lock() {
		return
	}
	if g.recorded == nil {
		g.recorded = make(chan struct{})
	}
	recorded := g.recorded
	g.unlock()
	select {
	case <-recorded:
	case <-time.After(pollWait):
	case <-ctx.Done():
	}
}

// Close reports that the connection has ended. The member has a grace period to rejoin. A second Close, or one after
// End or Leave, does nothing.
func (k *Membership) Close() {
	if !k.group.lock() {
		return
	}
	defer k.group.unlock()
	delete(k.group.members, k.number)
	k.group.add(k.group.machine.Disconnected(k.group.groups.broker.Steady(), k.member, k.number))
}
