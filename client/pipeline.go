package client

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	eagerBytes  = 64 << 10 // bytes that are worth a run although others are in flight
	maxFrames   = 512      // frames of a run
	spareBusy   = 16 << 20 // bytes of batches kept for reuse while there is much to do
	idleAfter   = 1e9      // ns; then memory is given back down to spareIdle
	spareIdle   = 1 << 20  // likewise when nothing is left to do
	spareShared = 64 << 10 // bytes of a batch that other pipelines may get, whose messages may be tiny
	batchCost   = 512      // bytes that a batch takes beside its frame
)

// pipeline carries the messages of one producer to one partition, in order.
//
//	open ─full→ queue ─take→ flight ─ACK→ done
//	              ↑            │ refused
//	              └── failed ←─┘ resent, oldest first, when flight is empty
//
// The write goroutine of the connection pulls: what is given while a write is under way, or
// while runs are in flight and little is there, gathers in open.
//
// It is a wire.Line. Its events come from many goroutines: Send and Async, the connection's read
// (Acked, Refused, opened) and write (Take, Written), the link's (Rerouted, Lost), the producer's
// clock (tick). All state is behind mu, which is never held while waiting.
type pipeline struct {
	// immutable
	p         *Producer
	topic     *topic
	partition uint32

	shunUntil atomic.Int64 // by the producer's clock: the partition has no leader; 0 = it has one

	mu sync.Mutex

	// guarded by mu: messages, oldest first: failed, flight, queue, open
	failed  []*batch
	flight  wire.Fifo[*run]
	queue   wire.Fifo[*batch]
	open    *batch
	queued  int // bytes of queue and open
	done    []*batch
	told    []*batch       // the other buffer of done
	freed   debt           // to be returned once mu is released
	telling bool           // the producer's teller knows that done is not empty
	claims  []chan<- claim // who waits for the name to be claimed here

	// guarded by mu: the way to the broker
	conn     *wire.Conn // nil = not connected
	handle   uint32
	level    protocol.Level // asked for
	runBytes int            // bytes of a run that the broker takes
	opening  bool
	moving   bool  // there is a better connection: nothing more is sent on this one
	unfenced bool  // runs of level none were written to conn
	fencing  bool  // a request that follows them is unanswered
	probe    bool  // the topic wants to know its partitions: OPEN although nothing is queued
	pulled   bool  // in the connection's ready list
	used     int64 // when the last batch was begun, by the producer's clock
	num      numbering
	exposure exposure

	// guarded by mu: pace
	backoff wire.Backoff
	backlog backlogWait
	held    bool  // nothing is sent before resume, and while failed waits for flight
	resume  int64 // ns of the producer's clock
	ripe    bool  // lingered long enough
	flushed bool  // a Flush waits for what is queued: it goes although runs are in flight
	last    error // what went wrong last
	closed  bool  // takes nothing new, delivers what it has
	aborted bool  // everything was resolved
	fenced  error // why it takes nothing new and sends nothing; nil = it does

	runRecords int // guarded by mu: the most that a run may have after a SCHEMA_VIOLATION; 0 = no limit

	// guarded by mu: memory
	headers    protocol.Headers
	spare      wire.Stack[*batch]
	spareBytes int
	usual      int // bytes of the last batch that was filled: the next will be alike
	runs       wire.Stack[*run]
}

// add appends a message that was checked and paid for.
func (l *pipeline) add(m *Message, a attributes, e entry, bytes int) error {
	l.mu.Lock()
	if err := l.refusal(); err != nil {
		l.mu.Unlock()
		return err
	}
	return l.append(m, a, e, bytes, l.p.epoch.Load()&1)
}

// refusal is why nothing new is taken; nil = it is. With mu.
func (l *pipeline) refusal() error {
	if l.closed {
		return ErrClosed
	}
	return l.fenced
}

// addWaiting appends a message that waited for its topic: it was taken before, also when the
// pipeline was closed since.
func (l *pipeline) addWaiting(w *waitingMessage) error {
	l.mu.Lock()
	if l.aborted || l.fenced != nil {
		err := l.fenced
		if l.aborted {
			err = ErrClosed
		}
		l.mu.Unlock()
		return err
	}
	if l.open != nil && l.open.epoch != w.epoch {
		l.complete()
	}
	return l.append(&w.m, w.a, w.e, w.bytes, w.epoch)
}

