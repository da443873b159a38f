package group

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// phase is the stage of a claim's life.
type phase uint8

const (
	held     phase = iota // the loop gets its records
	revoking              // no new batches; the current one may be finished
	settling              // no new commits; pending ones are awaited
	gone                  // released, or lost
)

// claim is a partition that the member owns under one epoch. The coordinator raises the epoch with each new owner, so
// the broker can refuse the commits of a former one.
type claim struct {
	// immutable
	m         *Member
	topic     string
	partition uint32
	epoch     uint32
	stop      uint64 // offset at which reading stops; protocol.NoStop = never

	// atomic, published with mu held
	quit atomic.Bool // the phase is no longer held, so the loop must end its batch

	// owned by the loop
	damage     wire.Damage
	spareParts []part  // for the next batch
	trouble    trouble // used by Work
	turn       uint64  // when Work last took from it, counted in turns
	key        string  // names the partition to Config.Load
	loading    loadTrouble
	fromZero   bool                // Config.Load has returned 0, and Work has taken nothing since
	removed    []wire.RemovedError // what the handler of Work has yet to accept; at most one of each kind
	stored     uint64              // the offset that the application's store should have; see Config.Load
	inquiry    *inquiry            // about a loaded offset, until the loop has taken the answer; nil = none
	letters    []uint64            // the group's dead letters that Work has yet to pass, ascending

	refusedLetters int // owned by the loop: the requests for letters that have failed in a row

	// guarded by the member's mu
	phase        phase
	from         protocol.Position // where to start, until started is set
	started      bool              // next is known
	next         uint64            // first offset not yet passed to the loop
	hasBatch     bool              // the loop has a batch of this claim
	sub          uint32            // subscription id on the current connection; 0 = none
	behind       bool              // the broker has stored records that have not arrived
	retryAt      int64             // when to subscribe
	backoff      wire.Backoff      // between attempts to subscribe
	interruption *interruption     // the latest; nil = none
	pieces       wire.Fifo[wire.Piece]
	credit       int64 // bytes that the broker may still send
	unread       int64 // bytes received and not consumed
	revokeQueued bool  // the Revoking hook has been queued
	announced    bool  // the Assigned hook has returned, so the partition may be read
	pendingHooks int   // hook calls for this claim that are queued or running
	unplaced     bool  // Config.Load has not said where to start, so the partition is not read
	loadDue      bool  // the loop must call Config.Load before it takes more
	wouldRepeat  bool  // Config.Load has returned 0, although the group has committed records that the log still has
	heldUp       bool  // Work takes its records late, while it may take those of other claims
	startPending bool  // the initial position is not committed yet, so the loop gets no records
	handOverBy   int64 // when a call that still has the revoked claim is cancelled; 0 = the coordinator has not asked
	closed       bool  // the member ended while it had the claim

	// guarded by the member's mu. The loop gets fault, rest and pieces in this order, which is log order.
	fault    error  // reports unreadable records before next; nil = none
	rest     *Batch // unprocessed remainder of the last batch, which ends at next; nil = none
	restAt   int64  // earliest time to hand out rest
	draining bool   // the subscription has ended; resubscribe when the loop has taken everything
	explicit uint64 // highest offset that the application committed since the loop got its batch

	failure *failure // guarded by the member's mu; nil = no record holds it up
	view    logView  // guarded by the member's mu; of the last inquiry

	// guarded by the member's mu; see Input
	inTransaction bool   // an open transaction has consumed records
	rewinds       bool   // a transaction was aborted, and its records have not been requested again yet
	rewindTo      uint64 // the first of those
	stalledEnd    uint64 // the end of the last record that was given back as the only one of its input; 0 = none

	wants           bool         // want is set
	want            uint64       // offset of the latest commit requested
	highest         uint64       // maximum of the initial committed offset and all commits sent
	unknownOutcomes uint64       // COMMITs that ended with an unknown outcome
	queued          bool         // in dirty
	commitsInFlight int          // unanswered commits
	transacting     bool         // a transaction that commits an offset of the claim is unanswered
	waits           []chan error // waiters for the next commit
}

// name returns topic/partition, for logs and errors.
func (c *claim) name() string { return fmt.Sprintf("%s/%d", c.topic, c.partition) }

// clearSubscription forgets the subscription of a claim, and drops its unread data. The caller holds mu.
func (m *Member) clearSubscription(c *claim) {
	if c.sub != 0 {
		delete(m.bySub, c.sub)
	}
	for c.pieces.Len() > 0 {
		p := c.pieces.Pop()
		c.unread -= int64(len(p.Data))
		p.Drop()
	}
	c.sub, c.credit = 0, 0
}

