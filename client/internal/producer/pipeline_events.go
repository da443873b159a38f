package producer

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// This file handles a pipeline's events other than sends and ACKs: OPEN, lost connections, timeouts, cancellation and
// Close.
//
// A pipeline sends one producer's messages to one partition. It collects messages in batches, and sends consecutive
// batches together as a run, which the broker stores or refuses as a whole.

// Lost implements wire.Source: the connection c has ended. The runs that were in flight may or may not be stored, so
// they are marked accordingly and queued again, or failed with NoRetry. The pipeline then looks for another connection.
// It ignores a connection that it has already left.
func (l *pipeline) Lost(c *wire.Conn, err error) {
	l.p.mu.Lock()
	if l.conn != c {
		l.p.mu.Unlock()
		return
	}
	l.setConn(nil)
	l.connState = connState{}
	l.moving = true      // makes advance look for a connection
	l.lastErr = err      // explains the timeouts that may follow
	l.sizer = runSizer{} // what was measured does not apply to the next connection
	for l.inFlight.Len() > 0 {
		r := l.inFlight.Pop()
		l.unansweredAttempt = true // the run may still arrive, so the partition must not forget the producer at Close
		l.shrinkAfterLoss(r, c)
		for _, b := range r.batches {
			// The batch may have been stored, unless a new epoch is needed already. In that case the broker has refused
			// it like the runs before it.
			if !l.num.needsEpoch {
				b.maybeStored = true
			}
		}
		if l.p.cfg.NoRetry {
			for _, b := range r.batches {
				l.resolve(b, wire.Part{}, l.undelivered(b, err))
			}
		} else {
			l.retryRun(r)
		}
		l.p.recycleRun(r)
	}
	l.requeue()
	l.unlockAndAct()
}

// requeue prepares a retry. It moves the failed batches to the front of the queue, so that they keep their order,
// repairs the sequence numbers, and ends a backoff that has expired. The caller holds mu; nothing may be in flight.
func (l *pipeline) requeue() {
	l.queue.Prepend(l.failed)
	for _, b := range l.failed {
		l.queued += b.bytes
		l.markUnflushed()
	}
	clear(l.failed)
	l.failed = l.failed[:0]
	l.renumber()
	if l.paused && l.resumeAt <= l.p.now() {
		l.paused = false
	}
}

// sendOpen asks the broker on c to open the partition; onOpen gets the response. Partition 0 is also the one that is
// opened to learn the number of partitions. It may have no leader, so probeElsewhere is ready to try another.
func (l *pipeline) sendOpen(c *wire.Conn) {
	m := protocol.Open{Partition: l.partition, Flags: l.p.cfg.OpenFlags}
	c.Open(&wire.Call{Then: func(k *wire.Call) { l.onOpen(c, k) }}, l.topic.name, m)
	if l.partition == 0 {
		l.topic.probeElsewhere(c)
	}
}

// onOpen handles the response to OPEN on c. On success the pipeline gets its handle and durability level, and the topic
// its number of partitions. A retriable error leads to another OPEN after a backoff, and any other error fails the
// queued messages. The second switch has the steps that must run without mu.
func (l *pipeline) onOpen(c *wire.Conn, k *wire.Call) {
	reply, err := k.Opened()
	l.p.mu.Lock()
	if l.conn != c { // the pipeline has left c meanwhile
		l.p.mu.Unlock()
		c.Release(reply.Handle)
		return
	}
	l.opening = false
	probed := l.probe // this OPEN was to learn the number of partitions, for which messages may be waiting
	final := err != nil && !wire.Retriable(err)
	if final {
		err = fmt.Errorf("client: open %s/%d: %w", l.topic.name, l.partition, namingWrite(err))
	}
	switch {
	case err == nil:
		l.topic.setRules(k.Rules(), reply.MaxMessage)
		l.failOversized()
		l.loss.opened(c.Hello.Cluster != "", reply.Epoch)
		l.leaderlessUntil.Store(0) // the partition has a leader again
		l.handle, l.probe, l.level = reply.Handle, false, l.p.cfg.Level
		switch l.level {
		case protocol.LevelNone:
			l.level = reply.Floor // above level none the broker sends ACKs anyway, so wait for them
		case protocol.LevelTopic:
			l.level = protocol.LevelWritten // the broker raises it to the topic's minimum durability; level none would get no ACK
		}
		l.num.enabled = l.p.cfg.Numbered() && l.level != protocol.LevelNone && c.Hello.Features&protocol.FeatureProducer != 0
		// An unnamed producer has nobody to fence, so it chooses its own ID and saves PRODUCER_INIT.
		if l.num.enabled && !l.num.initialized && !l.named() {
			l.num.initialized, l.num.id, l.num.epoch = true, RandomID(), 0
		}
		l.backoff.Reset()
	case !final:
		l.lastErr = err
		l.pause()
		l.resumeAt = max(l.resumeAt, l.p.now()+int64(k.Pause))
	default:
		l.probe = false
		l.failAll(err)
	}
	l.unlockAndAct()
	switch {
	case err == nil:
		l.p.set.Link.Refresh(l.topic.name, c) // c's node has just found the leader
		l.topic.setMetadata(&reply)
	case !final:
		if errors.Is(err, protocol.NoQuorum) {
			l.markLeaderless()
		}
		l.p.set.Link.Refresh(l.topic.name, nil)
		l.p.set.reportRefusal(l.topic.name, l.partition, err)
	case probed:
		l.topic.failWaiting(err)
	}
}

