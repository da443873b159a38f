package kafka

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// rejoinPause separates the attempts to reach a group's coordinator.
const rejoinPause = 250 * time.Millisecond

// memberKey includes the user, because a member acts on the broker connection of the client that joined.
type memberKey struct {
	user, group string
	id          memberID
}

// members holds the members whose clients use this gateway, at most Config.MaxConnections. They outlive their clients'
// connections. The zero value is empty.
type members struct {
	mu      sync.Mutex
	byKey   map[memberKey]*kafkaMember
	charged int // the sum of kafkaMember.charged
}

func (t *members) find(key memberKey) *kafkaMember {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byKey[key]
}

// idleMember describes a member that subscribes to no topic.
type idleMember struct {
	description kmsg.DescribeGroupsResponseGroupMember
	assignor    string
}

// withoutTopics returns, by group, this gateway's members that have joined with JoinGroup and subscribe to no topic.
// The coordinator does not take such members, so the requests that list, describe or delete groups add them from here.
// That works because admin clients ask the same gateway about a group as its members do.
func (t *members) withoutTopics() map[string][]idleMember {
	t.mu.Lock()
	all := slices.Collect(maps.Values(t.byKey))
	t.mu.Unlock()
	found := map[string][]idleMember{}
	for _, m := range all {
		m.locked(func() {
			if m.lacksTopics() {
				member := protocol.GroupMember{Member: uint64(m.key.id), Client: m.client, Instance: m.instance}
				found[m.key.group] = append(found[m.key.group], idleMember{describeMember(member, kafkawire.Member{Host: m.host}, nil), m.protocol})
			}
		})
	}
	return found
}

// lacksTopics reports whether m is one of those that withoutTopics returns. The caller has locked it.
func (m *kafkaMember) lacksTopics() bool { return len(m.topics) == 0 && !m.isConsumer() }

// addMember registers m with this gateway and starts its goroutine. If a member with the same key is already
// registered, it returns that member instead, and the caller must go on with the result. Members outlive their
// connections, so their number has a limit of its own.
func (s *Server) addMember(m *kafkaMember) (*kafkaMember, error) {
	t := &s.members
	t.mu.Lock()
	defer t.mu.Unlock()
	if other := t.byKey[m.key]; other != nil {
		return other, nil
	}
	if len(t.byKey) >= s.config.MaxConnections {
		return nil, refuse(kerr.GroupMaxSizeReached, "the gateway has %d members of groups, its limit", len(t.byKey))
	}
	if t.byKey == nil {
		t.byKey = map[memberKey]*kafkaMember{}
	}
	t.byKey[m.key] = m
	s.running.Go(m.run)
	return m, nil
}

// minRebalance is the time to rejoin that every member gets, even if it asks for less. A program may rely on it.
const minRebalance = 5 * time.Minute

// subscription is what a client asks for when it joins.
type subscription struct {
	client    string
	host      string
	topics    []string      // sorted
	hidden    []string      // sorted: left out of topics until the user gets a right on them
	rebalance time.Duration // how long it may take to rejoin; 0 = unknown
	session   time.Duration
	protocol  string   // the name of its assignor
	assignors []uint16 // the flags of its standard assignors, the preferred one first
	flags     uint16   // of GROUP_JOIN

	// of the consumer protocol
	declared kafkawire.Consumer
	named    []string  // sorted: the topics that do not depend on the pattern
	matched  time.Time // when the pattern was last matched
}

