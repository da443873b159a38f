package server

import (
	"fmt"
	"runtime"
	"slices"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// handle is one open partition of a connection.
type handle struct {
	// immutable
	conn   *conn
	id     uint32
	waiter broker.Waiter

	// owned by the reader, and immutable once part is set
	part  *broker.Partition
	route *route // in place of part, in a cluster

	// owned by the reader
	batch   *batch // runs of this read; nil = none
	settles int    // SETTLEs of this read, of its queue subscriptions

	seen     *auth.Table // by which writable was looked up
	writable bool        // the user may write to the topic

	acks acks // guarded by the outbox's mu
}

// leave stops waiting for the partition.
func (d *handle) leave() {
	if d.part != nil {
		d.part.LeaveDurable(&d.waiter)
	}
}

// run is what is known of a run until it is answered.
type run struct {
	sequence uint64
	level    protocol.Level
	refused  *protocol.Error
}

// produce takes the PRODUCE run at the start of b: it verifies the whole run in place and
// leaves it to be appended with the others of this read. used is how many bytes of b are done
// with; 0 means that the run is not yet whole.
//
// A run that is refused by its header is not waited for: its bytes are thrown away as they
// come, so that a refusal costs no memory.
func (c *conn) produce(h *protocol.Header, b []byte) (used int, err error) {
	if !c.greeted.Load() {
		return 0, c.unknownPeer("PRODUCE")
	}
	if h.KeySize() != 0 || h.PayloadSize() != 0 {
		return 0, &protocol.Error{Code: protocol.BadFrame, Detail: "PRODUCE header with key or payload"}
	}
	size := h.RunBytes()
	if c.producing == nil || c.producing.id != h.Handle() {
		c.producing = c.handles[h.Handle()]
	}
	d := c.producing
	r := run{sequence: h.Offset(), level: h.Level()}
	if d == nil || d.route != nil && !c.settleRoute(d) {
		r.refused = &protocol.Error{Code: protocol.UnknownHandle, Detail: fmt.Sprintf("handle %d", h.Handle())}
		c.answerUnknown(h.Handle(), r)
		c.skip = uint64(size)
		return protocol.HeaderSize, nil
	}
	if c.gate != nil {
		if err := c.review(); err != nil {
			return 0, err
		}
	}
	if d.route != nil {
		return c.relayRun(d, h, b)
	}
	settings := d.part.Topic().Settings()
	refused, more := c.refuseRun(d, h, b, settings)
	if more {
		return 0, nil
	}
	total := protocol.HeaderSize + int(size)
	if refused == nil && len(b) < total {
		return 0, nil
	}
	if d.settles > 0 { // they came first
		c.apply()
	}
	d.touch()
	c.lastRun.Store(r.sequence)
	c.server.counts.runs.Add(1)
	if refused != nil {
		r.refused = refused
		d.batch.runs = append(d.batch.runs, r)
		c.skip = uint64(size)
		return protocol.HeaderSize, nil
	}
	check := protocol.CheckRun
	if h.RunFlags() == protocol.RunRedrive {
		check = protocol.CheckRedriveRun
	}
	whole, err := check(b[protocol.HeaderSize:total:total], settings.MaxMessageBytes)
	if err == nil && c.gate != nil {
		err = c.gate.Spend(uint64(len(whole.Bytes)), whole.Records)
	}
	amplified := err == nil && amplifies(&whole)
	if err == nil && whole.Decompressed != 0 && !settings.Compress {
		whole, err = decompressRun(whole)
		defer c.appendRuns() // so that a connection holds one decompressed run at most
	}
	if err != nil {
		r.refused = protocol.AsError(err)
	} else {
		r.level = settings.Effective(r.level)
		d.batch.sync = d.batch.sync || r.level >= protocol.LevelDurable
		d.batch.entries = append(d.batch.entries, storage.Entry{Run: whole})
	}
	d.batch.runs = append(d.batch.runs, r)
	if amplified {
		return total, c.answerNow()
	}
	return total, nil
}

// served is the level at which a run is acknowledged. In a cluster only a commit survives the loss of the leader, so
// that is the level unless the run may be acknowledged ahead of it.
func (c *conn) served(level protocol.Level, ahead bool) protocol.Level {
	if c.member != nil && level != protocol.LevelNone && !ahead {
		return protocol.LevelQuorum
	}
	return level
}

// claimed is the level that clients are told. A broker in memory waits like any other, but nothing becomes durable.
func (c *conn) claimed(level protocol.Level) protocol.Level {
	if c.server.inMemory > 0 {
		return min(level, protocol.LevelWritten)
	}
	return level
}

// refuseRun judges a run by its header, and by that of its first frame when the run is longer
// than runs of several frames may be. more means that this header has not arrived yet.
func (c *conn) refuseRun(d *handle, h *protocol.Header, b []byte, s *broker.Settings) (refused *protocol.Error, more bool) {
	size := h.RunBytes()
	if refused := d.mayWrite(); refused != nil {
		return refused, false
	}
	if h.RunFlags() == protocol.RunRedrive {
		if refused := d.mayRedrive(); refused != nil {
			return refused, false
		}
	}
	if refuse := c.server.options.Refuse; refuse != nil {
		if err := refuse("PRODUCE"); err != nil {
			return protocol.AsError(err), false
		}
	}
	switch level := h.Level(); {
	case c.server.draining.Load():
		return &protocol.Error{Code: protocol.ShuttingDown}, false
	case level > protocol.LevelQuorum && level != protocol.LevelTopic:
		return &protocol.Error{Code: protocol.BadRequest, Detail: "acks of a run: " + level.String()}, false
	case h.RunFlags()&^protocol.RunRedrive != 0:
		return &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("flags 0x%06x of a run", h.RunFlags())}, false
	case size < protocol.MinFrame:
		return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("run of %d bytes is too short for a frame", size)}, false
	case size <= protocol.MaxRun:
		return nil, false
	case len(b) < 2*protocol.HeaderSize:
		return nil, true
	}
	frame, err := protocol.SizeStored(b[protocol.HeaderSize:], protocol.MaxDataFrame)
	if err != nil {
		return protocol.AsError(err), false
	}
	if frame != int(size) {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "run of several frames", Actual: uint64(size), Limit: protocol.MaxRun, Setting: "run"}, false
	}
	if limit := uint64(s.MaxMessageBytes) + frameSlack; uint64(size) > limit {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "frame", Actual: uint64(size), Limit: limit, Setting: "max_message_bytes"}, false
	}
	return nil, false
}