// failAll fails the waiting Claim calls and all batches that are not in flight, after a permanent error. Some of those
// batches were sent before, so it records the gap that they leave in the sequence numbers, and repairs it once nothing
// is in flight. The caller holds mu.
func (l *pipeline) failAll(err error) {
	l.answerClaims(err)
	l.closeBatch()
	for _, b := range l.failed {
		l.num.gap = l.num.gap || b.numbered
		l.num.lastUnknown = l.num.lastUnknown || b.numbered && b.maybeStored
		l.resolve(b, wire.Part{}, l.refusalError(b, err))
	}
	l.failed = l.failed[:0]
	for l.queue.Len() > 0 {
		b := l.queue.Pop()
		l.num.lastUnknown = l.num.lastUnknown || b.numbered && b.maybeStored
		l.resolve(b, wire.Part{}, l.refusalError(b, err))
	}
	l.queued = 0
	if l.inFlight.Len() == 0 {
		l.renumber()
	}
}

// undelivered returns the DeliveryError for a batch that is given up for reason. The caller holds mu.
func (l *pipeline) undelivered(b *batch, reason error) error {
	e := Failure{Topic: l.topic.name, Partition: l.partition, Sent: b.maybeStored, Reason: reason}
	if l.lastErr != reason {
		e.Last = l.lastErr
	}
	return l.p.set.Errors.Delivery(e)
}

// tick runs on the producer's timer. It ends an expired backoff, fails the batches that have seen no progress for
// DeliveryTimeout, and sends a batch whose Linger is over. A pipeline that has been idle also returns to small buffers
// and runs. It returns the next deadline, or 0 if there is none.
func (l *pipeline) tick(now int64) (next int64) {
	l.p.mu.Lock()
	if l.paused && l.inFlight.Len() == 0 {
		if l.resumeAt <= now {
			l.paused = false
		} else {
			next = l.resumeAt
		}
	}
	cutoff := now - int64(l.p.cfg.Timeout) // batches created at or before this time have expired
	restarted := l.timeoutStart()
	if restarted > cutoff { // progress has restarted the timeout, so nothing expires
		cutoff = 0
	}
	l.expireInFlight(cutoff)
	l.expireFailed(cutoff)
	l.expireQueue(cutoff)
	if b := l.open; b != nil && b.created <= cutoff && b.records > 0 {
		l.open = nil
		l.queued -= b.bytes
		l.resolve(b, wire.Part{}, l.undelivered(b, ErrDeadline))
	}
	// Find the next timeout, and check whether Linger is over.
	if created := l.oldest(); created != 0 {
		next = sooner(next, max(created, restarted)+int64(l.p.cfg.Timeout))
		next = sooner(next, now+max(int64(l.p.cfg.Timeout/checksPerTimeout), 1))
	}
	if linger := int64(l.p.cfg.Linger); linger > 0 && !l.lingerExpired && !l.empty() {
		b := l.nextBatch()
		if l.lingerExpired = b.created+linger <= now; !l.lingerExpired {
			next = sooner(next, b.created+linger)
		}
	}
	l.bulk = l.bulk && now-l.lastUsed < idleAfter
	// Forget the measurements of an idle pipeline, because the network may have changed by the next message.
	if l.idle() && now-l.lastUsed >= idleAfter {
		l.sizer = runSizer{}
	}
	l.unlockAndAct()
	return next
}