// pending reports whether the loop has yet to take or finish something of the claim. The caller holds mu.
func (c *claim) pending() bool {
	return c.hasBatch || c.fault != nil || c.rest != nil || c.pieces.Len() > 0
}

// committing reports whether a commit of the claim is unanswered. The claim is not released until then. If the release
// were lost, the partition could return under the same epoch, which would not fence the commit. A member that is leaving
// takes no partition again, so it does not wait for a transaction. The caller holds mu.
func (c *claim) committing() bool {
	return c.queued || c.commitsInFlight > 0 || c.transacting && !c.m.leaving
}

// endTransaction notes that a transaction that commits an offset of this partition has its answer. If the partition is
// being given up, the member's goroutine was waiting for that, and is woken. The caller holds mu.
func (c *claim) endTransaction() {
	c.transacting = false
	if c.phase != held {
		concurrent.Wake(c.m.wake)
	}
}

// drain ends the subscription of a claim at damage or a read error, but keeps the data before it for the loop. The next
// subscription starts after that data, so it meets the same fault only when no intact record precedes it. The caller holds mu.
func (m *Member) drain(c *claim) {
	delete(m.bySub, c.sub)
	c.sub, c.credit, c.draining = 0, 0, true
}

// resume schedules a new subscription for a partition whose previous one was drained, once the loop has taken all
// of its data. The caller holds mu.
func (m *Member) resume(c *claim) {
	if c.draining && !c.pending() {
		c.draining = false
		m.toSubscribe = append(m.toSubscribe, c)
		concurrent.Wake(m.wake)
	}
}

// stop stops reading a claim, and returns the subscription id that the caller must unsubscribe. The caller holds mu.
func (m *Member) stop(c *claim) (sub uint32) {
	sub = c.sub
	m.clearSubscription(c)
	m.toSubscribe = slices.DeleteFunc(m.toSubscribe, func(t *claim) bool { return t == c })
	return sub
}

// revoke starts giving up a claim. Its current batch ends before the next record. The caller holds mu.
func (m *Member) revoke(c *claim) {
	if c.phase != held {
		return
	}
	c.phase = revoking
	c.quit.Store(true)
	m.ending = append(m.ending, c)
}

// markGone ends a claim permanently. The caller holds mu.
func (c *claim) markGone() {
	c.phase = gone
	c.quit.Store(true)
	c.m.clearSubscription(c)
	if c.rest != nil {
		c.rest.drop()
		c.rest = nil
	}
	if c.hasBatch && c.m.cancelCall != nil {
		c.m.cancelCall(ErrFenced)
	}
}

// remove ends a claim and deletes it from the member's tables. The caller holds mu.
func (m *Member) remove(c *claim) {
	c.markGone()
	at := topicPartition{c.topic, c.partition}
	if m.claims[at] == c {
		delete(m.claims, at)
		m.dropHandle(at)
	}
	same := func(t *claim) bool { return t == c }
	m.order = slices.DeleteFunc(m.order, same)
	m.ending = slices.DeleteFunc(m.ending, same)
	m.toSubscribe = slices.DeleteFunc(m.toSubscribe, same)
}

// dropHandle releases the handle of a partition, if there is one. The caller holds mu.
func (m *Member) dropHandle(at topicPartition) {
	if m.sendConn != nil {
		m.sendConn.Release(m.handles[at])
	}
	delete(m.handles, at)
}

// lose drops a partition that another member owns or will own, and fails its waiting commits with ErrFenced. The
// member's goroutine then calls the Lost hook. cause is the error that revealed the loss, or nil if the coordinator
// announced it. The caller holds mu.
func (m *Member) lose(c *claim, cause error) {
	if c.phase == gone {
		return
	}
	m.remove(c)
	m.peer.Log.Info("partition lost", "group", m.cfg.Group, "partition", c.name(), "epoch", c.epoch, "cause", cause)
	m.losses = append(m.losses, c)
	for _, w := range c.waits { // buffered, so this does not block
		w <- fencedBy(cause)
	}
	c.waits = nil
	concurrent.Wake(m.wake)
}

// fencedBy returns ErrFenced, wrapped together with cause if there is one.
func fencedBy(cause error) error {
	if cause == nil {
		return ErrFenced
	}
	return fmt.Errorf("%w (%w)", ErrFenced, cause)
}

