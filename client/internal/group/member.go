package group

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	firstHeartbeat = 2 * time.Second
	defaultSession = 6 * time.Second
)

var (
	errHeartbeatTimeout = errors.New("no heartbeat was answered within the session")
	errOtherNode        = errors.New("the broker has a different data directory, with different topics")
)

// Member is one running Batches or Work. Its goroutine, run, maintains the connection and the membership, applies the
// coordinator's pushes, and queues incoming data on the claims. The application's loop ("the loop") takes batches from
// there. A goroutine that commits sends the request itself, and the connection's reader passes it the response.
//
//	         pushes ──▶ run ──▶ claim: held ──▶ revoking ──▶ settling ──▶ gone
//	inbox ──┤            │        │ pieces         │ current batch   │ commits answered
//	         data   ──▶ run       ▼                ▼                 ▼
//	                             take ─▶ loop   Revoking          GROUP_RELEASED
//
// A claim is a partition under one owner epoch. A new epoch makes a new claim, so no batch spans two epochs.
type Member struct {
	// immutable
	peer      *wire.Peer
	cfg       *Config
	id        uint64 // the same on all connections
	life      context.Context
	end       context.CancelFunc
	wake      chan struct{} // capacity 1: wakes run
	available chan struct{} // capacity 1: wakes take
	done      chan struct{} // closed when run returns

	leaseTimer *time.Timer // immutable; runs endLease

	// atomic, published with mu held
	leaseEnd atomic.Int64 // see lease.go
	lapsed   atomic.Bool  // the lease has ended, for a loop that cannot afford to read the clock for each record

	// atomic, published by the loop
	busy    atomic.Bool // the loop has a batch
	stepped atomic.Bool // the loop has taken a record or a batch since the last checkStuck

	// owned by run
	conn        *wire.Conn // nil = not connected
	inbox       *wire.Inbox
	pieces      []wire.Piece
	backoff     wire.Backoff
	joins       uint32 // number of the newest GROUP_JOIN
	sequence    uint64 // sequence number of the last push applied; 0 = none since that JOIN
	joined      bool   // that JOIN was accepted, and the membership has not ended
	everJoined  bool   // some JOIN was accepted
	node        uint64 // id of the node whose data the claims refer to; 0 = not yet known
	joinSent    int64  // when the newest GROUP_JOIN was sent
	joinAt      int64  // when to join, if not joined
	times       protocol.GroupPush
	heartbeatAt int64                  // next heartbeat
	topics      map[string]memberTopic // by name
	leaveSent   bool                   // leaveGroup has done its part
	progressAt  int64                  // when the loop last made progress or had no batch

	// owned by the loop
	batch     *Batch // the current batch; nil = none
	records   recordStore
	skipped   *claim              // claim whose damage was just reported to the loop; nil = none
	skippedTo uint64              // end of that damage
	loads     pacer               // of the calls of Config.Load
	beyondEnd map[string]*refusal // by key; it outlasts a claim, and has at most one entry for each partition
	inquiries chan struct{}       // has a token for each unanswered GROUP_RESUME
	warned    bool                // the warning about an untouched batch was logged

	// guarded by mu
	mu              sync.Mutex
	idle            sync.Cond  // signaled when commitsInFlight reaches 0 or runHooks ends
	sendConn        *wire.Conn // conn while requests can be sent, otherwise nil
	claims          map[topicPartition]*claim
	batchClaims     []*claim                // those of the current batch or call
	cancelCall      context.CancelCauseFunc // ends the context of the running handler; nil = none
	call            runningCall
	order           []*claim // the values of claims, in order of assignment
	turn            int      // round-robin position in order
	bySub           map[uint32]*claim
	handles         map[topicPartition]uint32 // open handles on sendConn
	offsetEpochs    map[topicPartition]uint32 // the last epoch under which a transactional producer got an offset to commit
	lastSub         uint32
	toSubscribe     []*claim          // claims to subscribe to
	ending          []*claim          // claims that are revoking or settling
	stale           []uint32          // subscriptions to end
	released        []*claim          // claims for the next GROUP_RELEASED
	losses          []*claim          // claims for the next call of the Lost hook
	hookCalls       []hookCall        // queued hook calls
	hooksRunning    bool              // the runHooks goroutine is running
	dirty           wire.Fifo[*claim] // claims with a commit to send
	commitsInFlight int               // unanswered COMMIT requests
	commitAt        int64             // earliest time for the next COMMIT, after a retriable refusal
	pausedUntil     int64             // end of Config.commitPause
	unansweredSince int64             // when the oldest unanswered GROUP_JOIN or heartbeat was sent; 0 = none
	heartbeatFenced bool              // a heartbeat was fenced, so the member must rejoin
	failuresChanged bool              // a record has begun or ceased to hold up a claim
	leaving         bool              // the loop has ended or is stuck
	goAway          bool              // the broker sent GOAWAY on this connection
	left            bool              // GROUP_LEAVE was answered, or is not needed
	closed          bool              // commits are refused
	err             error             // the error that ended the member
	spare           []*commitRequest
	commitWait      wire.Backoff
}