// kafkaMember represents a Kafka consumer in a native group, in which the broker assigns the partitions. The
// coordinator pushes changes, while a Kafka client only polls. So the member receives the pushes on the client's
// behalf, and outlives the client's connections until its session ends.
type kafkaMember struct {
	// immutable
	server   *Server
	key      memberKey
	instance string        // the client's group.instance.id, or else the member ID
	wake     chan struct{} // capacity 1: run has something to do
	pushed   chan struct{} // capacity 1: for a JoinGroup that waits
	callLock chan struct{} // capacity 1: full while a goroutine talks to the coordinator

	// guarded by callLock
	broker   *broker // held; nil until a request brings one; written under mu too
	unfollow func()  // stops the pushes of the last GROUP_JOIN; nil = none on this broker
	restarts bool    // it is a new process of a static member, and has not joined yet

	// The pushes take mu under the lock of the broker connection, so no call of that connection is made under mu.
	mu sync.Mutex
	subscription
	assignment
	joined   bool      // the coordinator has the member with this subscription, on this broker connection
	sequence uint64    // of the last push
	heard    time.Time // from the client
	warned   time.Time // when a heartbeat first told it to rejoin or to give up partitions; zero = none has since it joined
	endedBy  error     // why it has ended
	changed  time.Time // when a member of the consumer protocol last joined or changed its subscription
	charged  int       // bytes of the budget
}

// newMember returns a member for addMember. Every member has an instance name, because the coordinator then keeps its
// partitions for its whole session when a gateway or a node fails.
func (s *Server) newMember(key memberKey, instance string, sub subscription) *kafkaMember {
	return &kafkaMember{server: s, key: key, instance: instance, subscription: sub, assignment: newAssignment(), heard: time.Now(),
		wake: make(chan struct{}, 1), pushed: make(chan struct{}, 1), callLock: make(chan struct{}, 1)}
}

// locked calls f under mu.
func (m *kafkaMember) locked(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
}