// append adds a message to the open batch, and releases mu. epoch is that of a new batch.
func (l *pipeline) append(m *Message, a attributes, e entry, bytes int, epoch uint32) error {
	var err error
	l.headers = l.headers[:0]
	if a.ids {
		l.headers, err = appendHeadersWithID(l.headers, m)
	} else if len(m.Headers) > 0 {
		l.headers, err = appendHeaders(l.headers, m.Headers)
	}
	b := l.open
	if b != nil && (b.frame.Size()+bytes > l.p.cfg.batchBytes || b.attr != a || a.deliverAt != 0 && !l.p.cfg.shareTickets) {
		l.complete()
		b = nil
	}
	begun := b == nil
	if begun {
		b = l.begin(epoch)
		b.attr, b.frame.Prelude = a, a.prelude()
		if to := l.p.cfg.redriveTo; to != 0 {
			b.frame.Prelude.RedriveTo(to)
		}
		if l.p.cfg.numbered {
			b.frame.Prelude.Flags |= protocol.FlagProducer
		}
		b.frame.Grow(max(l.usual, bytes)) // once, where doubling would copy
		l.open = b
	}
	if err == nil {
		err = b.put(m, l.headers, e, bytes)
	}
	if err != nil { // check lets none through
		l.mu.Unlock()
		return err
	}
	l.queued += bytes
	if b.records >= l.p.cfg.batchRecords || b.frame.Size() >= l.p.cfg.batchBytes {
		l.complete()
	} else if !begun && (l.pulled || l.flight.Len() > 0 && l.queued < l.p.eager) {
		l.mu.Unlock() // the writer or an answer will come for the batch
		return nil
	}
	// More messages and a Flush are likely to follow: writing this one now would cost them a second round trip.
	l.leaveWith(e.w != nil || !l.p.bursts.Load())
	return nil
}

// addBatch takes over a frame that seal sealed, or could not; the caller gets the memory of another
// in exchange. e is told about all of its records at once.
func (l *pipeline) addBatch(from *Batch, sealed protocol.Frame, e entry, bytes int) error {
	l.mu.Lock()
	if err := l.refusal(); err != nil {
		l.mu.Unlock()
		return err
	}
	l.complete()
	b := l.begin(l.p.epoch.Load() & 1)
	b.frame, from.frame = from.frame, b.frame
	b.sealed, b.whole, b.asks, b.records, b.bytes = sealed, e.fn, e.fn != nil, b.frame.Len(), bytes
	if e.w != nil {
		b.entries, b.single = b.entry.Append(b.entries, e), true
	}
	b.given = true
	b.foreseen = sealed != nil && l.p.cfg.numbered
	l.enqueue(b)
	l.queued += bytes
	from.frame.Reset()
	l.leave()
	return nil
}

// begin returns an empty batch that counts for an epoch. With mu.
func (l *pipeline) begin(epoch uint32) *batch {
	b := l.emptyBatch()
	b.born = l.p.now()
	b.epoch, l.used = epoch, b.born
	l.p.enter(epoch)
	l.p.alarm.At(b.born + int64(l.p.cfg.timeout))
	if l.p.cfg.linger > 0 {
		l.p.alarm.At(b.born + int64(l.p.cfg.linger))
	}
	return b
}

// complete moves the open batch to the queue. With mu.
func (l *pipeline) complete() {
	if l.open == nil {
		return
	}
	l.topic.turn(l.partition)
	l.usual = l.open.frame.Size()
	if l.open.records == 0 {
		l.freed.add(0, 0, l.open.epoch)
		l.recycle(l.open)
	} else {
		l.enqueue(l.open)
	}
	l.open = nil
}

// empty reports that nothing waits to be sent. With mu.
func (l *pipeline) empty() bool {
	return l.queue.Len() == 0 && (l.open == nil || l.open.records == 0)
}

// idle reports that there is nothing to do. With mu.
func (l *pipeline) idle() bool {
	return l.open == nil && l.queue.Len() == 0 && l.flight.Len() == 0 && len(l.failed) == 0
}