// topicPartition identifies a partition.
type topicPartition struct {
	topic     string
	partition uint32
}

// hookCall is a queued call of a hook.
type hookCall struct {
	hook       func(string, []uint32)
	topic      string
	partitions []uint32
	claims     []*claim // the claims of those partitions
}

// start starts a member. shutdown stops it and waits for its goroutine.
func start(peer *wire.Peer, cfg *Config) *Member {
	m := &Member{
		peer: peer, cfg: cfg, id: rand.Uint64N(math.MaxUint64-1) + 1,
		wake: make(chan struct{}, 1), available: make(chan struct{}, 1), done: make(chan struct{}), backoff: peer.NewBackoff(), commitWait: peer.NewBackoff(),
		claims: make(map[topicPartition]*claim), bySub: make(map[uint32]*claim), handles: make(map[topicPartition]uint32),
		topics: make(map[string]memberTopic), offsetEpochs: make(map[topicPartition]uint32),
	}
	m.idle.L = &m.mu
	m.loads, m.beyondEnd = newPacer(), make(map[string]*refusal)
	m.inquiries = make(chan struct{}, maxInquiries)
	m.times.HeartbeatMillis, m.times.SessionMillis = uint32(firstHeartbeat.Milliseconds()), uint32(defaultSession.Milliseconds())
	m.life, m.end = context.WithCancel(peer.Life)
	m.leaseTimer = time.AfterFunc(math.MaxInt64, m.endLease)
	go m.run()
	return m
}

func (m *Member) now() int64 { return m.peer.Now() }

// shutdown ends the member once finished batches are committed and GROUP_LEAVE is answered, or the drain time has
// passed, and waits for run to return. A batch during which the application left the loop is not finished.
func (m *Member) shutdown() {
	m.releaseBatch()
	m.beginLeaving()
	m.mu.Lock()
	idle := m.sendConn == nil && m.dirty.Len() == 0 && !m.hooksRunning
	m.mu.Unlock()
	if idle {
		m.end() // nothing is left to send: interrupt a dial or a backoff
	}
	defer time.AfterFunc(m.cfg.Drain, m.end).Stop()
	<-m.done
	m.end()
}

// beginLeaving gives up all partitions, without waiting for the loop. It returns false if the member was leaving already.
func (m *Member) beginLeaving() (first bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	first, m.leaving = !m.leaving, true
	for _, c := range m.order {
		m.revoke(c)
	}
	if first {
		concurrent.Wake(m.wake)
	}
	return first
}

// run is the member's goroutine. It connects, handles what has arrived and does the periodic work of step, until the
// member has left or failed. Both receive and step may drop the connection, which sets m.conn to nil. It sleeps only if
// nothing has arrived.
func (m *Member) run() {
	defer close(m.done)
	timer := time.NewTimer(math.MaxInt64)
	defer timer.Stop()
	for m.life.Err() == nil && !m.finished() {
		if m.conn == nil {
			if err := m.connect(); err != nil {
				m.fail(err)
				break
			}
			continue
		}
		received, err := m.receive()
		if err != nil {
			m.fail(err)
			break
		}
		if m.conn == nil {
			continue
		}
		due := m.step()
		if received || m.conn == nil {
			continue
		}
		timer.Reset(max(time.Duration(due-m.now()), 0))
		select {
		case <-m.inbox.Wake:
		case <-m.wake:
		case <-timer.C:
		case <-m.life.Done():
		}
	}
	m.disconnect()
	if m.peer.Life.Err() != nil {
		m.fail(wire.ErrClosed)
	}
	m.close()
}