// advanceRevoked takes each revoked claim as far as it can go: it stops reading, waits for the loop's current batch,
// calls the Revoking hook, waits for the claim's commits, and tells the coordinator. The wait for the batch needs no
// timer: the coordinator takes the partition after its handoff time, and checkStuck makes a stuck member leave.
func (m *Member) advanceRevoked() {
	// Stop reading the revoked claims, and collect those that wait for no batch.
	m.mu.Lock()
	subs := m.stale // subscriptions that resubscribe has replaced are ended here too
	m.stale = nil
	var ready []*claim
	for _, c := range m.ending {
		if c.sub != 0 {
			subs = append(subs, m.stop(c))
		}
		awaitsBatch := c.hasBatch && !m.leaving
		if c.phase == revoking && !c.revokeQueued && !awaitsBatch {
			c.revokeQueued = true
			ready = append(ready, c)
		}
	}
	m.mu.Unlock()
	for _, sub := range subs {
		m.conn.Unsubscribe(&wire.Call{Then: func(*wire.Call) {}}, sub)
	}
	m.queueHook(m.cfg.Revoking, ready)
	// Release the claims whose hook has returned and whose commits are answered.
	m.mu.Lock()
	for _, c := range slices.Clone(m.ending) {
		if c.phase == settling && !c.committing() {
			m.remove(c)
			m.released = append(m.released, c)
		}
	}
	list := m.released
	m.released = nil
	leaving := m.leaving
	m.mu.Unlock()
	if len(list) > 0 && !leaving { // a member that is leaving does not release partitions one by one
		m.release(list)
	}
}

// release sends GROUP_RELEASED: the member has stopped reading the claims, and their commits are answered. If the
// request is lost, the coordinator notices that the member no longer lists them.
func (m *Member) release(list []*claim) {
	// Each iteration sends one request, with as many partitions and topics as the protocol allows.
	for len(list) > 0 {
		msg := protocol.GroupReleased{Member: m.id}
		n := 0
		for ; n < len(list) && n < protocol.MaxGroupHeld; n++ {
			c := list[n]
			i := slices.IndexFunc(msg.Items, func(h protocol.GroupHeld) bool { return h.Topic == c.topic })
			if i < 0 {
				if len(msg.Items) == protocol.MaxGroupTopics {
					break
				}
				i = len(msg.Items)
				msg.Items = append(msg.Items, protocol.GroupHeld{Topic: c.topic})
			}
			msg.Items[i].Items = append(msg.Items[i].Items, protocol.GroupPartition{Partition: c.partition, Epoch: c.epoch})
		}
		list = list[n:]
		k := &wire.Call{Then: func(k *wire.Call) {
			if k.Err != nil { // the next heartbeat or JOIN informs the broker
				m.peer.Log.Debug("group released", "group", m.cfg.Group, "err", k.Err)
			}
		}}
		m.conn.Start(k, protocol.OpGroupReleased, 0, m.cfg.Group, msg.AppendTo(nil))
	}
}

// subscribe starts reading the partitions that wait for a subscription and whose backoff is over. A partition without a
// handle is opened first. One whose Assigned hook has not returned is skipped, and afterHook adds it again.
func (m *Member) subscribe(now int64) {
	m.mu.Lock()
	var list []*claim
	m.toSubscribe = slices.DeleteFunc(m.toSubscribe, func(c *claim) bool {
		due := c.retryAt <= now
		if due && c.announced && !c.unplaced && c.phase == held && c.sub == 0 && !slices.Contains(list, c) {
			list = append(list, c)
		}
		return due
	})
	m.mu.Unlock()
	for _, c := range list {
		m.mu.Lock()
		handle := m.handles[topicPartition{c.topic, c.partition}]
		m.mu.Unlock()
		if handle != 0 {
			m.sendSubscribe(m.conn, c, handle)
			continue
		}
		conn := m.conn
		k := &wire.Call{Then: func(k *wire.Call) { m.handleOpened(conn, c, k) }}
		conn.Open(k, c.topic, protocol.Open{Partition: c.partition, Flags: protocol.OpenNoCreate})
	}
}

// handleOpened handles the response to opening a partition, and goes on to subscribe. If the member has meanwhile
// reconnected, lost the partition or got another handle for it, the new handle is closed. It runs on the connection's
// goroutine.
func (m *Member) handleOpened(conn *wire.Conn, c *claim, k *wire.Call) {
	reply, err := k.Opened()
	if err != nil {
		m.handleReadError(conn, c, err)
		return
	}
	m.mu.Lock()
	at := topicPartition{c.topic, c.partition}
	if m.sendConn == conn && m.claims[at] == c && m.handles[at] == 0 {
		m.handles[at] = reply.Handle
	} else {
		conn.Release(reply.Handle)
	}
	handle := m.handles[at]
	m.mu.Unlock()
	m.sendSubscribe(conn, c, handle)
}

