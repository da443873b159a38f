package group

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// This file joins the group, sends heartbeats, and applies the coordinator's pushes.

// join sends GROUP_JOIN. It lists the partitions that the member still holds, so that it keeps them after a reconnect.
// The coordinator answers with a stream of responses, which handleJoinResponse gets.
func (m *Member) join() {
	m.joins++                                        // the number tells responses to this JOIN from those to earlier ones
	m.joined, m.sequence, m.joinAt = false, 0, 1<<62 // no further JOIN is due while this one is unanswered
	msg := protocol.GroupJoin{Member: m.id, SessionMillis: uint32(m.cfg.Session.Milliseconds()), Instance: m.cfg.Instance, Client: m.cfg.Name, Topics: m.cfg.Topics}
	if m.cfg.Patient {
		msg.Flags |= protocol.GroupPatient
	}
	if m.everJoined {
		msg.Flags |= protocol.GroupReturns
	}
	details := kafkawire.GroupDetails{Client: msg.Client, Skips: m.cfg.From.Kind != protocol.PositionStart, Lease: m.cfg.hasHandler && !m.leaveSent}
	if details.Skips || details.Lease {
		_ = details.AddTo(&msg) // a string and flags can always be encoded
	}
	m.joinSent = m.now()
	m.mu.Lock()
	if list, all := m.heldPartitions(); all {
		msg.Held = list
	}
	if m.unansweredSince == 0 { // step drops a connection that stays silent for a whole session
		m.unansweredSince = m.now()
	}
	m.mu.Unlock()
	m.heartbeatAt = m.nextHeartbeat()
	m.conn.Enter(m.joins, m.cfg.Group, msg.AppendTo(nil))
}

// rejoin schedules a new JOIN on the same connection, after a backoff, because the membership has ended.
func (m *Member) rejoin(now int64) {
	m.joined = false
	m.joinAt = now + int64(m.backoff.Next())
}

// heldPartitions lists the member's partitions, including revoked ones that are not yet released. all is false if they
// do not fit into one message. The caller holds mu.
func (m *Member) heldPartitions() (list []protocol.GroupHeld, all bool) {
	if len(m.order) > protocol.MaxGroupHeld {
		return nil, false
	}
	sorted := slices.Clone(m.order)
	slices.SortFunc(sorted, func(a, b *claim) int {
		return cmp.Or(cmp.Compare(a.topic, b.topic), cmp.Compare(a.partition, b.partition))
	})
	for _, c := range sorted {
		if n := len(list); n == 0 || list[n-1].Topic != c.topic {
			list = append(list, protocol.GroupHeld{Topic: c.topic})
		}
		h := &list[len(list)-1]
		h.Items = append(h.Items, protocol.GroupPartition{Partition: c.partition, Epoch: c.epoch})
	}
	return list, len(list) <= protocol.MaxGroupTopics
}

// heartbeatSlots is the number of instants within a heartbeat interval at which members send their heartbeats.
const heartbeatSlots = 20

// nextHeartbeat returns the time of the next heartbeat: one interval from now, rounded down to a slot of the wall
// clock. The heartbeats of many members, also of different processes, then arrive together. That saves the broker most
// of its wake-ups, which cost it more than the heartbeats do.
func (m *Member) nextHeartbeat() int64 {
	interval := time.Duration(m.times.HeartbeatMillis) * time.Millisecond
	return m.now() + int64(untilSlot(time.Now(), interval))
}

// untilSlot returns the time from now to the last slot that begins within the interval.
func untilSlot(now time.Time, interval time.Duration) time.Duration {
	return now.Add(interval).Truncate(interval / heartbeatSlots).Sub(now)
}