// finished reports whether run can return: the member has left the group, or is leaving while disconnected, with no
// commit or hook pending.
func (m *Member) finished() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.left || m.leaving && m.sendConn == nil && m.dirty.Len() == 0 && !m.hooksRunning
}

// fail records the error that ends the member. The first error wins.
func (m *Member) fail(err error) {
	m.mu.Lock()
	if m.err == nil {
		m.err = err
	}
	if m.cancelCall != nil {
		m.cancelCall(err)
	}
	m.mu.Unlock()
	concurrent.Wake(m.available)
}

// connect opens the member's connection and joins the group. After a retriable failure it backs off and returns nil.
//
// Errors: those that a retry cannot fix.
func (m *Member) connect() error {
	m.inbox = wire.NewInbox(2 * protocol.MaxDeliver)
	conn, err := m.peer.Stream(m.life, m.inbox)
	switch {
	case err == nil:
	case m.life.Err() != nil:
		return nil
	case wire.IsPermanent(err):
		return fmt.Errorf("client: group %s: %w", m.cfg.Group, err)
	default:
		m.dropAndWait(err)
		return nil
	}
	m.conn = conn
	if err := m.noteRecreated(); err != nil {
		m.dropAndWait(err)
		return nil
	}
	conn.Keep(true) // after a GOAWAY, the current batch can still be committed
	m.mu.Lock()
	// Another data directory answers, in which the claims' offsets mean nothing.
	if m.node != 0 && m.node != conn.Hello.NodeID {
		for _, c := range slices.Clone(m.order) {
			m.lose(c, errOtherNode)
		}
	}
	m.node = conn.Hello.NodeID
	// Record the new connection, and schedule the held claims to be subscribed on it.
	m.sendConn, m.unansweredSince, m.heartbeatFenced = conn, 0, false
	for _, c := range m.order {
		if c.phase == held {
			m.toSubscribe = append(m.toSubscribe, c)
		}
	}
	m.mu.Unlock()
	concurrent.Wake(m.available) // remainders of batches wait for a connection
	m.join()
	m.send()
	return nil
}

// dropAndWait drops the connection, which failed with err, and waits before the next attempt.
func (m *Member) dropAndWait(err error) {
	m.disconnect()
	if m.life.Err() != nil || m.finished() {
		return
	}
	d := m.backoff.Next()
	m.peer.Report(err, d)
	m.peer.Pause(m.life, d)
}

// disconnect ends the connection and drops its unread data, except that of draining claims. The claims remain: the
// member owns its partitions until the broker says otherwise.
func (m *Member) disconnect() {
	if m.conn == nil {
		return
	}
	m.mu.Lock()
	m.sendConn, m.goAway, m.toSubscribe, m.stale = nil, false, m.toSubscribe[:0], nil
	for _, c := range m.order {
		if !c.draining {
			m.clearSubscription(c)
		}
	}
	clear(m.handles)
	m.mu.Unlock()
	m.peer.EndStream(m.conn)
	pieces, _ := m.inbox.Take(nil) // the error is already known
	for i := range pieces {
		m.inbox.Done(&pieces[i])
	}
	m.conn, m.inbox, m.joined = nil, nil, false
}

// close runs when the member ends. It fails the pending commits and refuses later ones. Partitions that were not handed
// over through the Revoking hook are reported to the Lost hook, and close waits until all hooks have returned.
func (m *Member) close() {
	m.mu.Lock()
	for m.commitsInFlight > 0 { // the connection is closed, so each request is about to fail
		m.idle.Wait()
	}
	reason := m.err
	if reason == nil {
		reason = wire.ErrClosed
	}
	m.closed = true
	m.leaseTimer.Stop()
	var notRevoked []*claim // claims that were not passed to the Revoking hook
	for _, c := range m.order {
		if !c.revokeQueued {
			notRevoked = append(notRevoked, c)
		}
	}
	var outs []outcome
	for _, c := range m.order {
		outs = c.resolve(outs, reason)
		c.closed = true
		c.markGone()
	}
	m.mu.Unlock()
	sendOutcomes(outs)
	m.reportLosses()
	m.queueHook(m.cfg.Lost, notRevoked)
	m.mu.Lock()
	for m.hooksRunning { // commits from hooks are now refused, so they cannot block
		m.idle.Wait()
	}
	m.mu.Unlock()
	concurrent.Wake(m.available)
}