// expireInFlight reports a timeout, with an unknown outcome, for the batches in flight that were created at or before
// due. The connection keeps their memory until the ACK arrives or it ends. The caller holds mu.
func (l *pipeline) expireInFlight(due int64) {
	for _, r := range l.inFlight.All() {
		for _, b := range r.batches {
			if b.created <= due {
				l.abandon(b, ErrDeadline)
			}
		}
	}
}

// expireFailed times out the batches that wait for a retry and were created at or before due. One that the broker may
// have stored stays in the list for the sake of its sequence numbers, although its sender gets the error. The caller
// holds mu.
func (l *pipeline) expireFailed(due int64) {
	kept := l.failed[:0]
	for _, b := range l.failed {
		if b.created > due || l.abandonIfMaybeStored(b) {
			kept = append(kept, b)
			continue
		}
		l.num.gap = l.num.gap || b.numbered
		l.resolve(b, wire.Part{}, l.undelivered(b, ErrDeadline))
	}
	clear(l.failed[len(kept):])
	l.failed = kept
}

// expireQueue times out the queued batches that were created at or before due. One that the broker may have stored
// stays queued for the sake of its sequence numbers, although its sender gets the error. renumber then decides whether
// it still has to be sent. The caller holds mu.
func (l *pipeline) expireQueue(due int64) {
	abandoned := 0
	for i := 0; i < l.queue.Len(); {
		b := l.queue.All()[i]
		if b.created > due {
			break
		}
		if l.abandonIfMaybeStored(b) {
			i++
			abandoned++
			continue
		}
		if i == 0 {
			l.queue.Pop()
		} else {
			l.queue.Remove(i)
		}
		l.queued -= b.bytes
		l.num.gap = l.num.gap || b.numbered
		l.resolve(b, wire.Part{}, l.undelivered(b, ErrDeadline))
	}
	if abandoned > 0 && l.inFlight.Len() == 0 {
		l.renumber()
	}
}

// abandonIfMaybeStored abandons an expired batch that is numbered and may be stored, and reports whether it did. Such
// a batch must stay in the pipeline: later batches may be stored too, and the broker accepts their numbers only in
// sequence. The caller holds mu.
func (l *pipeline) abandonIfMaybeStored(b *batch) bool {
	if !b.numbered || !b.maybeStored {
		return false
	}
	l.abandon(b, ErrDeadline)
	return true
}

// abandon is for a batch that must be given up although the broker may still store it, such as one that times out in
// flight. It reports an unknown outcome to the recipients of b and releases the buffer space. The frame stays in the
// pipeline, because the connection may be writing it or the sequence may need it. The caller holds mu.
func (l *pipeline) abandon(b *batch, reason error) {
	if b.abandoned {
		return
	}
	report := &batch{entries: slices.Clone(b.entries), batchFn: b.batchFn, hasCallback: b.hasCallback, oneWaiter: b.oneWaiter, records: b.records, bytes: b.bytes, flushEpoch: b.flushEpoch, maybeStored: true, aborted: b.aborted}
	report.onlyObserved = b.onlyObserved
	clear(b.entries) // they may be stored in entrySlot
	b.abandoned, b.entries, b.batchFn, b.hasCallback = true, nil, nil, false
	l.resolve(report, wire.Part{}, l.undelivered(report, reason))
}

// oldest returns the creation time of the oldest batch that still waits for its outcome, or 0 if there is none. tick
// sets the timer for the next DeliveryTimeout from it. Abandoned batches have already timed out. The caller holds mu.
func (l *pipeline) oldest() (created int64) {
	for _, r := range l.inFlight.All() {
		for _, b := range r.batches {
			if !b.abandoned {
				created = sooner(created, b.created)
			}
		}
	}
	// These lists are in order of age, so the first batch that is not abandoned is the oldest.
	for _, list := range [][]*batch{l.failed, l.queue.All()} {
		for _, b := range list {
			if !b.abandoned {
				created = sooner(created, b.created)
				break
			}
		}
	}
	if l.open != nil && l.open.records > 0 {
		created = sooner(created, l.open.created)
	}
	return created
}