// sendHeartbeat tells the coordinator that the member is alive, and schedules the next heartbeat. It includes the last
// push that was applied and, if they fit, the partitions held, so that the coordinator notices a lost release. Nothing
// is sent before the member has joined or after it has asked to leave.
func (m *Member) sendHeartbeat(now int64) {
	m.heartbeatAt = m.nextHeartbeat()
	if !m.joined || m.leaveSent {
		return
	}
	msg := protocol.GroupHeartbeat{Member: m.id, Sequence: m.sequence}
	m.mu.Lock()
	msg.Held, msg.Told = m.heldPartitions()
	if m.unansweredSince == 0 {
		m.unansweredSince = now
	}
	m.mu.Unlock()
	if !msg.Told {
		msg.Held = nil
	}
	var leaseEnd int64
	if knowsItsLosses := m.sequence > 0; knowsItsLosses {
		leaseEnd = now + int64(m.leaseLength())
	}
	k := &wire.Call{Then: func(k *wire.Call) { m.handleHeartbeat(k, leaseEnd) }}
	m.conn.Start(k, protocol.OpGroupHeartbeat, 0, m.cfg.Group, msg.AppendTo(nil))
}

// handleHeartbeat processes the response to a heartbeat, on the connection's goroutine. The end of a membership is also
// reported on the JOIN, unless the broker does not know that JOIN at all.
func (m *Member) handleHeartbeat(k *wire.Call, leaseEnd int64) {
	m.mu.Lock()
	if k.Err == nil {
		m.unansweredSince = 0
		m.renewLease(leaseEnd)
	} else {
		m.heartbeatFenced = m.heartbeatFenced || errors.Is(k.Err, protocol.Fenced)
	}
	m.mu.Unlock()
	if k.Err != nil {
		concurrent.Wake(m.wake)
	}
}

// handleJoinResponse handles one of the responses to GROUP_JOIN. The first accepts the member and sets its timeouts.
// Each later one is a push, which changes the member's partitions, or an error that ends the membership. Pushes are
// numbered, and a gap makes the member connect again.
//
// Errors: those that end the member.
func (m *Member) handleJoinResponse(p *wire.Piece) error {
	// Ignore responses to an earlier JOIN, and all responses once the member has asked to leave.
	if p.Join != m.joins {
		return nil
	}
	if m.leaveSent {
		if m.cfg.Instance != "" { // it answers the JOIN of leaveGroup
			m.markLeft()
		}
		return nil
	}
	if p.Err != nil {
		return m.handleExpulsion(p.Err)
	}
	var push protocol.GroupPush
	err := push.Decode(p.Push)
	expected := m.sequence + 1
	if first := !m.joined && m.sequence == 0; first {
		expected = 0
	}
	if err == nil && push.Sequence != expected {
		err = &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("GROUP_JOIN push %d after %d", push.Sequence, m.sequence)}
	}
	if err != nil {
		m.dropAndWait(err)
		return nil
	}
	m.times = push // keep the timeouts, without the lists of partitions
	m.times.Lost, m.times.Revoke, m.times.Assign = nil, nil, nil
	if m.times.HeartbeatMillis == 0 {
		m.times.HeartbeatMillis = uint32(firstHeartbeat.Milliseconds())
	}
	m.times.SessionMillis = max(m.times.SessionMillis, m.times.HeartbeatMillis)
	// The first response only accepts the member, and carries no partitions.
	if !m.joined {
		m.joined, m.everJoined = true, true
		m.mu.Lock()
		m.unansweredSince, m.heartbeatFenced = 0, false
		m.mu.Unlock()
		m.heartbeatAt = m.nextHeartbeat()
		return nil
	}
	m.sequence = push.Sequence
	m.heartbeatAt = min(m.heartbeatAt, m.nextHeartbeat()) // the push may have shortened the interval
	m.backoff.Reset()
	m.applyPush(&push)
	if push.Sequence == 1 { // it has named the partitions that were lost before the JOIN
		m.mu.Lock()
		m.renewLease(m.joinSent + int64(m.leaseLength()))
		m.mu.Unlock()
	}
	return nil
}

// handleExpulsion handles the end of the membership. FENCED means that the session expired or the member is unknown.
//
// Errors: those that end the member: EXISTS, and other refusals that a retry cannot fix.
func (m *Member) handleExpulsion(err error) error {
	switch {
	case errors.Is(err, protocol.Fenced):
		m.rejoin(m.now())
		return nil
	case wire.Retriable(err), displacedByItself(err):
		m.dropAndWait(err)
		return nil
	}
	return fmt.Errorf("client: group %s: %w", m.cfg.Group, err)
}

