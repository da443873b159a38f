package group

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// phase says how far a claim is on its way to its end.
type phase uint8

const (
	held     phase = iota // the loop gets its records
	revoking              // no further ones; what is in the loop's hands may be finished
	settling              // nothing is committed any more, but for what is under way
	gone                  // released, or lost
)

// claim is a partition that the member owns under one epoch.
type claim struct {
	// immutable
	m         *Member
	topic     string
	partition uint32
	epoch     uint32
	stop      uint64 // first offset that is not wanted; protocol.NoStop = all are

	// atomic, published with mu held
	quit atomic.Bool // the loop is to come to an end with it: it is not held any more

	// owned by the loop
	damage wire.Damage

	// guarded by the member's mu
	phase   phase
	grace   int64             // revoking: what is in hand is abandoned then
	from    protocol.Position // unless started
	started bool              // next is known
	next    uint64            // first offset that the loop has not got
	inHand  bool              // the loop has a batch
	sub     uint32            // subscription on the present connection; 0 = none
	retryAt int64             // when to subscribe
	pause   wire.Backoff      // between attempts
	pieces  wire.Fifo[wire.Piece]
	credit  int64 // bytes that the broker may still send
	unread  int64 // bytes that came and are not consumed
	known   bool  // the hook is told that it is to be released
	told    bool  // the hook heard that it is the member's: it may be read
	notices int   // what hooks are to be told of it, and have not returned from
	closed  bool  // the member was over before it

	// guarded by the member's mu. The loop gets fault, rest and pieces in this order, which is that of the log.
	fault    error  // records before next that cannot be read; nil = none
	rest     *Batch // what the loop left of its last batch; it ends at next. nil = nothing
	restAt   int64  // rest is not handed out before
	draining bool   // the subscription is over; the next one begins when the loop has taken everything
	explicit uint64 // highest offset that the program committed since the loop got its batch

	wants     bool // something was ever to be committed
	want      uint64
	highest   uint64 // no commit that was sent is higher, nor is the position that the claim began at
	queued    bool   // in dirty
	flights   int    // unanswered commits
	committed uint64
	waits     []chan error // of those who wait for the next commit
}

// name is the partition's, for people.
func (c *claim) name() string { return fmt.Sprintf("%s/%d", c.topic, c.partition) }

// unsubscribed forgets the subscription of a claim, and what it brought. With mu.
func (m *Member) unsubscribed(c *claim) {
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

// pending tells whether the loop has yet to take or finish something of the claim. With mu.
func (c *claim) pending() bool {
	return c.inHand || c.fault != nil || c.rest != nil || c.pieces.Len() > 0
}

// drain ends the subscription of a claim and keeps what it brought for the loop. The next subscription begins after
// that, so it meets the same damage once no sound record precedes it. With mu.
func (m *Member) drain(c *claim) {
	delete(m.bySub, c.sub)
	c.sub, c.credit, c.draining = 0, 0, true
}

// resume has a claim subscribed again once it is drained. With mu.
func (m *Member) resume(c *claim) {
	if c.draining && !c.pending() {
		c.draining = false
		m.wanted = append(m.wanted, c)
		wire.Signal(m.wake)
	}
}

// stop ends the reading of a claim. With mu; unsubscribe follows with the returned number.
func (m *Member) stop(c *claim) (sub uint32) {
	sub = c.sub
	m.unsubscribed(c)
	m.wanted = slices.DeleteFunc(m.wanted, func(t *claim) bool { return t == c })
	return sub
}

// revoke begins to give a claim up: until grace what is in hand may be finished. With mu.
func (m *Member) revoke(c *claim, grace int64) {
	if c.phase != held {
		return
	}
	c.phase, c.grace = revoking, grace
	c.quit.Store(true)
	m.ending = append(m.ending, c)
}

// over ends a claim for good. With mu.
func (c *claim) over() {
	c.phase = gone
	c.quit.Store(true)
	c.m.unsubscribed(c)
	if c.rest != nil {
		c.rest.piece.Drop()
		c.rest = nil
	}
}

// remove takes a claim out of the tables. With mu.
func (m *Member) remove(c *claim) {
	c.over()
	at := place{c.topic, c.partition}
	if m.claims[at] == c {
		delete(m.claims, at)
		m.dropHandle(at)
	}
	same := func(t *claim) bool { return t == c }
	m.order = slices.DeleteFunc(m.order, same)
	m.ending = slices.DeleteFunc(m.ending, same)
	m.wanted = slices.DeleteFunc(m.wanted, same)
}

// dropHandle releases the handle of a partition, if there is one. With mu.
func (m *Member) dropHandle(at place) {
	if m.line != nil {
		m.line.Release(m.handles[at])
	}
	delete(m.handles, at)
}

// lose drops a claim that somebody else owns or will own: the hook is told by run. cause is what told, nil =
// a push. With mu.
func (m *Member) lose(c *claim, cause error) {
	if c.phase == gone {
		return
	}
	m.remove(c)
	m.peer.Log.Info("partition lost", "group", m.cfg.Group, "partition", c.name(), "epoch", c.epoch, "cause", cause)
	m.losses = append(m.losses, c)
	for _, w := range c.waits { // each has room for its answer
		w <- fencedBy(cause)
	}
	c.waits = nil
	wire.Signal(m.wake)
}

// fencedBy is ErrFenced with what the broker said of it.
func fencedBy(cause error) error {
	if cause == nil {
		return ErrFenced
	}
	return fmt.Errorf("%w (%w)", ErrFenced, cause)
}

// giveUp takes claims that are revoked through their phases, and tells when one is due.
func (m *Member) giveUp(now int64) (due int64) {
	due = 1 << 62
	m.mu.Lock()
	subs := m.stale
	m.stale = nil
	var ready []*claim
	for _, c := range m.ending {
		if c.sub != 0 {
			subs = append(subs, m.stop(c))
		}
		switch {
		case c.phase != revoking || c.known:
		case !c.inHand || c.grace <= now:
			c.known = true
			ready = append(ready, c)
		default:
			due = min(due, c.grace)
		}
	}
	m.mu.Unlock()
	for _, sub := range subs {
		m.conn.Unsubscribe(&wire.Call{Then: func(*wire.Call) {}}, sub)
	}
	m.note(m.cfg.Revoking, ready)
	m.mu.Lock()
	for _, c := range slices.Clone(m.ending) {
		if c.phase == settling && !c.queued && c.flights == 0 {
			m.remove(c)
			m.released = append(m.released, c)
		}
	}
	list := m.released
	m.released = nil
	leaving := m.leaving
	m.mu.Unlock()
	if len(list) > 0 && !leaving {
		m.release(list)
	}
	return due
}

// release says that the member has stopped, and that its commits are answered. One who does not hear of it
// finds it missing in what the member holds.
func (m *Member) release(list []*claim) {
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
			if k.Err != nil { // with the next heartbeat or JOIN the broker knows
				m.peer.Log.Debug("group released", "group", m.cfg.Group, "err", k.Err)
			}
		}}
		m.conn.Start(k, protocol.OpGroupReleased, 0, m.cfg.Group, msg.AppendTo(nil))
	}
}

