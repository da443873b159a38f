package queue

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// This file connects and subscribes a consumer, at the start and after a lost connection.
//
// The broker sends a message only for credit, which the consumer grants in CREDIT frames. The pool spreads the credit
// over the partitions as needed. A broker without that feature gets a fixed share, or window, for each partition. A
// settle is one ack, nack, release or extension of a lease.

// credit is a CREDIT frame to be posted.
type credit struct {
	conn  *wire.Conn
	sub   uint32
	n     uint32
	flags uint32
}

// post sends CREDIT frames, which ask the broker for more messages. Pending settlements are sent first, because they
// make the room that the credit uses. cn is the consumer's connection; while it is nil, nothing is sent.
func (c *consumer) post(cn *wire.Conn, credits []credit) {
	if cn == nil || len(credits) == 0 {
		return
	}
	c.send()
	for _, k := range credits {
		var h protocol.Header
		h.PutCredit(k.sub, k.n)
		h.SetCreditFlags(k.flags)
		k.conn.Post(h[:])
	}
}

// credits appends the CREDIT frames that ask the broker for more messages. With a pool, plan chooses them. An older
// broker has no pools, so each partition's share is refilled once the ready queue is empty. The caller holds mu.
func (c *consumer) credits(list []credit) []credit {
	if c.pool.on {
		return c.plan(list)
	}
	for i := 0; c.ready.Len() == 0 && i < len(c.parts); i++ {
		list = c.creditOf(list, c.parts[i], 1)
	}
	return list
}

// creditOf is for a broker that gives each partition a fixed share of messages. It appends a CREDIT for the unused part
// of p's share, but only if that is at least enough messages, which saves frames. A consumer that is stopping or not
// connected asks for nothing. The caller holds mu.
func (c *consumer) creditOf(list []credit, p *queuePart, enough int64) []credit {
	due := p.window - p.unsettled - p.credit
	if due < enough || c.stopping || c.goAway || c.sendConn == nil || !p.subscribed {
		return list
	}
	p.credit += due
	return append(list, credit{conn: p.conn, sub: p.sub, n: uint32(due)})
}

// refill sends the credit that is due, such as for slots that became free without a settle.
func (c *consumer) refill() {
	var scratch [4]credit
	c.mu.Lock()
	credits, conn := c.credits(scratch[:0]), c.sendConn
	c.mu.Unlock()
	c.post(conn, credits)
}

// prepare connects and subscribes. After a retriable failure it backs off and returns nil.
func (c *consumer) prepare() error {
	if err := c.connect(); err != nil {
		return c.retryUnless(wire.IsPermanent(err), err)
	}
	return c.endAttempt(c.subscribe())
}

// subscribeLate subscribes to the partitions whose leaders were too slow or missing when the consumer started. It
// handles errors as prepare does.
func (c *consumer) subscribeLate() error {
	some, err := c.connSet.Advance()
	if some && err == nil {
		c.send()
		c.refill()
	}
	return c.endAttempt(err)
}

// endAttempt handles the result of subscribing, unless that is still under way. It returns an error only if the
// consumer must end. Otherwise it prepares the next attempt: after NO_QUORUM that attempt does not wait for leaderless
// partitions, and after EXISTS it leaves out the settings, which someone else has changed.
func (c *consumer) endAttempt(err error) error {
	if err == nil && c.connSet.Pending() {
		return nil
	}
	// c.partial makes an attempt leave out partitions without a leader. It stays set until an attempt succeeds with
	// none left out.
	c.partial = errors.Is(err, protocol.NoQuorum) || c.partial && (err != nil || slices.ContainsFunc(c.numbers(), c.connSet.Omitted))
	// c.omitSettings holds for a single attempt, so a second EXISTS in a row is final.
	c.omitSettings = c.everSubscribed && !c.omitSettings && errors.Is(err, protocol.Exists)
	if err == nil {
		c.unpark(0) // the new subscriptions hold the leases, so the earlier connections can be closed
		return nil
	}
	if wire.LeaderMoved(err) { // the next attempt is as likely to succeed as the first, so the pause does not grow
		c.backoff.Reset()
	}
	_, refused := errors.AsType[*protocol.Error](err)
	return c.retryUnless(refused && !wire.Retriable(err) && !c.omitSettings, err)
}