// displacedByItself reports that the broker has taken another GROUP_JOIN with this member's id. It was sent on a
// connection that the member has abandoned, and was held up on its way. The loss of an instance name has the same
// code, so only the text tells them apart.
func displacedByItself(err error) bool {
	return rpc.MemberRejoined.Matches(err)
}

// applyPush applies a change of partitions that the coordinator has sent: first the partitions that are lost, then
// those to give up, then the new ones. A partition that was already given up is only confirmed as released. New ones
// are read after the Assigned hook.
func (m *Member) applyPush(p *protocol.GroupPush) {
	m.mu.Lock()
	for _, l := range p.Lost {
		for _, it := range l.Items {
			if c := m.claims[topicPartition{l.Topic, it.Partition}]; c != nil && c.epoch == it.Epoch {
				m.lose(c, nil)
			}
		}
	}
	for _, l := range p.Revoke {
		for _, it := range l.Items {
			c := m.claims[topicPartition{l.Topic, it.Partition}]
			if c == nil || c.epoch != it.Epoch { // already given up
				m.released = append(m.released, &claim{topic: l.Topic, partition: it.Partition, epoch: it.Epoch})
				continue
			}
			m.revoke(c)
			m.noteRevoked(c)
		}
	}
	m.mu.Unlock()
	m.reportLosses()
	// Assigning can lose older claims of the same partitions. Losses are reported first, so that the Lost hook runs
	// before the Assigned hook.
	if fresh := m.assign(p.Assign); len(fresh) > 0 {
		m.reportLosses()
		m.queueHook(m.cfg.Assigned, fresh)
		m.reportLosses()
		m.mu.Lock()
		for _, c := range fresh {
			if c.phase == held {
				m.toSubscribe = append(m.toSubscribe, c)
			}
		}
		m.mu.Unlock()
	}
}

// assign creates a claim for each newly assigned partition, starting at the group's committed offset if it has one, and
// returns the new claims. A claim of the same partition under an older epoch is lost. A member that is leaving takes
// nothing.
func (m *Member) assign(list []protocol.GroupAssigned) (fresh []*claim) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.leaving {
		return nil
	}
	for _, a := range list {
		for _, it := range a.Items {
			at := topicPartition{a.Topic, it.Partition}
			if c := m.claims[at]; c != nil {
				if c.epoch == it.Epoch { // a repeated assignment
					continue
				}
				m.lose(c, nil)
			}
			// If the assignment's start offset may be out of date, release the partition at once. The coordinator then
			// assigns it under a new epoch.
			if m.mayHaveStaleStart(at, it.Epoch) {
				m.released = append(m.released, &claim{topic: a.Topic, partition: it.Partition, epoch: it.Epoch})
				continue
			}
			c := &claim{m: m, topic: a.Topic, partition: it.Partition, epoch: it.Epoch, from: m.initial(a.Topic), stop: m.cfg.stop(a.Topic, it.Partition), backoff: m.peer.NewBackoff()}
			if it.Committed != protocol.NoStop {
				c.started, c.next, c.highest = true, it.Committed, it.Committed
			}
			c.unplaced, c.loadDue = m.cfg.Load != nil, m.cfg.Load != nil
			m.claims[at] = c
			m.order = append(m.order, c)
			fresh = append(fresh, c)
		}
	}
	return fresh
}

// mayHaveStaleStart reports whether an assignment may start before the offset of one of the member's own transactions.
// A partition that the member has given up returns under the same epoch if the coordinator failed before it recorded
// the next owner. The offset may still be pending then, and the broker waits only for those of earlier epochs. The
// caller holds mu.
func (m *Member) mayHaveStaleStart(at topicPartition, epoch uint32) bool {
	last, transacted := m.offsetEpochs[at]
	return transacted && last == epoch
}
