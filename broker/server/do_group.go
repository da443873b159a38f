package server

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/group/coordinator"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
)

// maxMemberships bounds the groups of which one connection is a member.
const maxMemberships = 100

// gatewayClient begins the name that every release of the gateway gives in HELLO.
const gatewayClient = "millrace-gateway"

// memberKey names a membership of a connection.
type memberKey struct {
	group  string
	member uint64
}

// membership is one member of a consumer group on this connection.
type membership struct {
	*coordinator.Membership // owned by the reader

	// immutable
	conn        *conn
	correlation uint64   // correlation id of its GROUP_JOIN, which pushes reuse
	topics      []string // the topics that it reads

	// guarded by sendBuffer.mu
	started bool            // the response to GROUP_JOIN is queued
	ended   bool            // nothing more is sent
	early   []byte          // pushes that arrived before that response; at most those of one group
	endErr  *protocol.Error // set if the membership ended before that response
}

// doGroupJoin makes the connection a member of a group. A join with many topics arrives in parts, and only the last one
// takes effect. If the member has already joined on this connection, the new membership replaces the old one.
// Assignments are pushed after the response.
func doGroupJoin(c *conn, r *request) (_ message, err error) {
	defer func() { c.server.broker.Runtime().Groups.NoteLimit(string(r.key), err) }()
	var m protocol.GroupJoin
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	const inParts = protocol.GroupMore | protocol.GroupContinues
	const known = inParts | protocol.GroupPatient | protocol.GroupReturns |
		protocol.GroupRange | protocol.GroupRoundRobin | protocol.GroupSticky | protocol.GroupPartial | protocol.GroupYields | protocol.GroupDetails
	if unknown := m.Flags &^ known; unknown != 0 {
		return nil, service.UnknownFlags(unknown, "GROUP_JOIN's arguments")
	}
	key := memberKey{string(r.key), m.Member}
	// Collect the parts. Each part but the last (GroupMore) gets an empty reply.
	if m.Flags&inParts != 0 {
		if err := c.continueJoin(r, key, &m); err != nil || m.Flags&protocol.GroupMore != 0 {
			return &protocol.GroupPush{}, err
		}
	}
	old := c.memberships[key]
	if old == nil && c.countMemberships() >= maxMemberships {
		return nil, &protocol.Error{Code: protocol.Quota, Detail: "memberships of the connection", Actual: maxMemberships + 1, Limit: maxMemberships, Setting: "memberships"}
	}
	k := &membership{conn: c, correlation: r.correlation, topics: m.Topics}
	var host string
	if addr := c.remoteAddr.Load().Addr(); addr.IsValid() {
		host = addr.Unmap().String()
	}
	member, reply, err := c.server.groups.Join(key.group, &m, coordinator.MemberOptions{Push: k.push, End: k.end, User: c.user(), Host: host})
	if err != nil {
		return nil, err
	}
	k.Membership = member
	if c.memberships == nil {
		c.memberships = make(map[memberKey]*membership)
	}
	c.memberships[key] = k
	c.publishMemberships()
	if old != nil {
		old.Close()
	}
	r.afterResponse = k.begin
	return &reply, nil
}

// countMemberships returns the number of memberships. At the limit, it first removes those that have ended.
func (c *conn) countMemberships() int {
	if len(c.memberships) >= maxMemberships {
		c.out.mu.Lock()
		maps.DeleteFunc(c.memberships, func(_ memberKey, k *membership) bool { return k.ended })
		c.out.mu.Unlock()
		c.publishMemberships()
	}
	return len(c.memberships)
}

// publishMemberships copies the number of group memberships to an atomic, because the watchdog and CONNS need it, and
// only the reader may access the map.
func (c *conn) publishMemberships() { c.numMemberships.Store(int64(len(c.memberships))) }

// push sends a changed assignment to the member. Before the response to GROUP_JOIN it is kept back. Pushes cannot be
// slowed by backpressure, so a client that does not read them is disconnected.
func (k *membership) push(m *protocol.GroupPush) {
	var h protocol.Header
	frame := m.AppendTo(h[:])
	protocol.HeaderOf(frame).PutResponse(protocol.OpGroupJoin, protocol.OK, 0, k.correlation, 0, len(frame)-protocol.HeaderSize)
	o := &k.conn.out
	o.mu.Lock()
	behind := false
	switch {
	case k.ended || o.closed:
	case !k.started:
		k.early = append(k.early, frame...)
	default:
		o.pending = append(o.pendingBuffer(), frame...)
		behind = len(o.pending) > 2*maxPending
		k.conn.startWriteLoop()
	}
	o.mu.Unlock()
	if behind {
		k.conn.abort(&protocol.Error{Code: protocol.Throttled, Detail: "the member is not reading its assignments"})
	}
}