// frameSlack is what a frame of one message may have beside it: key, headers, prelude, tail.
const frameSlack = protocol.MaxDataFrame - protocol.MaxMessageBytes

// touch makes room for one more run of d in this read.
func (d *handle) touch() {
	c := d.conn
	if d.batch != nil && len(d.batch.runs) >= maxBatch || d.batch == nil && len(c.touched) >= maxAppending {
		c.appendRuns()
	}
	if d.batch == nil {
		d.batch = c.server.spares.batch()
		c.touched = append(c.touched, d)
	}
}

// apply does what this read brought so far: runs, then SETTLEs. Of one handle both take effect in
// the order in which they came; of different handles a SETTLE takes effect behind every run that
// came before it, so that a client may publish what it made of a message and then ack that.
func (c *conn) apply() {
	if c.member != nil {
		c.member.Flush()
	}
	c.appendRuns()
	c.applySettles()
}

// appendRuns appends what this read brought, one call per handle where nothing is scheduled, and
// queues the answers. All appends come first, so that they can share a write and a flush.
func (c *conn) appendRuns() {
	gather := len(c.touched) > 0 && c.server.open.Load() >= manyConnections
	stage := gather || len(c.touched) > 1
	for _, d := range c.touched {
		for b := d.batch; len(b.outcomes) < len(b.entries); {
			d.appendStretch(b, stage)
		}
	}
	if gather {
		runtime.Gosched() // connections that are ready to run join this write
	}
	for i, d := range c.touched {
		if stage {
			d.writeStaged()
		}
		if d.batch.appended {
			d.part.WakeTail(len(c.touched) == 1) // no other answer waits for a delivery
		}
		if c.member != nil {
			d.confirmRuns()
		}
		d.answerRuns()
		c.touched[i] = nil
	}
	c.touched = c.touched[:0]
}

// manyConnections is the number of connections from which their appends are gathered into shared writes.
const manyConnections = 32

// writeStaged hands the runs of this read to the kernel. Runs that wait for a flush need it too: a SETTLE that
// follows them must not survive the process without them.
func (d *handle) writeStaged() {
	if err := d.part.WriteStaged(); err != nil {
		if d.conn.member != nil && lostLeadership(err) { // the runs are in the log, so no refusal would be true
			d.conn.abort(err)
		}
		for i := range d.batch.outcomes {
			d.batch.outcomes[i] = broker.Receipt{Err: err}
		}
	}
}