// sendSubscribe asks the broker to send a partition's records: from where reading has got to, or from the initial
// position if it has not begun. The credit is the partition's share, less what is still unread here. It does nothing if
// the connection or the claim has changed since the subscription was scheduled.
func (m *Member) sendSubscribe(conn *wire.Conn, c *claim, handle uint32) {
	m.mu.Lock()
	if m.sendConn != conn || c.phase != held || c.sub != 0 || c.draining {
		m.mu.Unlock()
		return
	}
	m.lastSub++
	sub := m.lastSub
	c.sub = sub
	m.bySub[sub] = c
	c.credit = max(m.window()-c.unread, MinCredit)
	msg := protocol.GroupSubscribe{Group: m.cfg.Group, Epoch: c.epoch, Subscribe: protocol.Subscribe{Subscription: sub, From: c.from, Credit: uint64(c.credit)}}
	if c.started {
		msg.Subscribe.From = protocol.At(c.next)
	}
	if c.stop != protocol.NoStop {
		msg.Subscribe.HasTo, msg.Subscribe.To = true, protocol.At(c.stop)
	}
	m.mu.Unlock()
	k := &wire.Call{Then: func(k *wire.Call) { m.handleSubscribed(conn, c, sub, k) }}
	conn.SubscribeGroup(k, sub, handle, msg.AppendTo(nil))
}

// window returns how many bytes the broker may send ahead of the loop in each partition. The caller holds mu.
func (m *Member) window() int64 { return max(int64(m.cfg.Credit/max(len(m.order), 1)), MinCredit) }

// handleSubscribed processes the response to GROUP_SUBSCRIBE, on the connection's goroutine. If the group has no
// committed offset, it commits the start position, so that the partition's next owner starts there too.
func (m *Member) handleSubscribed(conn *wire.Conn, c *claim, sub uint32, k *wire.Call) {
	var reply protocol.SubscribeReply
	err := k.Err
	if err == nil {
		err = reply.Decode(k.Payload)
	}
	if err != nil {
		m.mu.Lock()
		// The error matters only if the subscription was not ended or replaced while the request was under way.
		isCurrent := c.sub == sub
		if isCurrent {
			m.clearSubscription(c)
		}
		m.mu.Unlock()
		if isCurrent {
			m.handleReadError(conn, c, err)
		}
		return
	}
	m.mu.Lock()
	if c.sub == sub && m.leaveUnknownLog(c, conn, reply.Epoch) {
		m.mu.Unlock()
		return
	}
	first := c.sub == sub && !c.started
	if first && m.cfg.Load != nil && c.lastCommit() > reply.Start {
		c.wouldRepeat = true
		m.unplace(c)
		m.mu.Unlock()
		return
	}
	if first {
		c.started, c.next = true, reply.Start
		// The start of the log is the same for every owner, but with Config.Load it replaces the group's commit.
		if (m.cfg.From.Kind != protocol.PositionStart || m.cfg.Load != nil) && c.phase == held {
			m.enqueue(c, reply.Start, nil)
			// Otherwise the next owner would begin later, and skip the records that this one has not finished.
			c.startPending = m.cfg.From.Kind != protocol.PositionStart
		}
	}
	// The broker may start later than requested, if an earlier owner's transaction has committed the records in
	// between.
	if c.sub == sub && reply.Start > c.next {
		c.next = reply.Start
	}
	if c.sub == sub {
		c.behind = reply.Start < min(reply.End, reply.Stop)
	}
	c.backoff.Reset()
	m.mu.Unlock()
	if first {
		m.send()
	}
}

// handleEnd handles the error with which the broker has ended a subscription. After damaged or removed records, and
// after a read error, which is THROTTLED at first, the loop first gets the data that has already arrived.
//
// Errors: those that end the member.
func (m *Member) handleEnd(p *wire.Piece) error {
	m.mu.Lock()
	c := m.bySub[p.Sub]
	switch {
	case c == nil:
		// The subscription is no longer in use.
	case (isGap(p.Err) || errors.Is(p.Err, protocol.Throttled)) && c.pending():
		m.drain(c)
		c = nil
	case errors.Is(p.Err, protocol.UnknownTopic):
		// Drop the handle, so that handleReadError gives up the claim instead of retrying it in a new topic of the same
		// name.
		m.dropHandle(topicPartition{c.topic, c.partition})
		m.clearSubscription(c)
	case wire.Retriable(p.Err), errors.Is(p.Err, protocol.Corrupt):
		m.noteInterruption(c)
		m.clearSubscription(c)
	default:
		m.clearSubscription(c)
	}
	m.mu.Unlock()
	if c != nil {
		m.handleReadError(m.conn, c, p.Err)
	}
	return nil
}