// end tells the client that its membership has ended, with a second response to its GROUP_JOIN. If the first is not
// queued yet, begin sends the error after it.
func (k *membership) end(e *protocol.Error) {
	o := &k.conn.out
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case k.ended:
	case !k.started:
		k.endErr = e
	default:
		k.ended = true
		o.putError(protocol.OpGroupJoin, k.correlation, e)
		k.conn.startWriteLoop()
	}
}

// begin is called once the response to GROUP_JOIN is queued. Assignments, or the end of the membership, may have
// arrived earlier, and were kept back so that they would not precede that response. They are queued now.
func (k *membership) begin() {
	o := &k.conn.out
	o.mu.Lock()
	defer o.mu.Unlock()
	k.started = true
	if len(k.early) > 0 && !o.closed {
		o.pending = append(o.pendingBuffer(), k.early...)
	}
	k.early = nil
	if k.endErr != nil {
		k.ended = true
		o.putError(protocol.OpGroupJoin, k.correlation, k.endErr)
	}
}

// leaveGroups tells the coordinators that the connection has ended. During a drain they are not told, so that members
// keep their partitions when they reconnect after the restart.
func (c *conn) leaveGroups() {
	c.dropGroupParts()
	for key, k := range c.memberships {
		if !c.server.draining.Load() {
			k.Close()
		}
		delete(c.memberships, key)
	}
	c.publishMemberships()
}

// memberOf returns the membership of this connection in the group that r names. If there is none, the error is FENCED,
// which makes the client join again, unless the group's name is invalid.
func (c *conn) memberOf(r *request, member uint64) (*membership, error) {
	if k := c.memberships[memberKey{string(r.key), member}]; k != nil {
		return k, nil
	}
	if err := protocol.ValidGroup(string(r.key)); err != nil {
		return nil, err
	}
	return nil, &protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("member %d of group %q did not join on this connection", member, r.key), Hint: "join again"}
}

// doGroupHeartbeat keeps a member of this connection in its group.
func doGroupHeartbeat(c *conn, r *request) (message, error) {
	var m protocol.GroupHeartbeat
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	k, err := c.memberOf(r, m.Member)
	if err != nil {
		return nil, err
	}
	return nil, k.Heartbeat(&m)
}

// doGroupReleased reports that a member has given up the partitions that were revoked.
func doGroupReleased(c *conn, r *request) (message, error) {
	var m protocol.GroupReleased
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	k, err := c.memberOf(r, m.Member)
	if err != nil {
		return nil, err
	}
	return nil, k.Released(&m)
}

// doGroupFailing notes the records that hold up a member's partitions.
func doGroupFailing(c *conn, r *request) (message, error) {
	var m protocol.GroupFailing
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	k, err := c.memberOf(r, m.Member)
	if err != nil {
		return nil, err
	}
	return nil, k.Failing(&m)
}

// doGroupLeave removes a member from its group. The member asked for that, so it gets no further push or error.
func doGroupLeave(c *conn, r *request) (message, error) {
	var m protocol.GroupReleased
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	k, err := c.memberOf(r, m.Member)
	if err != nil {
		return nil, err
	}
	delete(c.memberships, memberKey{string(r.key), m.Member})
	c.publishMemberships()
	c.out.mu.Lock()
	k.ended = true
	c.out.mu.Unlock()
	if err := k.Leave(); err != nil {
		return nil, err
	}
	ctx, done := c.waitContext(r)
	defer done()
	c.server.groups.AwaitRecords(ctx, string(r.key))
	return nil, nil
}

// commitCall is a COMMIT in progress. It is answered when its last item completes.
type commitCall struct {
	// immutable
	conn        *conn
	correlation uint64
	items       int
	flags       uint16
	whole       bool // a missing leader refuses the request instead of an item
	owned       bool // it has an owner epoch, so no other client commits in its partitions

	remaining atomic.Int64 // items that have not completed

	mu      sync.Mutex
	refused []protocol.SettleRefusal // guarded by mu
}

var commitCalls = sync.Pool{New: func() any { return new(commitCall) }}