// retryUnless handles a failure to connect or subscribe. If final is set, it returns the error that ends the consumer.
// Otherwise it drops the connection, backs off and returns nil. While settlements are unanswered the connection stays
// until their responses arrive, so that their outcomes are known.
func (c *consumer) retryUnless(final bool, err error) error {
	if c.omitSettings { // a change of the subscription's settings must not end a running consumer
		err = fmt.Errorf("queue %s of %s is used with its current settings: %w", c.cfg.Spec.Name, c.cfg.Topic, err)
	}
	switch {
	case c.life.Err() != nil:
		return nil
	case final:
		return fmt.Errorf("client: queue %s of %s: %w", c.cfg.Spec.Name, c.cfg.Topic, err)
	}
	c.mu.Lock()
	settling := c.conn != nil && c.settleRequests > 0
	if settling {
		c.noteLeaderChange(err) // reroute drops the connection after the responses
	}
	c.mu.Unlock()
	if !settling {
		c.dropAndWait(err)
	}
	return nil
}

// dropAndWait drops the connection, which failed with err, and waits before the next attempt. After a change of leader
// the old connection stays open for a while, to preserve its leases; see park. Leases are checked around the pause,
// because their timer does not run meanwhile.
func (c *consumer) dropAndWait(err error) {
	if leaderChanged(err) {
		c.park()
	}
	c.disconnect()
	if c.finished() {
		return
	}
	d := c.backoff.Next()
	c.peer.Report(err, d)
	c.maintainLeases()
	c.peer.Pause(c.life, d)
	c.maintainLeases()
}

// connect opens the consumer's connection, and resets the state that belongs to a connection. The connection is kept
// open when its broker announces a stop, so that running jobs can still be settled.
func (c *consumer) connect() error {
	c.inbox = wire.NewInbox(2 * protocol.MaxDeliver)
	c.growth = wire.NewGrowth(c.now())
	var err error
	c.conn, err = c.peer.Stream(c.life, c.inbox)
	if err != nil {
		return err
	}
	c.connSet = c.conn.ConnSet(c.cfg.Topic, c.connSet)
	c.connSet.Keep(true)
	c.granted = make([]grantRun, 1)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pool = pool{on: c.conn.Hello.Features&protocol.FeaturePool != 0 && !c.cfg.Ascending}
	if c.pool.on { // POOL_SUBSCRIBE releases the messages that were not started
		c.releaseUnseen()
	}
	return nil
}

// disconnect ends the connection and resets the state that belongs to it. Deliveries that have already arrived are
// kept. Messages that were leased but did not arrive are released on the next connection.
func (c *consumer) disconnect() {
	if c.conn == nil {
		return
	}
	c.mu.Lock()
	c.sendConn = nil
	c.mu.Unlock()
	parked := slices.Contains(c.parked, c.conn) // a parked connection stays open, and unread, to preserve its leases
	if !parked {
		c.peer.EndStream(c.conn)
	}
	// Accept the runs that are still in the inbox, because their leases remain valid.
	for !parked {
		pieces, err := c.inbox.Take(nil) // runs that already arrived are still valid
		for i := range pieces {
			run := &c.granted[pieces[i].Via]
			if len(pieces[i].Data)+len(pieces[i].Table) > 0 && pieces[i].Flags&protocol.DeliverStatus == 0 && run.take(c, &pieces[i]) == nil {
				c.acceptRun(run)
			}
			c.inbox.Done(&pieces[i])
		}
		if err != nil || len(pieces) == 0 {
			break
		}
	}
	for i := range c.granted {
		c.granted[i].abort(c)
	}
	// Reset the state that belongs to the connection.
	c.conn, c.inbox = nil, nil
	c.mu.Lock()
	if c.leaderTimer != nil {
		c.leaderTimer.Stop()
	}
	c.goAway, c.leaderErr, c.leaderTimer = false, nil, nil
	c.moving = false
	for _, p := range c.parts {
		p.sub, p.credit, p.unsubscribe, p.poolPart = 0, 0, nil, poolPart{}
		p.subscribed = false
	}
	for _, l := range c.leases {
		l.interrupted, l.refused = true, false // the lease is in doubt until the next connection has extended it
	}
	// Release the deliveries that no worker has started, because the broker may lease their messages to another
	// consumer before this one is back.
	if c.pool.on {
		c.releaseUnseen()
		c.window.reset()
		c.window.distant = false
	}
	c.mu.Unlock()
}