// receive handles what has arrived on the connection: the coordinator's messages, errors that end a subscription, and
// data, which it queues on its partition. If the connection has ended, it drops that and backs off. It reports whether
// anything happened.
//
// Errors: those that end the member.
func (m *Member) receive() (some bool, err error) {
	pieces, err := m.inbox.Take(m.pieces)
	m.pieces = pieces
	if err != nil {
		if errors.Is(err, protocol.BadFrame) || errors.Is(err, protocol.TooLarge) || errors.Is(err, protocol.Unsupported) {
			m.drainAll() // a bad frame broke the connection; keep the data that came before it
		}
		m.noteLostConnection()
		m.dropAndWait(err)
		return true, nil
	}
	for i := range pieces {
		p := &pieces[i]
		if m.inbox == nil { // disconnected meanwhile
			p.Drop()
			continue
		}
		m.inbox.Hand(p)
		switch {
		case err != nil:
			// An earlier piece has ended the member, so the remaining ones are only freed.
			p.Drop()
		case p.Join != 0:
			err = m.handleJoinResponse(p)
		case p.Err != nil:
			err = m.handleEnd(p)
		default:
			m.handleData(p)
		}
	}
	return len(pieces) > 0, err
}

// drainAll keeps, for the loop, the data that arrived before a bad frame header broke the connection. If the header is
// damaged on the broker's disk, every connection breaks there, and a slow loop would otherwise never get the records
// before it.
func (m *Member) drainAll() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range m.order {
		if c.phase == held && c.pieces.Len() > 0 {
			m.drain(c)
		}
	}
}

// handleData queues received data on its partition for the loop. Data for a partition that is no longer read is
// dropped. A broker that sends far more than its credit would exhaust memory, so the member then drops the connection.
func (m *Member) handleData(p *wire.Piece) {
	// The application may keep the records. Without a copy, each would keep a whole read buffer that other partitions
	// have filled.
	p.Detach()
	m.mu.Lock()
	c := m.bySub[p.Sub]
	if c == nil || c.phase != held || len(p.Data) == 0 {
		m.mu.Unlock()
		p.Drop()
		return
	}
	n := int64(len(p.Data))
	c.credit -= n
	if over := -c.credit; over > protocol.MaxDataFrame { // the last frame may be larger than what was left
		m.mu.Unlock()
		p.Drop()
		m.dropAndWait(&protocol.Error{Code: protocol.BadFrame, Detail: "bytes delivered beyond the credit", Actual: uint64(over), Limit: protocol.MaxDataFrame, Setting: "credit"})
		return
	}
	c.unread += n
	c.behind = !p.Last || p.Flags&(protocol.DeliverEnd|protocol.DeliverDone) == 0
	c.pieces.Push(*p)
	m.mu.Unlock()
	m.backoff.Reset()
	concurrent.Wake(m.available)
}

