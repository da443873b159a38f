package reader

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// This file connects and subscribes a reader, at the start and after a lost connection.
//
// A piece is a part of the data that the broker has sent for one partition; see wire.Piece. A bounded read, which has
// an end position, reads its partitions one after another. Any other read subscribes to all of them.

// fetchPieces waits for more pieces, connecting and subscribing as needed.
//
// Errors: io.EOF when every partition is read to its end; those of Read.
func (r *reader) fetchPieces() error {
	for {
		if err := r.stopError(); err != nil {
			return err
		}
		if r.conn == nil || r.idle() {
			if err := r.prepare(); err != nil {
				return err
			}
			continue
		}
		if r.connSet.Misrouted() { // connecting again will reach the leaders more directly
			r.disconnect()
			continue
		}
		if r.follows() && r.growth.Partitions(r.conn, r.cfg.Topic, r.peer.Now()) > len(r.parts) {
			r.disconnect() // the next connection includes the new partitions
			continue
		}
		r.resumeDue()
		// Continue subscribing to the slow partitions that the reader has started without.
		if _, err := r.connSet.Advance(); err != nil {
			if err := r.retryUnless(isFinal(err), err); err != nil {
				return err
			}
			continue
		}
		r.advanceRounds()
		pieces, err := r.inbox.Take(r.pieces)
		if err != nil {
			r.dropAndWait(err)
			continue
		}
		r.pieces, r.at, r.pos = pieces, 0, 0
		if slices.ContainsFunc(pieces, r.showsRecovery) {
			r.backoff.Reset()
			r.interrupted = nil
		}
		if len(pieces) > 0 {
			return nil
		}
		select {
		case <-r.inbox.Wake:
		case <-r.growthTick:
		case <-r.nextResume():
		case <-r.ctx.Done():
		case <-r.peer.Life.Done():
		}
	}
}

// showsRecovery reports whether a piece ends the backoff. While one partition keeps failing, data of the others does not.
func (r *reader) showsRecovery(pc wire.Piece) bool {
	return len(pc.Data) > 0 && (!r.recentlyInterrupted() || r.subs[pc.Sub] == r.interrupted)
}

// recentlyInterrupted reports whether the fault that ended a subscription may still last. An idle partition sends no
// data that would show its recovery, so it also counts as recovered once twice the longest pause has passed.
func (r *reader) recentlyInterrupted() bool {
	return r.interrupted != nil && time.Since(r.interruptedAt) < 2*r.peer.BackoffHigh
}

// stopError returns the reason to stop reading, or nil. It marks the partitions that have reached their end position as
// done, and returns io.EOF once all are.
func (r *reader) stopError() error {
	if err := r.ctx.Err(); err != nil {
		return err
	}
	if r.peer.Life.Err() != nil {
		return wire.ErrClosed
	}
	if r.parts == nil {
		return nil
	}
	for _, p := range r.parts {
		if p.started && p.next >= p.stop {
			p.done = true
		}
		if !p.done {
			return nil
		}
	}
	return io.EOF
}

// follows reports whether the reader also reads partitions that are added to the topic.
func (r *reader) follows() bool { return !r.cfg.One && !r.cfg.Bounded }

// idle reports whether no unfinished partition is subscribed or suspended. A bounded read then moves to its next
// partition.
func (r *reader) idle() bool {
	isSubscribed := func(p *part) bool { return p.sub != 0 && !p.done }
	return len(r.suspended) == 0 && !slices.ContainsFunc(r.parts, isSubscribed)
}

// active returns the partitions to subscribe to: all unfinished ones, or only the first of them in a bounded read.
func (r *reader) active() (list []*part) {
	for _, p := range r.parts {
		if p.done {
			continue
		}
		list = append(list, p)
		if r.cfg.Bounded {
			break
		}
	}
	return list
}

// prepare connects and subscribes. After a retriable failure it backs off and returns nil.
func (r *reader) prepare() error {
	if r.conn == nil {
		if err := r.connect(); err != nil {
			return r.retryUnless(wire.IsPermanent(err), err)
		}
	}
	err := r.subscribe()
	return r.retryUnless(isFinal(err), err)
}

// isFinal reports whether an error of subscribing ends the read.
func isFinal(err error) bool {
	_, refused := errors.AsType[*protocol.Error](err)
	return refused && !wire.Retriable(err)
}

// retryUnless returns the error that ends the read if err is final. After any other error it backs off.
func (r *reader) retryUnless(final bool, err error) error {
	switch {
	case err == nil:
		return nil
	case r.peer.Life.Err() != nil:
		return wire.ErrClosed
	case r.ctx.Err() != nil:
		return r.ctx.Err()
	case final:
		return fmt.Errorf("client: read %s: %w", r.cfg.Topic, err)
	case wire.LeaderMoved(err): // the next attempt is as likely to succeed as the first, so the pause does not grow
		r.backoff.Reset()
	}
	r.dropAndWait(err)
	return nil
}