// subscribe opens and subscribes what is to be read and is due. What the hook was not told of comes when it was.
func (m *Member) subscribe(now int64) {
	m.mu.Lock()
	var list []*claim
	m.wanted = slices.DeleteFunc(m.wanted, func(c *claim) bool {
		due := c.retryAt <= now
		if due && c.told && c.phase == held && c.sub == 0 && !slices.Contains(list, c) {
			list = append(list, c)
		}
		return due
	})
	m.mu.Unlock()
	for _, c := range list {
		m.mu.Lock()
		handle := m.handles[place{c.topic, c.partition}]
		m.mu.Unlock()
		if handle != 0 {
			m.claim(m.conn, c, handle)
			continue
		}
		conn := m.conn
		k := &wire.Call{Then: func(k *wire.Call) { m.opened(conn, c, k) }}
		conn.Open(k, c.topic, protocol.Open{Partition: c.partition, Flags: protocol.OpenNoCreate})
	}
}

// opened takes the answer to OPEN, on the goroutine of the connection.
func (m *Member) opened(conn *wire.Conn, c *claim, k *wire.Call) {
	reply, err := k.Opened()
	if err != nil {
		m.unreadable(conn, c, err)
		return
	}
	m.mu.Lock()
	at := place{c.topic, c.partition}
	if m.line == conn && m.claims[at] == c && m.handles[at] == 0 {
		m.handles[at] = reply.Handle
	} else {
		conn.Release(reply.Handle)
	}
	handle := m.handles[at]
	m.mu.Unlock()
	m.claim(conn, c, handle)
}