// sendable reports whether a run should be made now. With mu.
func (l *pipeline) sendable() bool {
	flying := l.flight.Len()
	switch {
	case l.handle == 0 || l.held || l.moving || l.empty() || flying >= l.window() || l.num.wanted && !l.num.begun || l.waitsForIDs():
		return false
	case l.runRecords > 0 && flying > 0:
		return false
	case l.queued >= l.p.eager || l.flushed:
		return true
	case flying > 0:
		return false
	}
	return l.p.cfg.linger == 0 || l.ripe || l.p.urgent.Load()
}

// deed is what a change of state calls for.
type deed uint8

const (
	deedNone  deed = iota
	deedOpen       // OPEN
	deedBegin      // PRODUCER_INIT
	deedSend       // a word to the write goroutine
	deedFence      // a request that follows the runs of level none
)

// wake returns what there is to do, and on which connection. With mu; the caller acts after it
// released mu.
func (l *pipeline) wake() (*wire.Conn, deed) {
	if l.moving && l.move() {
		return l.conn, deedFence
	}
	switch {
	case l.conn == nil || l.moving:
		return nil, deedNone
	case l.handle != 0 && l.num.wanted && !l.num.begun:
		if l.num.asking || l.held || l.empty() && len(l.claims) == 0 || l.flight.Len() > 0 {
			return nil, deedNone
		}
		l.num.asking = true
		return l.conn, deedBegin
	case l.handle != 0:
		if l.pulled || !l.sendable() {
			return nil, deedNone
		}
		l.pulled = true
		return l.conn, deedSend
	case l.opening || l.held || l.empty() && !l.probe && len(l.claims) == 0:
		return nil, deedNone
	case l.flight.Len() > 0: // answers are in order per handle only
		return nil, deedNone
	}
	l.opening = true
	return l.conn, deedOpen
}

// leave releases mu and does what the change of state calls for.
func (l *pipeline) leave() { l.leaveWith(true) }

// leaveWith is leave. Only with inline may the caller itself write to the socket.
func (l *pipeline) leaveWith(inline bool) {
	if l.held && l.flight.Len() == 0 {
		l.p.alarm.At(l.resume)
	}
	l.shareSpare()
	if l.spareBytes > spareIdle && l.idle() {
		l.p.alarm.At(l.p.now() + idleAfter)
	}
	c, next := l.wake()
	handle, known := l.handle, l.num.epoch
	now := inline && l.level != protocol.LevelNone // its answer tells whether the peer is stuck; else only the write goroutine waits for the socket
	tell := len(l.done) > 0 && !l.telling
	l.telling = l.telling || tell
	freed := l.freed
	l.freed = debt{}
	l.mu.Unlock()
	l.p.free(&freed)
	switch next {
	case deedOpen:
		l.askHandle(c)
	case deedBegin:
		l.askNumber(c, handle, known)
	case deedFence:
		l.askFence(c)
	case deedSend:
		c.Enqueue(l, now)
	}
	if tell {
		l.p.teller.tell(l)
	}
}

// Take is of wire.Line. While there is more, l stays in the ready list.
func (l *pipeline) Take(c *wire.Conn, draining bool) (*wire.Run, bool) {
	l.mu.Lock()
	if l.conn != c {
		l.mu.Unlock()
		return nil, false
	}
	l.pulled = false
	if draining || !l.sendable() {
		l.mu.Unlock()
		return nil, false
	}
	r := l.runs.Pop()
	if r == nil {
		r = new(run)
	}
	r.Line, r.Handle, r.Level = l, l.handle, l.level
	if l.p.cfg.redriveTo != 0 {
		r.Flags = protocol.RunRedrive
	}
	l.num.run++
	for l.fits(r) && l.limitRun(r) {
		if l.queue.Len() == 0 {
			l.complete()
		}
		b := l.queue.Pop()
		l.queued -= b.bytes
		l.number(b)
		r.batches = r.batch.Append(r.batches, b)
		r.Size += b.size()
		r.Records += b.records
	}
	r.Scheduled = r.scheduled()
	if r.IDs = r.batches[0].attr.ids; r.IDs && c.Hello.Features&protocol.FeatureIDs == 0 {
		r.Level = protocol.LevelWritten // the broker refuses the run, and level none would hide that
	}
	l.unfenced = l.unfenced || r.Level == protocol.LevelNone
	l.flight.Push(r)
	if l.empty() {
		l.ripe, l.flushed = false, false
	}
	more := l.sendable()
	l.pulled = more
	l.mu.Unlock()
	r.Size = 0 // up to here the most that it can be
	compress := l.topic.compress.Load() && c.Hello.Features&protocol.FeatureCompress != 0
	for _, b := range r.batches {
		b.seal() // outside mu: hashing takes as long as a hundred messages
		if compress {
			r.Add(r.compress(b.sealed))
		} else {
			r.Add(b.sealed)
		}
	}
	return &r.Run, more
}