// sooner returns the earlier of two times, where 0 means never.
func sooner(a, b int64) int64 {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}

// reject fails a message or batch that waited for the topic's number of partitions, and never reached a queue. It wraps
// the message in a batch without a frame, so that the callback and the buffer space are handled as usual.
func (l *pipeline) reject(w *waitingMessage, err error) {
	l.p.mu.Lock()
	b := &batch{aborted: l.aborted, records: w.records(), bytes: w.bytes, flushEpoch: w.flushEpoch}
	b.setRecipient(w.e)
	l.resolve(b, wire.Part{}, err)
	l.unlockAndAct()
}

// withdraw takes back the message of a Send whose context has ended, and reports whether it found the message. It skips
// batches that are numbered or may be stored, because those have been sent before.
func (l *pipeline) withdraw(w *waiter) bool {
	l.p.mu.Lock()
	defer l.unlockAndAct()
	if b := l.open; b != nil && l.withdrawFrom(b, w) {
		if b.records == 0 {
			l.open = nil
		}
		return true
	}
	for n, b := range l.queue.All() {
		if b.maybeStored || b.numbered || !l.withdrawFrom(b, w) {
			continue
		}
		if b.records == 0 {
			l.queue.Remove(n)
		}
		return true
	}
	return false
}

// withdrawFrom removes the message of a cancelled Send from the unsent batch b, returns its buffer space, and reports
// whether the message was there. During a backoff it gives w the refusal that delayed the message, for Send's error. If
// b becomes empty it is recycled, and the caller must unlink it. The caller holds mu.
func (l *pipeline) withdrawFrom(b *batch, w *waiter) bool {
	for i := range b.entries {
		if b.entries[i].w != w {
			continue
		}
		if l.paused {
			w.pausedBy, w.partition = l.lastErr, l.partition
		}
		bytes, n := b.bytes, 1
		if b.records == 1 || b.oneWaiter {
			n = b.records
			b.entries, b.records = b.entries[:0], 0
			l.p.free(0, 0, b.flushEpoch)
			l.recycle(b)
			b.records = 0
		} else {
			_, bytes = b.remove(i, i+1)
		}
		l.queued -= bytes
		l.p.due.records += n
		l.p.due.bytes += bytes
		return true
	}
	return false
}

// markUnflushed makes the next Flush visit the pipeline. The caller holds mu.
func (l *pipeline) markUnflushed() {
	if !l.unflushed {
		l.unflushed = true
		l.p.unflushed = append(l.p.unflushed, l)
	}
}

// stopAccepting makes the pipeline refuse new messages.
func (l *pipeline) stopAccepting() {
	l.p.mu.Lock()
	l.closed = true
	l.answerClaims(wire.ErrClosed)
	l.p.mu.Unlock()
}

// abort closes the pipeline and fails all of its batches with reason, including those in flight. Each batch is marked
// as aborted, so that Close reports its messages even if they have callbacks.
func (l *pipeline) abort(reason error) {
	l.p.mu.Lock()
	l.closed, l.aborted = true, true
	l.answerClaims(reason)
	for _, b := range l.failed {
		b.aborted = true
		l.resolve(b, wire.Part{}, l.undelivered(b, reason))
	}
	l.failed = l.failed[:0]
	for _, r := range l.inFlight.All() {
		for _, b := range r.batches {
			b.aborted = true
			l.abandon(b, reason)
		}
	}
	l.closeBatch()
	for l.queue.Len() > 0 {
		b := l.queue.Pop()
		b.aborted = true
		l.resolve(b, wire.Part{}, l.undelivered(b, reason))
	}
	l.queued = 0
	l.unlockAndAct()
}

// namingWrite makes the refusal of a producer's OPEN name the right write. The broker names every right that allows an
// OPEN, because it does not know what the handle is for.
func namingWrite(err error) error {
	refusal, ok := errors.AsType[*protocol.Error](err)
	if !ok || refusal.Code != protocol.Denied {
		return err
	}
	exact := *refusal
	exact.Detail = strings.Replace(exact.Detail, "one of the rights read, write and describe", "the right write", 1)
	exact.Hint = strings.Replace(exact.Hint, " RIGHT ", " write ", 1)
	return &exact
}