// claim sends GROUP_SUBSCRIBE.
func (m *Member) claim(conn *wire.Conn, c *claim, handle uint32) {
	m.mu.Lock()
	if m.line != conn || c.phase != held || c.sub != 0 || c.draining {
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
	k := &wire.Call{Then: func(k *wire.Call) { m.subscribed(conn, c, sub, k) }}
	conn.SubscribeGroup(k, sub, handle, msg.AppendTo(nil))
}

// window is how much the broker may send ahead of the loop in each partition. With mu.
func (m *Member) window() int64 { return max(int64(m.cfg.Credit/max(len(m.order), 1)), MinCredit) }

// subscribed takes the answer to GROUP_SUBSCRIBE, on the goroutine of the connection. Where the group had never
// committed, the position that it begins at is committed, so that whoever owns the partition next begins there.
func (m *Member) subscribed(conn *wire.Conn, c *claim, sub uint32, k *wire.Call) {
	var reply protocol.SubscribeReply
	err := k.Err
	if err == nil {
		err = reply.Decode(k.Payload)
	}
	if err != nil {
		m.mu.Lock()
		mine := c.sub == sub
		if mine {
			m.unsubscribed(c)
		}
		m.mu.Unlock()
		if mine {
			m.unreadable(conn, c, err)
		}
		return
	}
	m.mu.Lock()
	first := c.sub == sub && !c.started
	if first {
		c.started, c.next = true, reply.Start
		if m.cfg.From.Kind != protocol.PositionStart && c.phase == held {
			m.enqueue(c, reply.Start, nil)
		}
	}
	c.pause.Reset()
	m.mu.Unlock()
	if first {
		m.send()
	}
}

// ended handles the broker's end of a subscription.
//
// Errors: those that end the member.
func (m *Member) ended(p *wire.Piece) error {
	m.mu.Lock()
	c := m.bySub[p.Sub]
	switch {
	case c == nil:
	case isGap(p.Err) && c.pending():
		m.drain(c)
		c = nil
	case errors.Is(p.Err, protocol.UnknownTopic): // without its handle the claim is lost, not retried in a new topic of the name
		m.dropHandle(place{c.topic, c.partition})
		m.unsubscribed(c)
	default:
		m.unsubscribed(c)
	}
	m.mu.Unlock()
	if c != nil {
		m.unreadable(m.conn, c, p.Err)
	}
	return nil
}

// isGap tells whether the broker reports records that are damaged or gone, which moves a claim's position.
func isGap(err error) bool {
	return errors.Is(err, protocol.Corrupt) || errors.Is(err, protocol.OffsetOutOfRange) || errors.Is(err, protocol.LostSuffix)
}

// unreadable handles why a claim cannot be read as it should be.
func (m *Member) unreadable(conn *wire.Conn, c *claim, err error) {
	var e *protocol.Error
	refused := errors.As(err, &e)
	fatal := false
	m.mu.Lock()
	switch {
	case c.phase != held || m.line != conn: // with the next connection it is subscribed anew
	case errors.Is(err, wire.ErrDisconnected):
	case !refused:
		fatal = true
	case (e.Code == protocol.UnknownTopic || e.Code == protocol.UnknownPartition) && m.handles[place{c.topic, c.partition}] != 0:
		m.dropHandle(place{c.topic, c.partition}) // its topic was deleted; there may be another one of the name
		m.wanted = append(m.wanted, c)
	case e.Code == protocol.UnknownTopic || e.Code == protocol.UnknownPartition:
		m.peer.Log.Warn("topic was deleted; the member continues when it is created again", "group", m.cfg.Group, "partition", c.name())
		m.lose(c, err)
	case e.Code == protocol.Fenced:
		m.lose(c, err)
	case isGap(err) && c.pending():
		m.drain(c)
	case e.Code == protocol.Corrupt:
		if from, to := wire.DamagedRange(e, c.next, c.stop); from < to {
			m.skip(c, from, to, err)
		} else {
			c.retryAt = m.now() + int64(c.pause.Next())
		}
		m.wanted = append(m.wanted, c)
	case (e.Code == protocol.OffsetOutOfRange || e.Code == protocol.LostSuffix) && c.started && c.next < e.From:
		m.fault(c, &wire.RemovedError{Topic: c.topic, Partition: c.partition, From: c.next, To: e.From, Err: err}) // retention was faster
		c.next = e.From
		m.wanted = append(m.wanted, c)
	case (e.Code == protocol.OffsetOutOfRange || e.Code == protocol.LostSuffix) && c.started && c.next > e.To && e.To >= e.From:
		m.fault(c, &wire.RemovedError{Topic: c.topic, Partition: c.partition, From: e.To, To: c.next, Lost: true, Err: err})
		c.next = e.To // the log lost its end
		m.wanted = append(m.wanted, c)
	case e.Code.Retriable() || e.Code == protocol.UnknownHandle || e.Code == protocol.Throttled:
		m.dropHandle(place{c.topic, c.partition})
		c.retryAt = m.now() + int64(c.pause.Next())
		m.wanted = append(m.wanted, c)
	default:
		fatal = true
	}
	m.mu.Unlock()
	if fatal {
		m.fail(fmt.Errorf("client: group %s: %s: %w", m.cfg.Group, c.name(), err))
		m.end()
	}
	wire.Signal(m.wake)
}

// skip goes on behind damage in [from, to), and tells the loop. With mu.
func (m *Member) skip(c *claim, from, to uint64, why error) {
	if from < c.stop {
		m.fault(c, &wire.CorruptError{Topic: c.topic, Partition: c.partition, From: from, To: min(to, c.stop), Err: why})
	}
	c.started, c.next = true, to
}

// fault has an error wait for the loop. With mu.
func (m *Member) fault(c *claim, err error) {
	m.peer.Log.Warn("records cannot be read", "group", m.cfg.Group, "err", err)
	c.fault = err
	wire.Signal(m.some)
}
