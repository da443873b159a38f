package client

import (
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// What happens to a pipeline beside sending and answers: connections that come and go, time
// that passes, contexts that end, Close.

// Lost is of wire.Line: it takes back what was in flight on c.
func (l *pipeline) Lost(c *wire.Conn, err error) {
	l.mu.Lock()
	if l.conn != c {
		l.mu.Unlock()
		return
	}
	l.conn, l.handle, l.opening, l.pulled, l.num.asking = nil, 0, false, false, false
	l.moving, l.unfenced, l.fencing = true, false, false
	l.last = err
	for l.flight.Len() > 0 {
		r := l.flight.Pop()
		for _, b := range r.batches {
			b.unknown = b.unknown || !l.num.anew // else it was refused, as what was sent before it
		}
		if l.p.cfg.noRetry {
			for _, b := range r.batches {
				l.resolve(b, wire.Part{}, l.undelivered(b, err))
			}
		} else {
			l.sendAgain(r)
		}
		r.reset()
		l.runs.Push(r)
	}
	l.requeue()
	l.leave()
}

// requeue puts failed batches in front of the queue, and gives numbers back. With mu, when nothing is
// in flight.
func (l *pipeline) requeue() {
	l.queue.Prepend(l.failed)
	for _, b := range l.failed {
		l.queued += b.bytes
	}
	clear(l.failed)
	l.failed = l.failed[:0]
	l.renumber()
	if l.held && l.resume <= l.p.now() {
		l.held = false
	}
}

// askHandle sends OPEN.
func (l *pipeline) askHandle(c *wire.Conn) {
	m := protocol.Open{Partition: l.partition}
	c.Open(&wire.Call{Then: func(k *wire.Call) { l.opened(c, k) }}, l.topic.name, m)
	if l.partition == 0 {
		l.topic.probeElsewhere(c)
	}
}

// opened is the answer to OPEN on c.
func (l *pipeline) opened(c *wire.Conn, k *wire.Call) {
	reply, err := k.Opened()
	l.mu.Lock()
	if l.conn != c {
		l.mu.Unlock()
		c.Release(reply.Handle)
		return
	}
	l.opening = false
	probed := l.probe
	if err == nil && l.named() && c.Hello.Features&protocol.FeatureProducer == 0 {
		err = &protocol.Error{Code: protocol.Unsupported, Detail: "the broker does not support idempotent producers, which ProducerName requires"}
		c.Release(reply.Handle)
	}
	final := err != nil && !wire.Retriable(err)
	if final {
		err = fmt.Errorf("client: open %s/%d: %w", l.topic.name, l.partition, err)
	}
	switch {
	case err == nil:
		l.topic.compress.Store(k.Compress())
		l.exposure.opened(c.Hello.Cluster != "", reply.Epoch)
		l.shunUntil.Store(0)
		l.handle, l.probe, l.level = reply.Handle, false, l.p.cfg.level
		switch l.level {
		case protocol.LevelNone:
			l.level = reply.Floor // what is answered anyway may as well be waited for
		case protocol.LevelTopic:
			l.level = protocol.LevelWritten // the broker raises it to the floor; a floor of none would get no answer
		}
		l.num.wanted = l.p.cfg.numbered && l.level != protocol.LevelNone && c.Hello.Features&protocol.FeatureProducer != 0
		if l.num.wanted && !l.num.begun && !l.named() && !c.Scripted() {
			l.num.begun, l.num.id, l.num.epoch = true, randomProducerID(), 0
		}
		l.backoff.Reset()
	case !final:
		l.last = err
		l.hold()
		l.resume = max(l.resume, l.p.now()+int64(k.Pause))
	default:
		l.probe = false
		l.failAll(err)
	}
	l.leave()
	switch {
	case err == nil:
		l.p.c.link.Refresh(l.topic.name, c) // its node has just found the leader
		l.topic.resolved(&reply)
	case !final:
		if errors.Is(err, protocol.NoQuorum) {
			l.shun()
		}
		l.p.c.link.Refresh(l.topic.name, nil)
		l.p.c.refused(l.topic.name, l.partition, err)
	case probed:
		l.topic.failed(err)
	}
}

// failAll refuses everything that is not in flight. With mu.
func (l *pipeline) failAll(err error) {
	l.claimed(err)
	l.complete()
	for _, b := range l.failed {
		l.num.gap = l.num.gap || b.numbered
		l.num.doubt = l.num.doubt || b.numbered && b.unknown
		l.resolve(b, wire.Part{}, l.final(b, err))
	}
	l.failed = l.failed[:0]
	for l.queue.Len() > 0 {
		b := l.queue.Pop()
		l.num.doubt = l.num.doubt || b.numbered && b.unknown
		l.resolve(b, wire.Part{}, l.final(b, err))
	}
	l.queued = 0
	if l.flight.Len() == 0 {
		l.renumber()
	}
}

// undelivered is the error of a batch whose sending ended for a reason. With mu.
func (l *pipeline) undelivered(b *batch, reason error) error {
	e := &DeliveryError{Topic: l.topic.name, Partition: l.partition, Sent: b.unknown, Reason: reason}
	if l.last != reason {
		e.Last = l.last
	}
	return e
}

// tick looks at the clock and returns when it wants to do so again; 0 = never.
func (l *pipeline) tick(now int64) (next int64) {
	l.mu.Lock()
	if l.held && l.flight.Len() == 0 {
		if l.resume <= now {
			l.held = false
		} else {
			next = l.resume
		}
	}
	due := now - int64(l.p.cfg.timeout) // born at or before: too old
	if l.backlog.renewed > due {
		due = 0
	}
	l.expireFlight(due)
	l.expireSent(due)
	l.expireQueue(due)
	if b := l.open; b != nil && b.born <= due && b.records > 0 {
		l.open = nil
		l.queued -= b.bytes
		l.resolve(b, wire.Part{}, l.undelivered(b, wire.ErrDeadline))
	}
	if born := l.oldest(); born != 0 {
		next = sooner(next, max(born, l.backlog.renewed)+int64(l.p.cfg.timeout))
	}
	if linger := int64(l.p.cfg.linger); linger > 0 && !l.ripe && !l.empty() {
		b := l.open
		if l.queue.Len() > 0 {
			b = l.queue.All()[0]
		}
		if l.ripe = b.born+linger <= now; !l.ripe {
			next = sooner(next, b.born+linger)
		}
	}
	for l.spareBytes > spareIdle && l.idle() {
		l.fetchSpare()
	}
	l.leave()
	return next
}

// expireFlight tells those whose run waits too long for its answer. The memory stays with the
// connection until the answer or its end. With mu.
func (l *pipeline) expireFlight(due int64) {
	for _, r := range l.flight.All() {
		for _, b := range r.batches {
			if b.born <= due {
				l.abandon(b, wire.ErrDeadline)
			}
		}
	}
}

// expireSent gives up what failed and waits for what is in flight. With mu.
func (l *pipeline) expireSent(due int64) {
	kept := l.failed[:0]
	for _, b := range l.failed {
		if b.born > due || l.outlive(b) {
			kept = append(kept, b)
			continue
		}
		l.num.gap = l.num.gap || b.numbered
		l.resolve(b, wire.Part{}, l.undelivered(b, wire.ErrDeadline))
	}
	clear(l.failed[len(kept):])
	l.failed = kept
}

// expireQueue gives up what waits too long. With mu.
func (l *pipeline) expireQueue(due int64) {
	outlived := 0
	for i := 0; i < l.queue.Len(); {
		b := l.queue.All()[i]
		if b.born > due {
			break
		}
		if l.outlive(b) {
			i++
			outlived++
			continue
		}
		if i == 0 {
			l.queue.Pop()
		} else {
			l.queue.Remove(i)
		}
		l.queued -= b.bytes
		l.num.gap = l.num.gap || b.numbered
		l.resolve(b, wire.Part{}, l.undelivered(b, wire.ErrDeadline))
	}
	if outlived > 0 && l.flight.Len() == 0 {
		l.renumber()
	}
}

// outlive tells those who wait for b, whose time is over, and whether b stays: it may be in the log,
// and so may others behind it, which are only taken in order. With mu.
func (l *pipeline) outlive(b *batch) bool {
	if !b.numbered || !b.unknown {
		return false
	}
	l.abandon(b, wire.ErrDeadline)
	return true
}

// abandon resolves a batch in flight as unknown. With mu.
func (l *pipeline) abandon(b *batch, reason error) {
	if b.gone {
		return
	}
	told := &batch{entries: slices.Clone(b.entries), whole: b.whole, asks: b.asks, single: b.single, records: b.records, bytes: b.bytes, epoch: b.epoch, unknown: true, aborted: b.aborted}
	clear(b.entries) // they may lie in b's slot
	b.gone, b.entries, b.whole, b.asks = true, nil, nil, false
	l.resolve(told, wire.Part{}, l.undelivered(told, reason))
}

// oldest returns when the oldest message was given; 0 = there is none. With mu.
func (l *pipeline) oldest() (born int64) {
	for _, r := range l.flight.All() {
		for _, b := range r.batches {
			if !b.gone {
				born = sooner(born, b.born)
			}
		}
	}
	for _, list := range [][]*batch{l.failed, l.queue.All()} {
		for _, b := range list {
			if !b.gone {
				born = sooner(born, b.born)
				break
			}
		}
	}
	if l.open != nil && l.open.records > 0 {
		born = sooner(born, l.open.born)
	}
	return born
}

// sooner is the smaller of two times, where 0 is none.
func sooner(a, b int64) int64 {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}

// reject resolves one message that never reached the queue with an error.
func (l *pipeline) reject(e entry, bytes int, epoch uint32, err error) {
	l.mu.Lock()
	b := &batch{aborted: l.aborted, entries: []entry{e}, asks: e.fn != nil, records: 1, bytes: bytes, epoch: epoch}
	l.resolve(b, wire.Part{}, err)
	l.leave()
}

// withdraw takes the message of w back if it was not sent yet.
func (l *pipeline) withdraw(w *waiter) bool {
	l.mu.Lock()
	defer l.leave()
	if b := l.open; b != nil && l.withdrawFrom(b, w) {
		if b.records == 0 {
			l.open = nil
		}
		return true
	}
	for n, b := range l.queue.All() {
		if b.unknown || b.numbered || !l.withdrawFrom(b, w) {
			continue
		}
		if b.records == 0 {
			l.queue.Remove(n)
		}
		return true
	}
	return false
}

// withdrawFrom takes the message of w out of b, when it is there. An emptied b is recycled; the
// caller unlinks it. With mu.
func (l *pipeline) withdrawFrom(b *batch, w *waiter) bool {
	for i := range b.entries {
		if b.entries[i].w != w {
			continue
		}
		if l.held {
			w.heldBy, w.partition = l.last, l.partition
		}
		bytes, n := b.bytes, 1
		if b.records == 1 || b.single {
			n = b.records
			b.entries, b.records = b.entries[:0], 0
			l.freed.add(0, 0, b.epoch)
			l.recycle(b)
			b.records = 0
		} else {
			_, bytes = b.remove(i, i+1)
		}
		l.queued -= bytes
		l.freed.records += n
		l.freed.bytes += bytes
		return true
	}
	return false
}

// flush sends what lingers or waits for an answer; the producer's urgent flag is set.
func (l *pipeline) flush() {
	l.mu.Lock()
	if l.flushed = !l.empty(); !l.flushed || l.pulled {
		l.mu.Unlock()
		return
	}
	l.leaveWith(false) // other pipelines may follow
}

// shut refuses new messages.
func (l *pipeline) shut() {
	l.mu.Lock()
	l.closed = true
	l.claimed(ErrClosed)
	l.mu.Unlock()
}

// abort resolves everything with a reason, and lets the connection go.
func (l *pipeline) abort(reason error) {
	l.mu.Lock()
	l.closed, l.aborted = true, true
	l.claimed(reason)
	for _, b := range l.failed {
		b.aborted = true
		l.resolve(b, wire.Part{}, l.undelivered(b, reason))
	}
	l.failed = l.failed[:0]
	for _, r := range l.flight.All() {
		for _, b := range r.batches {
			b.aborted = true
			l.abandon(b, reason)
		}
	}
	l.complete()
	for l.queue.Len() > 0 {
		b := l.queue.Pop()
		b.aborted = true
		l.resolve(b, wire.Part{}, l.undelivered(b, reason))
	}
	l.queued = 0
	l.leave()
}