// subscribe opens and subscribes to the partitions, and then enables settles. It may leave some to subscribeLate.
func (c *consumer) subscribe() error {
	ctx, cancel := context.WithTimeout(c.life, c.peer.RequestTimeout)
	defer cancel()
	if !c.cfg.One { // connect to the leaders first, so that learning the partitions needs no forwarding
		c.connSet.SpreadAll(ctx)
		c.granted = make([]grantRun, len(c.connSet.Conns()))
	}
	if err := c.learnParts(ctx); err != nil {
		return err
	}
	c.connSet.Spread(ctx, c.numbers())
	c.connSet.Keep(true) // after a GOAWAY, deliveries can still be settled
	c.granted = make([]grantRun, len(c.connSet.Conns()))
	if c.partial { // the last attempt met a partition without a leader, so leave such partitions out
		c.connSet.Omit(ctx, c.numbers())
	}
	// Send all OPENs first, then check that the topic is still the same one, and only then subscribe.
	parts := slices.DeleteFunc(slices.Clone(c.parts), func(p *queuePart) bool { return c.connSet.Omitted(p.number) })
	calls := make([]*wire.Call, len(parts))
	for i, p := range parts {
		calls[i] = c.startOpen(c.connSet.Conn(p.number), p.number)
	}
	switch changed, err := c.noteRecreated(ctx); {
	case err != nil:
		return err
	case changed: // the new topic may have other partitions
		return c.subscribe()
	}
	for i, p := range parts {
		c.subscribeAfter(p, calls[i])
	}
	if err := c.connSet.Await(ctx, c.hasSubscription); err != nil {
		return err
	}
	c.activate()
	c.connSet.Watch(c.numbers()) // reconnects later if a partition could be reached more directly
	return nil
}

// subscribeAfter subscribes to a partition once its OPEN is answered.
func (c *consumer) subscribeAfter(p *queuePart, open *wire.Call) {
	c.connSet.After(open, func() error {
		reply, err := open.Opened()
		if err != nil {
			return fmt.Errorf("partition %d: %w", p.number, err)
		}
		p.handle = reply.Handle
		k := c.startSubscribe(p)
		c.connSet.After(k, func() error {
			if err := c.handleSubscribed(p, k); err != nil {
				return fmt.Errorf("partition %d: %w", p.number, err)
			}
			return nil
		})
		return nil
	})
}

// hasSubscription reports whether at least one partition is subscribed, which is enough to start the consumer while
// slower leaders are still awaited.
func (c *consumer) hasSubscription() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.parts, func(p *queuePart) bool { return p.subscribed })
}

// numbers lists the consumer's partitions.
func (c *consumer) numbers() []uint32 {
	list := make([]uint32, len(c.parts))
	for i, p := range c.parts {
		list[i] = p.number
	}
	return list
}

// activate starts sending settles on a new connection, once the partitions are subscribed. It also extends the leases
// from earlier connections: the broker keeps those for only a few seconds, and a refusal reveals the lost ones. Leases
// that AutoExtend does not keep get their previous deadlines.
func (c *consumer) activate() {
	c.mu.Lock()
	for list := c.takeUnsubscribes(); len(list) > 0; list = c.takeUnsubscribes() { // stop was called while there was no sendConn
		c.mu.Unlock()
		sendUnsubscribes(list)
		c.mu.Lock()
	}
	c.sendConn, c.everSubscribed = c.conn, true
	c.requireStatuses()
	now := c.now()
	c.renew(now, true)
	for _, l := range c.leases {
		l.extending = false
		if !l.lost && l.needed > now {
			c.requestExtension(l, now)
		}
	}
	c.mu.Unlock()
	c.send()
	c.refill()
}