// fits reports whether the next batch belongs into r. With mu.
func (l *pipeline) fits(r *run) bool {
	b := l.open
	if l.queue.Len() > 0 {
		b = l.queue.All()[0]
	}
	if b == nil || b.records == 0 {
		return false
	}
	if len(r.batches) == 0 {
		return true
	}
	limit := l.p.cfg.batchBytes
	if b.attr.ids { // it is the only run in flight, so it takes the whole window
		limit *= l.window()
	}
	return len(r.batches) < maxFrames && r.Size+b.size() <= min(limit, l.runBytes) && b.attr.ids == r.batches[0].attr.ids &&
		!b.alone && !r.batches[0].alone && (b.attr.deliverAt != 0) == r.scheduled() && l.together(r.batches[0], b)
}

// Written is of wire.Line.
func (l *pipeline) Written(written *wire.Run) {
	written.Parts = append(written.Parts[:0], wire.Part{Base: NoOffset, Frames: len(written.Frames), Records: written.Records})
	l.Acked(written)
}

// Acked is of wire.Line.
func (l *pipeline) Acked(answered *wire.Run) {
	l.mu.Lock()
	r := l.answered(answered)
	l.backoff.Reset()
	l.noteBacklog(nil)
	l.checkAcked(r)
	l.widenRuns()
	if r.IDs {
		l.resolveIDs(r)
		l.settle(r)
		return
	}
	if b := r.batches[len(r.batches)-1]; b.numbered {
		l.num.settled, l.num.doubt = b.first+uint32(b.records), false
	}
	batches := r.batches
	for _, part := range r.Parts {
		for _, b := range batches[:part.Frames] {
			records := uint64(b.records) // resolve may give b back
			l.resolve(b, part, nil)
			switch {
			case part.Ticket:
				part.Base++
			case part.Base != NoOffset:
				part.Base += records
			}
		}
		batches = batches[part.Frames:]
	}
	l.settle(r)
}

// answered takes the oldest run out of flight. With mu.
func (l *pipeline) answered(answered *wire.Run) *run {
	if l.flight.Len() == 0 {
		panic("client: received a response while nothing is in flight")
	}
	r := l.flight.Pop()
	if &r.Run != answered {
		panic("client: received a response for a run that is not the oldest in flight")
	}
	return r
}

// settle ends an event that took r out of flight, and releases mu.
func (l *pipeline) settle(r *run) {
	r.reset()
	l.runs.Push(r)
	if l.flight.Len() == 0 && (len(l.failed) > 0 || l.num.gap || l.num.anew || l.held) {
		l.requeue()
	}
	l.leave()
}

// resolve tells everybody who waits for b, which is at the start of a part or has failed, or has
// the teller do it where callbacks are to be called. With mu.
func (l *pipeline) resolve(b *batch, at wire.Part, err error) {
	if b.gone {
		l.recycle(b)
		return
	}
	b.base, b.level, b.duplicate, b.err = at.Base, at.Level, at.Duplicate, err
	if at.Ticket {
		b.base, b.ticket, b.cancelled = 0, at.Base, at.Cancelled
	}
	heard := 0
	for i := range b.entries {
		if w := b.entries[i].w; w != nil {
			w.result <- outcome{b.ack(l, i), err}
			b.entries[i].w = nil
			heard++
		} else if b.entries[i].fn != nil {
			heard++
		}
	}
	if b.single && heard > 0 {
		heard = b.records
	}
	if err != nil && b.whole == nil {
		b.unheard = b.records - heard
	}
	if b.asks || b.unheard > 0 || b.aborted {
		l.done = append(l.done, b)
		return
	}
	l.freed.add(b.records, b.bytes, b.epoch)
	l.recycle(b)
}