// withCallLock calls f once no other goroutine is talking to the coordinator for this member. It gives up when ctx
// ends.
func (m *kafkaMember) withCallLock(ctx context.Context, f func() error) error {
	select {
	case m.callLock <- struct{}{}:
		defer func() { <-m.callLock }()
		return f()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// end removes the member from this gateway, without telling the coordinator; mu is held. If the client sends another
// request, the gateway asks the coordinator whether the member still exists.
func (m *kafkaMember) end(why error) {
	if m.endedBy != nil {
		return
	}
	m.endedBy = why
	t := &m.server.members
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byKey, m.key)
	t.charged -= m.charged
	m.server.memory.add(-m.charged)
	concurrent.Wake(m.wake)
}

// run is the member's goroutine. Between the client's requests it releases revoked partitions, and joins again after a
// failover. It makes the member leave when the client has been silent for a whole session.
func (m *kafkaMember) run() {
	life := m.server.ctx
	defer func() {
		m.callLock <- struct{}{}
		m.locked(func() { m.end(kerr.NotCoordinator) })
		m.disconnect()
		<-m.callLock
	}()
	for life.Err() == nil {
		// left is what remains of the session, and gone is the error that has ended the member, if any.
		var left time.Duration
		var gone error
		var retired <-chan struct{}
		m.locked(func() { left, gone = m.session-time.Since(m.heard), m.endedBy })
		if gone != nil {
			return
		}
		ctx, cancel := context.WithTimeout(life, requestTimeout)
		err := m.withCallLock(ctx, func() error {
			if left <= 0 {
				return m.leave(ctx)
			}
			err := m.reconcile(ctx, nil)
			if m.broker != nil {
				retired = m.broker.Retired()
			}
			return err
		})
		cancel()
		// Try again soon. Without a broker connection that would be useless, until the client's next request brings
		// one.
		if err != nil && retired != nil {
			left = min(left, rejoinPause)
		}
		select {
		case <-m.wake:
		case <-retired:
			// The broker connection is ending, and reconcile gives it up.
		case <-time.After(left):
		case <-life.Done():
		}
	}
}

// mayActAs requires the right to read a member's group, unless the member uses the client's own broker connection. Clients
// of one user differ in their rights if rules name their hosts or certificates. m may be nil.
func (c *conn) mayActAs(ctx context.Context, m *kafkaMember) error {
	if m == nil || c.user == "" {
		return nil
	}
	var own bool
	m.locked(func() { own = m.broker == c.broker })
	if own {
		return nil
	}
	return c.broker.mayJoin(ctx, m.key.group)
}

// do serves a request of the member's client: it makes sure that the coordinator knows the member, and calls f under
// callLock. The member adopts b if it has no broker connection. During a failover both steps are repeated, for at most
// half a session.
func (m *kafkaMember) do(ctx context.Context, b *broker, f func(context.Context) error) error {
	var session time.Duration
	m.locked(func() { m.heard, session = time.Now(), m.session })
	ctx, cancel := context.WithTimeout(ctx, session/2)
	defer cancel()
	for {
		err := m.withCallLock(ctx, func() error {
			if err := m.reconcile(ctx, b); err != nil {
				return err
			}
			return f(ctx)
		})
		if !transient(err) || isRetired(b) || concurrent.Sleep(ctx, rejoinPause) != nil {
			return err
		}
	}
}

func isRetired(b *broker) bool {
	select {
	case <-b.Retired():
		return true
	default:
		return false
	}
}

// disconnect gives up the broker connection; callLock is held. The coordinator keeps the member for its session.
func (m *kafkaMember) disconnect() {
	m.stopPushes()
	if m.broker != nil {
		m.broker.release()
		m.locked(func() { m.broker = nil })
	}
}

// stopPushes stops listening to the assignment changes that the coordinator pushes to this member. The member then
// counts as not joined, so the next reconcile sends GROUP_JOIN again.
func (m *kafkaMember) stopPushes() {
	if m.unfollow != nil {
		m.unfollow()
		m.unfollow = nil
	}
	m.locked(func() { m.joined = false })
}

// reconcile brings the coordinator up to date; callLock is held. It joins if the subscription or the connection has
// changed, and releases the revoked partitions that the client has stopped reading. If the member has no usable broker
// connection it adopts spare, which may be nil.
func (m *kafkaMember) reconcile(ctx context.Context, spare *broker) (err error) {
	if m.broker != nil && isRetired(m.broker) {
		m.disconnect()
	}
	var sub subscription
	var joined bool
	m.locked(func() { sub, joined, err = m.subscription, m.joined, m.endedBy })
	if err != nil {
		return err
	}
	if m.broker == nil {
		if spare == nil || isRetired(spare) {
			return errNoBroker
		}
		held := spare.retain()
		m.locked(func() { m.broker = held })
		// Wake run, so that it watches the new connection.
		concurrent.Wake(m.wake)
	}
	// The coordinator accepts no member without topics, unless it uses the consumer protocol.
	if len(sub.topics) == 0 && !sub.isConsumer() {
		return m.leaveCoordinator(ctx)
	}
	if !joined {
		// A refusal that repeating cannot change ends the member.
		if err = m.join(ctx, sub); err != nil && !transient(err) {
			m.locked(func() { m.end(err) })
		}
	}
	// Report the released partitions, until none is left.
	for err == nil {
		released := protocol.GroupReleased{Member: uint64(m.key.id)}
		m.locked(func() { released.Items = m.release() })
		if len(released.Items) == 0 {
			break
		}
		err = m.tell(ctx, protocol.OpGroupReleased, &released)
	}
	return err
}

var errNoBroker = &protocol.Error{Code: protocol.ShuttingDown, Detail: "the member has no connection to the broker"}

// tell sends a request of a joined member; callLock is held. After an error it is unknown what the coordinator has
// recorded, so the member is marked to join again, which states everything anew.
func (m *kafkaMember) tell(ctx context.Context, op protocol.Opcode, request native.Message) error {
	err := m.broker.ask(ctx, op, 0, m.key.group, request, nil)
	if err != nil {
		m.locked(func() { m.joined = false })
	}
	if errors.Is(err, protocol.Fenced) { // joining again cures it, so it becomes an error that do repeats
		return &protocol.Error{Code: protocol.NotLeader, Detail: err.Error()}
	}
	return err
}

// join makes the member known to the coordinator; callLock is held.
//
// The flag GroupReturns keeps a join from creating topics, and from replacing another process of the same instance. A
// restarted static member must replace its earlier process, though. It therefore joins without the flag but with only
// the topics that exist, and then adds the others with the flag.
func (m *kafkaMember) join(ctx context.Context, sub subscription) error {
	err := m.sendJoin(ctx, sub, protocol.GroupReturns)
	if errors.Is(err, protocol.Exists) && m.restarts {
		// The details of this member have already asked to replace the other process, which has not released the name.
		if sub.isConsumer() {
			return refuse(kerr.UnreleasedInstanceID, "%v", err)
		}
		existing := sub
		existing.topics = slices.DeleteFunc(slices.Clone(sub.topics), func(topic string) bool {
			_, err := m.broker.topicID(ctx, topic)
			return err != nil
		})
		// There is no topic to join with, so the client must retry until the earlier process has expired.
		if len(existing.topics) == 0 {
			return &protocol.Error{Code: protocol.Timeout, Detail: "the session of the instance's previous process has not ended"}
		}
		if err = m.sendJoin(ctx, existing, 0); err == nil && len(existing.topics) < len(sub.topics) {
			err = m.sendJoin(ctx, sub, protocol.GroupReturns)
		}
	}
	if errors.Is(err, protocol.Exists) {
		return refuse(kerr.FencedInstanceID, "%v", err)
	}
	// Only the first successful join may replace another process.
	m.restarts = m.restarts && err != nil
	return m.broker.blameTopic(ctx, err, protocol.OpGroupHeartbeat, m.key.group)
}

// sendJoin sends GROUP_JOIN, in several parts if the topics and grants do not fit in one, and waits for the
// coordinator's first push; callLock is held. The callback goes on applying the later pushes until stopPushes.
func (m *kafkaMember) sendJoin(ctx context.Context, sub subscription, flags uint16) (err error) {
	m.stopPushes()
	request := protocol.GroupJoin{Flags: flags | sub.flags | protocol.GroupPatient, Member: uint64(m.key.id), Instance: m.instance,
		SessionMillis: uint32(sub.session.Milliseconds()), Client: sub.client}
	details := kafkawire.GroupDetails{Client: sub.client, Host: sub.host, Assignors: sub.assignors,
		Consumer: sub.declared, Named: sub.namedIndexes(), Replaces: m.restarts && sub.isConsumer()}
	if sub.rebalance > 0 { // the client may need a session to learn of a rebalance
		details.Handoff = max(sub.rebalance, minRebalance) + sub.session
	}
	if err := details.AddTo(&request); err != nil {
		return err
	}
	var held grants
	m.locked(func() { held = maps.Clone(m.owned) })
	// Send full parts until the rest fits in one request, which is then left in request as the last part.
	for topics := sub.topics; ; request.Flags |= protocol.GroupContinues {
		n := min(len(topics), protocol.MaxGroupTopics)
		request.Topics, topics, request.Held = topics[:n], topics[n:], held.take()
		fits := n+len(request.Held) == 0 || len(request.AppendTo(nil)) <= protocol.MaxControlBody
		if len(topics)+len(held) == 0 && fits {
			break
		}
		part := request
		part.Flags |= protocol.GroupMore
		part.Client = "" // only the details of the last part count
		if err := m.broker.ask(ctx, protocol.OpGroupJoin, 0, m.key.group, &part, nil); err != nil {
			return err
		}
	}
	// first gets the outcome of the join, and answered says that it has been sent.
	first, answered := make(chan error, 1), false
	m.unfollow = m.broker.Follow(protocol.OpGroupJoin, 0, m.key.group, &request, func(payload []byte, err error) {
		var push protocol.GroupPush
		if err == nil {
			// Push 0 is empty, and push 1 follows at once with the assignment.
			if err = push.Decode(payload); err == nil && push.Sequence == 0 {
				return
			}
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		if err == nil {
			m.sequence = push.Sequence
			m.apply(&push)
		}
		switch {
		// This is the first push or error, which decides the join.
		case !answered:
			m.joined, answered = err == nil && m.subscription.equal(sub), true
			first <- err
			if err != nil {
				return
			}
		case transient(err):
			// The coordinator has moved or the connection has ended. run then joins again.
			m.joined = false
		case errors.Is(err, protocol.Quota):
			m.end(err)
		// The member has expired, moved to another gateway, been replaced or lost its rights.
		case err != nil:
			m.end(refuse(kerr.NotCoordinator, "%v", err))
		}
		concurrent.Wake(m.wake)
		concurrent.Wake(m.pushed)
	})
	select {
	case err = <-first:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// equal reports whether two subscriptions agree in the fields whose change needs a new GROUP_JOIN.
func (s subscription) equal(o subscription) bool {
	return s.session == o.session && s.rebalance == o.rebalance && s.flags == o.flags && slices.Equal(s.assignors, o.assignors) && slices.Equal(s.topics, o.topics) &&
		s.declared == o.declared && slices.Equal(s.named, o.named)
}

// heartbeat renews the member's session at the coordinator; callLock is held. It is sent only when the client sends a
// request, so the coordinator notices a dead client as soon as the gateway does.
func (m *kafkaMember) heartbeat(ctx context.Context) error {
	if m.unfollow == nil {
		return nil
	}
	request := protocol.GroupHeartbeat{Member: uint64(m.key.id)}
	m.locked(func() { request.Sequence, m.heard = m.sequence, time.Now() })
	return m.tell(ctx, protocol.OpGroupHeartbeat, &request)
}

// overdue is called when the client is told to rejoin. It reports whether the client has ignored that for longer than
// its rebalance timeout, and should be removed. As in Kafka, a static member is never overdue, and only loses the
// revoked partitions.
func (m *kafkaMember) overdue() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.warned.IsZero() {
		m.warned = time.Now()
	}
	// Only a dynamic member has its ID as its instance name.
	return m.rebalance > 0 && time.Since(m.warned) > max(m.rebalance, minRebalance) && m.instance == m.key.id.String()
}

// leaveCoordinator tells the coordinator that the member leaves, and forgets its partitions. The member stays known to
// this gateway, as one that subscribes to no topic must. It does nothing if the member has not joined on its current
// connection. The caller holds callLock.
func (m *kafkaMember) leaveCoordinator(ctx context.Context) error {
	if m.unfollow == nil {
		return nil
	}
	m.stopPushes()
	m.locked(func() { clear(m.owned); clear(m.revoked) })
	return m.tell(ctx, protocol.OpGroupLeave, &protocol.GroupReleased{Member: uint64(m.key.id)})
}

// leave ends the member; callLock is held. If the coordinator does not hear of it, the session ends there by itself.
func (m *kafkaMember) leave(ctx context.Context) error {
	m.locked(func() { m.end(kerr.UnknownMemberID) })
	return m.leaveCoordinator(ctx)
}

// resume restores a member that joined through another gateway, or through this one before a restart, from the
// coordinator's description of the group. A generation is a checksum of a member's partitions. If the client's
// generation matches what the member owns, the client may go on committing, and otherwise its commits are refused. In
// both cases it must join again, because the description lacks its subscription.
func (c *conn) resume(info *protocol.GroupInfo, known *protocol.GroupMember, generation int32) (*kafkaMember, error) {
	m := c.server.newMember(memberKey{c.user, info.Summary.Name, memberID(known.Member)}, known.Instance,
		subscription{client: known.Client, host: c.host(), session: time.Duration(known.SessionMillis) * time.Millisecond})
	m.owned = ownedBy(info, known.Member)
	// A member needs a topic. If it owns no partition, any topic of the group serves until the client joins or leaves.
	if m.topics = m.owned.topics(); len(m.topics) == 0 && len(info.Partitions) > 0 {
		m.topics = []string{info.Partitions[0].Topic}
	}
	// The user sees none of the group's topics, so the gateway cannot act for the member until the client joins.
	if len(m.topics) == 0 {
		return nil, kerr.RebalanceInProgress
	}
	// The real subscription is not known yet. With this flag, the coordinator takes no partition from its owner
	// meanwhile.
	m.flags = protocol.GroupPartial
	m.reading, m.generation = maps.Clone(m.owned), generation
	if m.owned.generation() != generation {
		m.generation = noGeneration
		for p := range m.reading {
			m.reading[p] = noEpoch
		}
	}
	return c.server.addMember(m)
}

func ownedBy(info *protocol.GroupInfo, member uint64) grants {
	owned := grants{}
	for _, p := range info.Partitions {
		if p.Owner == member {
			owned[partitionName{p.Topic, int32(p.Partition)}] = p.Epoch
		}
	}
	return owned
}