// learnParts fills c.parts with the partitions to consume. Unless the consumer has one fixed partition, it opens a
// partition to learn their number. After a reconnect it keeps the known partitions and adds any new ones.
func (c *consumer) learnParts(ctx context.Context) error {
	number, n := c.cfg.Partition, uint32(1)
	if !c.cfg.One {
		probe := c.connSet.Nearest(ctx)
		conn := c.connSet.Conn(probe)
		reply, err := c.startOpen(conn, probe).AwaitOpened(ctx)
		if err != nil {
			return err
		}
		conn.Release(reply.Handle)
		number, n = uint32(len(c.parts)), reply.Partitions
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for ; uint32(len(c.parts)) < n; number++ {
		c.parts = append(c.parts, &queuePart{number: number})
	}
	return nil
}

func (c *consumer) startOpen(cn *wire.Conn, partition uint32) *wire.Call {
	m := protocol.Open{Partition: partition}
	if c.cfg.NoCreate {
		m.Flags = protocol.OpenNoCreate
	}
	return cn.Open(wire.NewCall(), c.cfg.Topic, m)
}

// startSubscribe subscribes to a partition. If there are several, they get their credit from refill, once run reads the
// inbox. Otherwise deliveries for the first could fill the inbox, and later responses would never be read.
func (c *consumer) startSubscribe(p *queuePart) *wire.Call {
	c.lastSub++
	m := protocol.QueueSubscribe{Subscription: c.lastSub, Consumer: c.id, Holder: c.cfg.Holder, Spec: c.cfg.Spec}
	if c.cfg.NoCreate || c.omitSettings {
		m.Flags = protocol.QueueNoCreate
	}
	if c.cfg.Ascending {
		m.Flags |= protocol.QueueAscending
	}
	if c.recreated { // BeginAt was a position in the deleted topic
		m.Spec.From = protocol.Start
	}
	if c.omitSettings { // someone else has changed the queue's settings, and the old ones would be refused
		m.Spec.Settings, m.Spec.DeadLetter, m.Spec.Match = nil, "", ""
	}
	c.mu.Lock()
	p.conn, p.sub, p.window = c.connSet.Conn(p.number), c.lastSub, c.share()
	p.credit = max(0, p.window-p.unsettled)
	// No credit either if the consumer is stopping and subscribes only to settle, or if refill will request the
	// messages.
	if p.settleOnly = c.stopping; p.settleOnly || c.pool.on || len(c.parts) > 1 || c.sendConn != nil {
		p.credit = 0
	}
	m.Credit = uint32(p.credit)
	pooled, started := c.pool.on, p.started
	c.mu.Unlock()
	m.Spec = settingrules.WithTaggedFilter(m.Spec)
	if pooled {
		// The position tells the broker which messages the application has started, so that the others lose no attempt.
		m := protocol.PoolSubscribe{QueueSubscribe: m, Lease: started.lease, Offset: started.offset}
		return p.conn.Subscribe(protocol.OpPoolSubscribe, m.Subscription, p.handle, m.AppendTo(nil))
	}
	return p.conn.Subscribe(protocol.OpQueueSubscribe, m.Subscription, p.handle, m.AppendTo(nil))
}

// handleSubscribed processes the response to a subscribe. If the broker resumed no leases, the partition's leases have
// ended.
func (c *consumer) handleSubscribed(p *queuePart, k *wire.Call) error {
	if k.Err != nil {
		return k.Err
	}
	var reply protocol.QueueSubscribeReply
	if err := reply.Decode(k.Payload); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	p.visibility = time.Duration(reply.VisibilityMillis) * time.Millisecond
	if reply.Resumed == 0 {
		c.loseUnresumed(p)
	}
	p.subscribed = true
	if c.pool.on && c.sendConn != nil { // the other partitions do not wait for its status
		c.pool.probes = append(c.pool.probes, p)
	}
	return nil
}

// unsubscribeRequest is an UNSUBSCRIBE that is to be sent.
type unsubscribeRequest struct {
	conn *wire.Conn
	call *wire.Call
	sub  uint32
}

// takeUnsubscribes returns, once the consumer is stopping, an UNSUBSCRIBE for each subscription that can still receive
// messages, and marks it as sent. The caller must call sendUnsubscribes before it releases any delivery. The caller
// holds mu.
func (c *consumer) takeUnsubscribes() (list []unsubscribeRequest) {
	if !c.stopping {
		return nil
	}
	for _, p := range c.parts {
		if p.subscribed && !p.settleOnly && p.unsubscribe == nil {
			p.unsubscribe = wire.NewCall()
			list = append(list, unsubscribeRequest{p.conn, p.unsubscribe, p.sub})
		}
	}
	return list
}

// sendUnsubscribes asks the broker to stop leasing. Earlier leases can still be settled under the id of the ended
// subscription.
func sendUnsubscribes(list []unsubscribeRequest) {
	for _, d := range list {
		d.conn.Unsubscribe(d.call, d.sub)
	}
}

// awaitUnsubscribed waits for the responses to UNSUBSCRIBE. Every delivery leased before then has arrived when they do.
func (c *consumer) awaitUnsubscribed() {
	ctx, cancel := context.WithTimeout(c.life, minShutdownWait)
	defer cancel()
	c.mu.Lock()
	calls := make([]*wire.Call, 0, len(c.parts))
	for _, p := range c.parts {
		if p.unsubscribe != nil {
			calls = append(calls, p.unsubscribe)
		}
	}
	c.mu.Unlock()
	for _, k := range calls {
		if !c.await(ctx, k) {
			return
		}
		if _, _, err := k.Wait(ctx); err != nil {
			c.peer.Log.Debug("unsubscribe", "topic", c.cfg.Topic, "subscription", c.cfg.Spec.Name, "err", err)
		}
	}
}