// ack is the Ack of record i.
func (b *batch) ack(l *pipeline, i int) Ack {
	a := Ack{Topic: l.topic.name, Partition: l.partition, Level: b.level}
	switch {
	case b.err != nil:
		return a
	case b.ticket != 0:
		a.Ticket = b.ticket
	case b.base == NoOffset:
		a.Offset = NoOffset
	default:
		a.Offset = b.base + uint64(i)
	}
	a.Duplicate, a.Cancelled = b.duplicate, b.cancelled
	return a
}

// Refused is of wire.Line.
func (l *pipeline) Refused(answered *wire.Run, cause error) {
	l.mu.Lock()
	r := l.answered(answered)
	if r.IDs {
		cause = l.refusedIDs(cause)
	}
	e := protocol.AsError(cause)
	l.checkRefused(r, e)
	l.noteBacklog(cause)
	if l.refusedValues(r, e, cause) {
		l.settle(r)
		return
	}
	follows := e.Code == protocol.OutOfSequence && (len(l.failed) > 0 || l.num.gap) // one that was sent before it was refused
	if !follows {
		l.last = cause
	}
	if (e.Code == protocol.UnknownHandle || e.Code == protocol.UnknownTopic) && r.Handle == l.handle {
		l.dropHandle() // the topic is gone, perhaps created again
	}
	again := l.again(r, e, cause)
	if mayBeThere(e.Code) {
		for _, b := range r.batches {
			b.unknown = b.unknown || b.numbered || b.attr.ids
		}
	}
	if again {
		l.sendAgain(r)
	} else {
		l.giveUp(r, fmt.Errorf("client: produce to %s/%d: %w", l.topic.name, l.partition, cause))
	}
	if again && !follows {
		l.hold()
	} else if l.num.wanted && !r.IDs { // what is in flight is refused, too
		l.held = true
	}
	l.settle(r)
	switch {
	case e.Code == protocol.Fenced:
		l.p.fence(fmt.Errorf("client: produce to %s/%d: %w", l.topic.name, l.partition, cause))
	case again && !follows:
		l.p.c.refused(l.topic.name, l.partition, cause)
	}
}

// again reports whether a run that was refused is to be sent again. With mu.
func (l *pipeline) again(r *run, e *protocol.Error, cause error) bool {
	again := wire.Retriable(cause) && !l.p.cfg.noRetry
	switch e.Code {
	case protocol.BadChecksum:
		for _, b := range r.batches {
			again = again && !b.bad
			b.bad = true
		}
	case protocol.UnknownTopic: // of the handle; whether there is one of the name, OPEN tells
		again = !l.p.cfg.noRetry
		for _, b := range r.batches {
			again = again && !b.moved
			b.moved = true
		}
	case protocol.Throttled:
		again = again && !(l.p.cfg.failOnBacklog && IsBacklogFull(cause))
	case protocol.OutOfSequence:
		again = r.batches[0].numbered && !l.outOfSequence(r, e)
	case protocol.TooLarge, protocol.BadFrame, protocol.BadRequest:
		if len(r.batches) > 1 {
			again = true // one of them is at fault: send each alone
			for _, b := range r.batches {
				b.alone = true
			}
		}
	}
	return again
}

// giveUp resolves a run that was refused for good. With mu.
func (l *pipeline) giveUp(r *run, err error) {
	for _, b := range r.batches {
		l.num.gap = l.num.gap || b.numbered
		l.num.doubt = l.num.doubt || b.numbered && b.unknown
		l.resolve(b, wire.Part{}, l.final(b, err))
	}
}

// final is the error of a batch that the broker refused with err. With mu.
func (l *pipeline) final(b *batch, err error) error {
	if !b.unknown {
		return err
	}
	return &DeliveryError{Topic: l.topic.name, Partition: l.partition, Sent: true, Reason: err}
}

// sendAgain collects the batches of a run to be sent again: also those that nobody waits for any
// more, where others were sent behind them and may be in the log as they may. With mu.
func (l *pipeline) sendAgain(r *run) {
	for _, b := range r.batches {
		if b.gone && !(b.numbered && b.unknown) {
			l.num.gap = l.num.gap || b.numbered
			l.recycle(b)
		} else {
			l.failed = append(l.failed, b)
		}
	}
}

// hold stops sending for a while. With mu.
func (l *pipeline) hold() {
	l.held = true
	l.resume = l.p.now() + int64(l.backoff.Next())
}