// answerRuns queues the answers to the runs of this read, after their append.
func (d *handle) answerRuns() {
	b := d.batch
	o := &d.conn.out
	ahead := d.conn.member != nil && partition.Core(d.part).AcksAhead()
	o.mu.Lock()
	next, taken := 0, 0
	for i := range b.runs {
		d.answer(o, &b.runs[i], &next, ahead)
		if b.runs[i].refused == nil {
			taken++
		}
	}
	wait := d.acks.startWaiting()
	o.mu.Unlock()
	d.batch = nil
	d.conn.server.options.Meters.Answered(metrics.ProduceRuns, taken)
	d.conn.server.spares.keepBatch(b)
	if wait {
		d.sendDue()
	}
}

// appendStretch appends the entries up to the next one that is to be scheduled, or schedules one.
func (d *handle) appendStretch(b *batch, stage bool) {
	rest := b.entries[len(b.outcomes):]
	n := 0
	for n < len(rest) && !delayed(&rest[n].Run) {
		n++
	}
	switch {
	case n == 0:
		b.outcomes = append(b.outcomes, d.part.ScheduleOnce(&rest[0], b.sync))
	case stage:
		b.outcomes, b.appended = d.part.StageOnce(rest[:n], b.sync, b.outcomes), true
	default:
		b.outcomes, b.appended = d.part.AppendOnce(rest[:n], b.sync, b.outcomes), true
	}
}

// delayed reports whether a run is scheduled instead of appended. A run of which only a part has a
// time of delivery is refused by Schedule.
func delayed(r *protocol.Run) bool { return r.Flags&protocol.FlagDeliverAt != 0 }

// answer acknowledges a run after the append: once, or part by part where some of it was there
// already; the outbox's mu is held. next counts the entries that were answered: refused runs have
// none.
func (d *handle) answer(o *outbox, r *run, next *int, ahead bool) {
	if r.refused == nil {
		e, done := &d.batch.entries[*next], &d.batch.outcomes[*next]
		*next++
		if done.Err == nil {
			// A lost ticket would be given to another message, and a repeat is answered from frames that may be lost.
			r.level = d.conn.served(r.level, ahead && !delayed(&e.Run) && !slices.ContainsFunc(done.Parts, repeated))
			d.accept(o, r, e, done)
			return
		}
		r.refused = broker.CodeOf(done.Err)
	}
	d.conn.server.refusedRun(r.refused.Code)
	d.acks.add(o, d, ack{sequence: r.sequence, refused: r.refused})
}

func repeated(p broker.Part) bool { return p.Duplicate || p.Conflict }

// accept acknowledges a run that was not refused.
func (d *handle) accept(o *outbox, r *run, e *storage.Entry, done *broker.Receipt) {
	if r.level == protocol.LevelNone {
		return
	}
	a := ack{base: e.Base, sequence: r.sequence, records: uint32(e.Run.Records), level: d.conn.claimed(r.level)}
	if r.level >= protocol.LevelDurable {
		a.target, a.local = done.Index, d.conn.member != nil && r.level == protocol.LevelDurable
	}
	if done.Parts == nil {
		if delayed(&e.Run) {
			a.flags = protocol.AckTicket
		}
		d.acks.add(o, d, a)
		return
	}
	for i, part := range done.Parts {
		a.base, a.records, a.flags = part.Base, part.Records, 0
		if part.Ticket {
			a.flags |= protocol.AckTicket
		}
		if part.Duplicate {
			a.flags |= protocol.AckDuplicate
		}
		if part.Conflict {
			a.flags |= protocol.AckConflict
		}
		if part.Cancelled {
			a.flags |= protocol.AckCancelled
		}
		if i+1 < len(done.Parts) {
			a.flags |= protocol.AckMore
		}
		d.acks.add(o, d, a)
	}
}

// answerUnknown refuses a run whose handle does not exist.
func (c *conn) answerUnknown(id uint32, r run) {
	c.server.refusedRun(r.refused.Code)
	c.out.mu.Lock()
	c.out.putAck(id, ack{sequence: r.sequence, refused: r.refused})
	c.out.mu.Unlock()
}

// refusedRun counts a run that was answered with a code.
func (s *Server) refusedRun(code protocol.Code) {
	s.counts.refusedRuns.Add(1)
	s.options.Meters.Request(metrics.ProduceRuns, code, -1)
	s.options.Meters.Refuse(code)
}