// dropAndWait drops the connection, which failed with err, and waits before the next attempt.
func (r *reader) dropAndWait(err error) {
	if r.conn != nil && errors.Is(err, context.DeadlineExceeded) { // a request has noticed the outage before the pings
		err = fmt.Errorf("%w: %w", err, r.conn.Silence())
	}
	r.disconnect()
	r.fallBehind(err) // the cause, also of a failure to connect
	d := r.backoff.Next()
	r.peer.Report(err, d)
	r.peer.Pause(r.ctx, d)
}

// connect opens the reader's connection. A read that also covers added partitions needs a ticker, which wakes it to
// poll for them while no data arrives.
func (r *reader) connect() error {
	r.inbox = wire.NewInbox(r.cfg.Credit + 2*protocol.MaxDeliver)
	r.subs = make(map[uint32]*part)
	r.growth = wire.NewGrowth(r.peer.Now())
	if r.follows() && r.growthTick == nil {
		r.growthTick = time.Tick(wire.PollInterval)
	}
	var err error
	r.conn, err = r.peer.Stream(r.ctx, r.inbox)
	if err == nil {
		r.connSet = r.conn.ConnSet(r.cfg.Topic, r.connSet)
	}
	return err
}

// disconnect ends the connection and drops its unread data. Each partition is later resubscribed at its next offset.
func (r *reader) disconnect() {
	if r.conn == nil {
		return
	}
	r.fallBehind(wire.ErrDisconnected, r.parts...)
	r.peer.EndStream(r.conn)
	r.conn, r.inbox, r.suspended = nil, nil, nil
	r.pieces, r.at, r.pos = nil, 0, 0
	for _, p := range r.parts {
		p.handle, p.sub, p.owed = 0, 0, 0
	}
}

// subscribe opens and subscribes to the active partitions. It may return before slow partitions have answered;
// fetchPieces then continues with those. With several partitions, credit is given only now; see startSubscribe.
func (r *reader) subscribe() error {
	ctx, cancel := context.WithTimeout(r.ctx, r.peer.RequestTimeout)
	defer cancel()
	if err := r.learnParts(ctx); err != nil {
		return err
	}
	if err := r.learnSettings(ctx); err != nil {
		return err
	}
	if !r.cfg.Follower { // connect to the leaders, unless any replica may serve the read
		r.connSet.Spread(ctx, unfinished(r.parts))
	}
	// Give each partition its connection, and release any handle that it still has from a bounded read.
	for _, p := range r.parts {
		p.conn = r.connSet.Conn(p.number)
		p.conn.Release(p.handle) // a bounded read is done with it
		p.handle = 0
	}
	active := r.active()
	calls := make([]*wire.Call, len(active))
	for i, p := range active {
		calls[i] = r.startOpen(p.conn, p.number)
	}
	if err := r.sameTopic(ctx); err != nil {
		return err
	}
	// Subscribe, and wait until reading may start. A partition that answers later gets its credit in its callback.
	var subscribed []*part
	reading := false
	for i, p := range active {
		r.subscribeAfter(p, calls[i], len(active), func() {
			if !reading {
				subscribed = append(subscribed, p)
			} else if p.shares { // a late or resumed partition, for which the loop below has already run
				r.giveCredit(p, uint32(p.window))
			}
		})
	}
	mayStart := func() bool { return len(subscribed) > 0 && !slices.ContainsFunc(active, (*part).startMoves) }
	if err := r.connSet.Await(ctx, mayStart); err != nil {
		return err
	}
	reading = true
	if len(active) > 1 {
		for _, p := range subscribed {
			r.giveCredit(p, uint32(p.window))
		}
	}
	r.connSet.Watch(unfinished(active))
	return nil
}

// startMoves reports whether the partition's start is still unresolved and depends on when it is subscribed, as the
// position "end" does. The reader yields no record until all such starts are fixed. Otherwise it could skip a message
// that was published after a record that it has yielded.
func (p *part) startMoves() bool {
	kind := p.from.Kind
	return !p.started && kind != protocol.PositionStart && kind != protocol.PositionOffset && kind != protocol.PositionTime
}

// subscribeAfter subscribes to a partition once its OPEN is answered, and then calls done. After a reconnect it first
// checks that the offsets already read still belong to the same log. sharers is the number of partitions that share the
// reader's credit.
func (r *reader) subscribeAfter(p *part, open *wire.Call, sharers int, done func()) {
	r.connSet.After(open, func() error {
		opened, err := open.Opened()
		if err != nil {
			return fmt.Errorf("partition %d: %w", p.number, err)
		}
		p.handle = opened.Handle
		accept := func(reply protocol.SubscribeReply) error {
			if r.readsInRound(p) { // the stop is that of the round, not of the read
				p.round.accepted, p.round.stop = true, reply.Stop
				reply.Stop = protocol.NoStop
			}
			if !p.started { // the first response fixes the start and stop offsets
				p.started, p.next, p.stop = true, reply.Start, reply.Stop
			}
			done()
			return nil
		}
		p.shares, p.backoff = sharers > 1, r.peer.NewBackoff()
		p.resubscribe = func() {
			p.round = round{}
			r.ifSameLog(p, opened.Epoch, func() {
				p.epoch = opened.Epoch
				r.afterSubscribe(p, r.startSubscribe(p, sharers), accept)
			})
		}
		p.required, p.heldBack = 0, false
		if loads := r.readsInRound(p) && p.phase != recovering; loads {
			subscribe := p.resubscribe
			p.resubscribe = func() { // also if the first request suspends the partition
				r.learnRequired(p, func() {
					p.resubscribe = subscribe
					subscribe()
				})
			}
		}
		p.resubscribe()
		return nil
	})
}