// isGap reports whether err says that records are damaged or removed, so that reading must continue at another offset.
func isGap(err error) bool {
	return errors.Is(err, protocol.Corrupt) || errors.Is(err, protocol.OffsetOutOfRange) || errors.Is(err, protocol.LostSuffix)
}

// handleReadError handles an error from opening or reading a claim: it retries, skips records, drops the claim, or ends
// the member.
func (m *Member) handleReadError(conn *wire.Conn, c *claim, err error) {
	var e *protocol.Error
	refused := errors.As(err, &e)
	fatal := false
	m.mu.Lock()
	switch {
	case c.phase != held || m.sendConn != conn:
		// The claim or the connection has changed. If the claim is still held, the next connection subscribes again.
	case errors.Is(err, wire.ErrDisconnected):
		// The next connection subscribes again.
	case !refused: // neither an answer of the broker nor a lost connection
		fatal = true
	case (e.Code == protocol.UnknownTopic || e.Code == protocol.UnknownPartition) && m.handles[topicPartition{c.topic, c.partition}] != 0:
		m.dropHandle(topicPartition{c.topic, c.partition}) // the topic was deleted, but may have been created again
		m.toSubscribe = append(m.toSubscribe, c)
	case e.Code == protocol.UnknownTopic || e.Code == protocol.UnknownPartition:
		m.peer.Log.Warn("topic was deleted; the member continues when it is created again", "group", m.cfg.Group, "partition", c.name())
		m.lose(c, err)
	case e.Code == protocol.Fenced: // the partition has a newer owner
		m.lose(c, err)
	case isGap(err) && c.pending(): // damaged or removed records: the loop first gets what has arrived before them
		m.drain(c)
	case e.Code == protocol.Corrupt:
		if from, to := wire.DamagedRange(e, c.next, c.stop); from < to {
			m.skip(c, from, to, err)
		} else {
			m.backOff(c) // the damage covers no message that could be skipped
		}
		m.toSubscribe = append(m.toSubscribe, c)
	case (e.Code == protocol.OffsetOutOfRange || e.Code == protocol.LostSuffix) && c.started && c.next < e.From:
		// The reader is before the start of the log: retention has removed unread records.
		// Report the removed range, and continue after it.
		m.fault(c, &wire.RemovedError{Topic: c.topic, Partition: c.partition, From: c.next, To: e.From, Err: err})
		c.next = e.From
		m.toSubscribe = append(m.toSubscribe, c)
	case (e.Code == protocol.OffsetOutOfRange || e.Code == protocol.LostSuffix) && c.started && c.next > e.To && e.To >= e.From:
		// The reader is beyond the end of the log, which has lost its last records.
		m.fault(c, &wire.RemovedError{Topic: c.topic, Partition: c.partition, From: e.To, To: c.next, Lost: true, Err: err})
		// Continue at the log's new end.
		c.next = e.To
		m.toSubscribe = append(m.toSubscribe, c)
	case e.Code.Retriable() || e.Code == protocol.UnknownHandle || e.Code == protocol.Throttled:
		m.dropHandle(topicPartition{c.topic, c.partition})
		m.backOff(c)
		m.toSubscribe = append(m.toSubscribe, c)
	default:
		fatal = true
	}
	m.mu.Unlock()
	if fatal {
		m.fail(fmt.Errorf("client: group %s: %s: %w", m.cfg.Group, c.name(), err))
		m.end()
	}
	concurrent.Wake(m.wake)
}

// skip moves a claim past the damage in [from, to), and reports the damage to the loop. The caller holds mu.
func (m *Member) skip(c *claim, from, to uint64, why error) {
	if from < c.stop {
		m.fault(c, &wire.CorruptError{Topic: c.topic, Partition: c.partition, From: from, To: min(to, c.stop), Err: why})
	}
	c.started, c.next = true, to
}

// fault queues an error for the loop. The caller holds mu.
func (m *Member) fault(c *claim, err error) {
	m.peer.Log.Warn("records cannot be read", "group", m.cfg.Group, "err", err)
	c.fault = err
	concurrent.Wake(m.available)
}