// step does the member's periodic work: joining, heartbeats, subscribing, committing, giving up revoked partitions, and
// leaving. It returns when it should run next.
func (m *Member) step() (due int64) {
	now := m.now()
	m.checkStuck(now)
	m.endOverdueHandoff(now)
	brokerStopping := m.conn.Leaving() // the broker is stopping, so nothing new is joined or subscribed on this connection
	if brokerStopping {
		m.handleGoAway()
	}
	if !brokerStopping && !m.joined && m.joinAt <= now {
		m.join()
	}
	heartbeatDue := now >= m.heartbeatAt
	if heartbeatDue {
		m.sendHeartbeat(now)
	}
	m.reportFailures(now, heartbeatDue)
	// Check the heartbeats: the broker may have answered none for a whole session, or refused one.
	m.mu.Lock()
	fenced, timedOut := m.heartbeatFenced, m.unansweredSince != 0 && now-m.unansweredSince > int64(m.times.SessionMillis)*1e6
	m.heartbeatFenced = false
	m.mu.Unlock()
	switch {
	case timedOut:
		m.dropAndWait(errHeartbeatTimeout)
		return now
	case fenced && m.joined: // the coordinator no longer counts this member
		m.rejoin(now)
	}
	// Do the pending work on partitions and commits.
	if !brokerStopping {
		m.subscribe(now)
	}
	m.send()
	m.advanceRevoked()
	m.reportLosses()
	m.leaveGroup()
	// Find the earliest time at which something is due.
	due = m.heartbeatAt
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.joined && !brokerStopping {
		due = min(due, max(m.joinAt, now+1))
	}
	for _, c := range m.toSubscribe {
		due = min(due, c.retryAt)
	}
	if m.dirty.Len() > 0 && m.commitAt > now {
		due = min(due, m.commitAt)
	}
	if m.pausedUntil > now {
		due = min(due, m.pausedUntil)
	}
	if m.heartbeatFenced || len(m.losses) > 0 || len(m.released) > 0 { // work has come up during this step
		due = now
	}
	return due
}

// handleGoAway stops handing out batches after a GOAWAY. The connection ends once the current batch is finished and
// committed. The member keeps its partitions, and continues when the broker is back.
func (m *Member) handleGoAway() {
	m.mu.Lock()
	m.goAway, m.toSubscribe = true, m.toSubscribe[:0]
	done := m.commitsInFlight == 0 && m.dirty.Len() == 0
	for _, c := range m.order {
		m.clearSubscription(c)
		c.draining = false
		done = done && !c.hasBatch
	}
	m.mu.Unlock()
	if done {
		m.conn.Keep(false)
	}
}

// noteStep shows checkStuck that the loop makes progress. It rarely writes, because that would slow down every record.
func (m *Member) noteStep() {
	if !m.stepped.Load() {
		m.stepped.Store(true)
	}
}

// checkStuck gives up all partitions if the loop has made no progress with its batch for Config.Hold, because other
// members may be waiting for them. The loop gets ErrStuck when it returns. The check runs at least once per heartbeat.
func (m *Member) checkStuck(now int64) {
	stepped := m.stepped.Swap(false)
	if !m.busy.Load() || stepped {
		m.progressAt = now
		return
	}
	if m.cfg.Hold <= 0 || now-m.progressAt <= int64(m.cfg.Hold) {
		return
	}
	if m.beginLeaving() {
		m.peer.Log.Warn("the loop is stuck", "group", m.cfg.Group, "for", m.cfg.Hold)
		m.fail(ErrStuck)
	}
}

// leaveGroup sends GROUP_LEAVE once the loop has ended and its commits are answered. A static member stays in the
// group, so that its partitions are kept for its return. If it has a lease, it joins again without one, or its successor
// would wait for the lease to end.
func (m *Member) leaveGroup() {
	m.mu.Lock()
	ready := m.leaving && !m.leaveSent && len(m.claims) == 0 && m.dirty.Len() == 0 && m.commitsInFlight == 0
	m.mu.Unlock()
	if !ready || m.conn == nil {
		return
	}
	m.leaveSent = true
	if m.cfg.Instance != "" {
		if m.cfg.hasHandler && m.joined && !m.conn.Leaving() {
			m.join()
		} else {
			m.markLeft()
		}
		return
	}
	k := &wire.Call{Then: func(k *wire.Call) {
		if k.Err != nil {
			m.peer.Log.Debug("group leave", "group", m.cfg.Group, "err", k.Err)
		}
		m.markLeft()
	}}
	leave := protocol.GroupReleased{Member: m.id}
	m.conn.Start(k, protocol.OpGroupLeave, 0, m.cfg.Group, leave.AppendTo(nil))
}

// markLeft lets run return.
func (m *Member) markLeft() {
	m.mu.Lock()
	m.left = true
	m.mu.Unlock()
	concurrent.Wake(m.wake)
}