// doCommit serves COMMIT, which stores a group's positions in several partitions of a topic. It starts one commit for
// each item and returns without waiting; the commitCall sends the response when the last one is durable or has failed.
// In a cluster, the items of partitions that other nodes lead are sent there.
func doCommit(c *conn, r *request) (message, error) {
	m := &c.commitScratch
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	if err := protocol.ValidGroup(m.Group); err != nil {
		return nil, err
	}
	// owned says that a group member commits under an owner epoch.
	owned := slices.ContainsFunc(m.Items, func(it protocol.GroupStart) bool { return it.Epoch != 0 })
	if err := c.admitCommit(owned); err != nil {
		return nil, err
	}
	t, err := c.server.broker.Topic(string(r.key))
	if err == nil {
		err = r.scope.CheckTopic(t.Name(), t.ID())
	}
	if err != nil {
		return nil, err
	}
	if len(m.Items) == 0 {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "COMMIT without a partition"}
	}
	prepareCommit(t, m)
	k := commitCalls.Get().(*commitCall)
	k.conn, k.correlation, k.items, k.flags = c, r.correlation, len(m.Items), r.flags
	k.remaining.Store(int64(k.items))
	// The items count as unanswered, for backpressure and so that a drain waits for them.
	c.out.mu.Lock()
	c.out.unacked += k.items
	c.out.mu.Unlock()
	r.async = true
	if c.cluster != nil {
		// Clients retry a group member's commit item by item, but one without an owner epoch only as a whole.
		k.owned = owned
		k.whole = c.mayForward() && !k.owned
		c.commitInCluster(t, m, k)
		return nil, nil
	}
	for i := range m.Items {
		p, err := t.Partition(m.Items[i].Partition)
		if err != nil {
			k.Committed(i, err)
			continue
		}
		k.start(p, m, i)
	}
	return nil, nil
}

// start begins to commit one item of m in a partition that this node leads. With the flag CommitMonotonic, the position
// cannot move backward. Committed is called when the commit is durable or has failed.
func (k *commitCall) start(p *broker.Partition, m *protocol.Commit, item int) {
	g := protocol.GroupOffset{Group: m.Group, Offset: m.Items[item].Committed, Epoch: m.Items[item].Epoch}
	mode := commits.AnyOffset
	if k.flags&protocol.CommitMonotonic != 0 {
		mode = commits.Monotonic
	}
	p.Groups().StartCommit(g, mode, k, item)
}

// Committed records the outcome of an item, and queues the response after the last one.
func (k *commitCall) Committed(item int, err error) {
	if err != nil {
		e := code.Of(err)
		// Only an owner may retry a commit that may have taken effect. Otherwise the retry could overwrite another
		// client's commit.
		if k.conn.cluster != nil && lostLeadership(e) && (k.owned || e.Code != protocol.UnknownOutcome) {
			e = errLeaderChanged
		}
		if m := k.conn.server.options.Meters; m != nil && e.Code == protocol.Fenced {
			m.CommitsFenced.Add(1)
		}
		k.mu.Lock()
		k.refused = append(k.refused, protocol.SettleRefusal{Item: uint32(item), Status: e.Code, Detail: e.Text()})
		k.mu.Unlock()
	}
	if k.remaining.Add(-1) == 0 {
		k.answer()
	}
}

// answer queues the response to the COMMIT after its last item has completed, and recycles k. The response normally
// lists the refused items. If k.whole is set and a partition had no leader, the whole request is refused instead,
// because such a client retries only whole requests.
func (k *commitCall) answer() {
	reply := &allSettled
	if len(k.refused) > 0 {
		slices.SortFunc(k.refused, func(a, b protocol.SettleRefusal) int { return cmp.Compare(a.Item, b.Item) })
		reply = replyOf(k.refused, 0)
		k.conn.server.counts.refusedRequests.Add(1)
	}
	c := k.conn
	o := &c.out
	o.mu.Lock()
	o.unacked -= k.items
	if e := k.leaderless(); e != nil && k.whole {
		o.putError(protocol.OpCommit, k.correlation, e)
	} else if !o.closed {
		var h protocol.Header
		at := len(o.pending)
		o.pending = reply.AppendTo(append(o.pendingBuffer(), h[:]...))
		protocol.HeaderOf(o.pending[at:]).PutResponse(protocol.OpCommit, protocol.OK, 0, k.correlation, uint32(len(reply.Refused)), len(o.pending)-at-protocol.HeaderSize)
	}
	o.room.Signal()
	c.startWriteLoop()
	o.mu.Unlock()
	k.conn, k.refused, k.whole = nil, nil, false
	commitCalls.Put(k)
}