// unfinished returns the numbers of the partitions that are not read to their end.
func unfinished(parts []*part) (numbers []uint32) {
	for _, p := range parts {
		if !p.done {
			numbers = append(numbers, p.number)
		}
	}
	return numbers
}

// learnParts fills r.parts with the partitions to read. Unless the read names one, it opens a partition to learn their
// number. A read that follows the topic asks again on each new connection, and reads added partitions from their start,
// so that it misses none of their messages.
func (r *reader) learnParts(ctx context.Context) error {
	if r.cfg.One {
		if r.parts == nil {
			r.parts = []*part{{number: r.cfg.Partition, from: r.cfg.From, stop: protocol.NoStop}}
		}
		return nil
	}
	// Keep the known partitions if the read is bounded, or if some of them are still subscribed.
	if r.parts != nil && (r.cfg.Bounded || !r.idle()) {
		return nil
	}
	if !r.cfg.Follower && !r.cfg.Bounded {
		r.connSet.SpreadAll(ctx)
	}
	// probe is the partition to open. A bounded read uses partition 0, with which it begins anyway.
	probe := uint32(0)
	if !r.cfg.Bounded {
		probe = r.connSet.Nearest(ctx)
	}
	conn := r.connSet.Conn(probe)
	reply, err := r.startOpen(conn, probe).AwaitOpened(ctx)
	if err != nil {
		return err
	}
	conn.Release(reply.Handle)
	started := slices.ContainsFunc(r.parts, func(p *part) bool { return p.started })
	for n := uint32(len(r.parts)); n < reply.Partitions; n++ {
		p := &part{number: n, from: r.cfg.From, stop: protocol.NoStop}
		if started { // the topic grew while it was read
			p.from = protocol.Start
		}
		r.parts = append(r.parts, p)
	}
	return nil
}

func (r *reader) startOpen(c *wire.Conn, partition uint32) *wire.Call {
	m := protocol.Open{Partition: partition, Flags: protocol.OpenNoCreate}
	return c.Open(wire.NewCall(), r.cfg.Topic, m)
}

// startSubscribe subscribes to one of sharers partitions. If there are several, they get their credit once the reader
// reads the inbox. Otherwise data for the first could fill the inbox, and later responses would never be read.
func (r *reader) startSubscribe(p *part, sharers int) *wire.Call {
	r.lastSub++
	p.sub, p.owed = r.lastSub, 0
	r.subs[p.sub] = p
	p.window = max(uint64(r.cfg.Credit/sharers), MinCredit)
	m := protocol.Subscribe{Subscription: p.sub, From: p.from, HasTo: r.cfg.Bounded, To: r.cfg.To}
	if sharers == 1 {
		m.Credit = p.window
	}
	if r.readsInRound(p) {
		m.HasTo, m.To = true, p.roundEnd()
	}
	if p.phase == loading && p.lastEnd == 0 {
		p.exposedAt = wallClock()
	}
	if r.cfg.History {
		m.Flags |= protocol.SubscribeHistory
	}
	if r.cfg.Follower && p.conn.Hello.Features&protocol.FeatureFollower != 0 {
		m.Flags |= protocol.SubscribeFollower
	}
	if p.started { // a reconnect: continue with the offsets that the first subscription resolved
		m.From = protocol.At(p.next)
		if p.stop != protocol.NoStop {
			m.To = protocol.At(p.stop)
		}
	}
	return p.conn.Subscribe(protocol.OpSubscribe, p.sub, p.handle, m.AppendTo(nil))
}

// afterSubscribe arranges for then to get the decoded response to the SUBSCRIBE k, once that arrives. An error of
// either gets the partition's number, unless it only suspends the partition.
func (r *reader) afterSubscribe(p *part, k *wire.Call, then func(protocol.SubscribeReply) error) {
	r.connSet.After(k, func() error {
		var reply protocol.SubscribeReply
		err := k.Err
		if errors.Is(err, protocol.Throttled) && r.suspend(p, err) {
			return nil
		}
		if err == nil {
			err = reply.Decode(k.Payload)
		}
		if err == nil {
			err = then(reply)
		}
		if err != nil {
			return fmt.Errorf("partition %d: %w", p.number, err)
		}
		return nil
	})
}
