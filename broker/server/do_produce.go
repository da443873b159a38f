package server

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/broker/partition/redrives"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/storage"
)

// This file handles publishes. A run is a PRODUCE header and the frames of messages that follow it. The runs of one
// socket read are collected, appended together in a pass, and then acknowledged. A level is a durability level.

// handle is a partition that a connection has opened with OPEN. Later frames name the partition by the handle's id, so
// a publish needs no lookup by topic name.
type handle struct {
	// immutable
	conn   *conn
	id     uint32
	waiter wait.Waiter

	// owned by the reader, and immutable once part is set
	part  *broker.Partition
	route *route // set instead of part if another node led the partition at OPEN

	// owned by the reader
	settles int // unapplied SETTLEs of the current read for this handle's subscriptions

	rightsTable *auth.Table // the access table from which writable was computed
	writable    bool        // the user may write to the topic

	acks ackQueue // guarded by sendBuffer.mu
}

// cancelWait unregisters the handle's durability waiter.
func (d *handle) cancelWait() {
	if d.part != nil {
		d.part.PartLog().LeaveDurable(&d.waiter)
	}
}

// producedRun is the state of a PRODUCE run from its arrival until its ack is queued.
type producedRun struct {
	sequence uint64
	level    protocol.Level
	refused  *protocol.Error
	handle   *handle
	run      protocol.Run // verified, unless refused is set

	batch *runBatch // set by pass.add, unless refused is set
	entry int       // position in batch
	waits bool      // queueAcks must call sendDue for its handle
}

// produce verifies the PRODUCE run at the start of b in place, and adds it to conn.runs for the next pass. used is the
// number of bytes of b consumed. It is 0 if the run is incomplete, or if a publish loop is reading and only the
// connection's reader may handle the run (see allowed). An error ends the connection, while a refusal of the run goes
// into its ack.
//
// A run that is refused because of its header is not buffered. Its bytes are discarded as they arrive, so a refusal
// costs no memory.
func (c *conn) produce(h *protocol.Header, b []byte, allowed traffic) (used int, err error) {
	if !c.established.Load() {
		return 0, c.handshakeRequired("PRODUCE")
	}
	if h.KeySize() != 0 || h.PayloadSize() != 0 {
		return 0, &protocol.Error{Code: protocol.BadFrame, Detail: "PRODUCE header with key or payload"}
	}
	size := h.RunBytes()
	// Consecutive runs usually have the same handle, so the last lookup is cached.
	if c.lastHandle == nil || c.lastHandle.id != h.Handle() {
		c.lastHandle = c.handles[h.Handle()]
	}
	d := c.lastHandle
	// Another node leads the partition. Forwarding can wait for that node, which a publish loop must not do.
	if d != nil && d.route != nil {
		c.loop.seen |= otherTraffic
		if allowed&otherTraffic == 0 {
			return 0, nil
		}
	}
	r := producedRun{sequence: h.Offset(), level: h.Level(), handle: d}
	// The handle is unknown, or its OPEN has failed. Refuse the run, and skip its bytes.
	if d == nil || d.route != nil && !c.awaitRoute(d) {
		r.refused = &protocol.Error{Code: protocol.UnknownHandle, Detail: fmt.Sprintf("handle %d", h.Handle())}
		c.refuseRunNow(h.Handle(), r)
		c.skipBytes = uint64(size)
		return protocol.HeaderSize, nil
	}
	if c.gate != nil {
		if err := c.reviewRights(); err != nil {
			return 0, err
		}
	}
	if d.route != nil {
		return c.forwardRun(d, h, b)
	}
	// The header alone can be enough to refuse the run. Otherwise wait until the whole run is in the buffer.
	settings := d.part.Topic().Settings()
	refused, more := c.checkRunHeader(d, h, b, settings)
	if more {
		return 0, nil
	}
	total := protocol.HeaderSize + int(size)
	if refused == nil && len(b) < total {
		return 0, nil
	}
	if refused == nil {
		refused = c.mayRedriveRun(d, h, b[:total])
	}
	// Earlier SETTLEs of this handle are still batched, and must take effect before the run.
	if d.settles > 0 {
		c.applyBatches()
	}
	// GOAWAY names this run, so that the client knows which runs will still be answered.
	c.lastRun.Store(r.sequence)
	c.server.counts.runs.Add(1)
	if refused != nil {
		r.refused = refused
		c.addRun(&r)
		c.skipBytes = uint64(size)
		return protocol.HeaderSize, nil
	}
	// Verify the frames. Redrives and Kafka batches have layouts that a normal publish may not use.
	check := protocol.CheckRun
	if h.RunFlags()&protocol.RunRedrive != 0 {
		check = protocol.CheckRedriveRun
	} else if h.RunFlags()&protocol.RunRedriveAll != 0 {
		check = protocol.CheckRedriveAllRun
	} else if startsWithKafkaFrame(b[protocol.HeaderSize:total]) {
		check = func(run []byte, maxMessage uint32) (protocol.Run, error) {
			return checkKafkaRun(run, maxMessage, settings)
		}
	}
	maxMessage := settings.MaxMessageBytes
	// A run that was converted from a compressed batch met the size limit while it was compressed.
	if h.RunFlags()&rpc.RunConverted != 0 && countsCompressed(b[protocol.HeaderSize:total], settings) {
		maxMessage = max(maxMessage, protocol.MaxDecompressed)
	}
	whole, err := check(b[protocol.HeaderSize:total:total], maxMessage)
	if err == nil && h.RunFlags()&protocol.RunRedrive != 0 {
		err = d.part.Groups().CheckClassicRecipients(redrives.GroupTickets(whole.Bytes))
	}
	transactional := h.RunFlags()&rpc.RunTransactional != 0
	// A transactional run is always made durable, because a lost suffix of the log would tear a committed transaction.
	if err == nil && transactional {
		err = txnstate.CheckRun(&whole)
		r.level = max(settings.Effective(r.level), protocol.LevelDurable) // a lost suffix would tear a committed transaction
	}
	if err == nil && transactional && c.gate != nil {
		err = d.mayContinueTransaction(&whole)
	}
	// Charge the run to the user's quota.
	if err == nil && c.gate != nil {
		err = c.gate.Spend(uint64(len(whole.Bytes)), whole.Records)
	}
	// If the acks may be far larger than the run, send them before more runs are read.
	c.appendDue = err == nil && amplifies(&whole)
	if err == nil && !storesAsSent(&whole, settings) {
		whole, err = decompressRun(whole, check, maxMessage)
		c.appendDue = true // so that a connection holds one decompressed run at most
	}
	if err != nil {
		r.refused = protocol.AsError(err)
	} else {
		r.level, r.run = settings.Effective(r.level), whole
		r.run.Resumes, r.run.Transactional = h.RunFlags()&protocol.RunResume != 0, transactional
		r.run.Emitted = h.RunFlags()&rpc.RunEmitted != 0
	}
	c.addRun(&r)
	return total, nil
}

// addRun adds r to the runs of the current read. It also classifies the read as traffic, which decides whether a
// publish loop may serve the connection. A loop serves many connections, so slow work stays with the reader: a large
// read, an early append, validation against a schema, or a search for IDs in other partitions.
func (c *conn) addRun(r *producedRun) {
	if c.runs == nil {
		c.runs, _ = c.server.spares.runs.take()
	}
	c.runs = append(c.runs, *r)
	c.runBytes += max(len(r.run.Bytes), int(r.run.Decompressed))
	c.appendDue = c.appendDue || len(c.runs) >= maxRuns
	switch {
	case c.appendDue, c.runBytes > maxLoopRead, r.handle.part.HasSchema(), r.handle.part.AsksOthers(&r.run):
		c.loop.seen |= otherTraffic
	case r.refused != nil: // a refusal waits for nothing, so it suits either kind of loop
	// The topic acknowledges runs before their commit. Those acks must not be delayed by a loop's commitWait.
	case c.cluster != nil && r.handle.part.Topic().Settings().ReplicaAck == protocol.ReplicaAckLeader:
		c.loop.seen |= otherTraffic
	case c.cluster != nil, r.level >= protocol.LevelDurable:
		c.loop.seen |= durableRuns
	default:
		c.loop.seen |= writtenRuns
	}
}

// ackLevel returns the level at which a run is acknowledged. In a cluster only a committed run survives the loss of the
// leader, so the level is raised to quorum unless the run may be acknowledged ahead of its commit.
func (c *conn) ackLevel(level protocol.Level, ahead bool) protocol.Level {
	if c.cluster != nil && level != protocol.LevelNone && !ahead {
		return protocol.LevelQuorum
	}
	return level
}

// reportedLevel returns the level that is reported to clients. An in-memory broker waits for flushes like any other,
// but its data never becomes durable.
func (c *conn) reportedLevel(level protocol.Level) protocol.Level {
	if c.server.inMemory > 0 {
		return min(level, protocol.LevelWritten)
	}
	return level
}

// checkRunHeader validates a run's header. A run above protocol.MaxRun must be a single frame, so that frame's header
// is checked too; more reports that it has not arrived yet.
func (c *conn) checkRunHeader(d *handle, h *protocol.Header, b []byte, s *broker.Settings) (refused *protocol.Error, more bool) {
	size := h.RunBytes()
	if refused := d.mayWrite(); refused != nil {
		return refused, false
	}
	// Options.Refuse lets tests inject refusals.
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
	case h.RunFlags()&^(protocol.RunRedrive|protocol.RunRedriveAll|protocol.RunResume|rpc.RunConverted|rpc.RunTransactional|rpc.RunEmitted) != 0:
		return &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("flags 0x%06x of a run", h.RunFlags())}, false
	case level == protocol.LevelNone && h.RunFlags()&rpc.RunTransactional != 0:
		return &protocol.Error{Code: protocol.BadRequest, Detail: "a transactional run must be acknowledged"}, false
	case size < protocol.MinFrame:
		return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("run of %d bytes is too short for a frame", size)}, false
	case size <= protocol.MaxRun:
		return nil, false
	case len(b) < 2*protocol.HeaderSize:
		return nil, true
	}
	// The run is larger than MaxRun, so it must be exactly one frame within the topic's limit.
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

// frameSlack is the allowance for the key, headers, prelude and tail in a frame of one message, bytes.
const frameSlack = protocol.MaxDataFrame - protocol.MaxMessageBytes

// applyBatches applies the runs of the current read, and then its SETTLEs. Within one handle, both take effect in
// arrival order. Across handles, a SETTLE takes effect after every earlier run, so that a client can publish the result
// of a message and then ack the message.
func (c *conn) applyBatches() {
	if c.cluster != nil {
		c.cluster.Flush()
	}
	c.appendRuns()
	c.applySettles()
}

// queueAcks queues the acks of the current read's runs after their pass has stored them. An ack that needs no flush or
// commit goes straight to the send buffer, and the others wait in the ackQueue of their handle.
func (c *conn) queueAcks() {
	if len(c.runs) == 0 {
		return
	}
	if c.cluster != nil {
		c.confirmRuns()
	}
	o, accepted := &c.out, 0
	o.mu.Lock()
	for i := range c.runs {
		r := &c.runs[i]
		r.handle.queueAck(o, r)
		r.waits = r.handle.acks.startWaiting()
		if r.refused == nil {
			accepted++
		}
	}
	o.mu.Unlock()
	c.server.options.Meters.Answered(metrics.ProduceRuns, accepted)
	// sendDue takes the send buffer's lock itself.
	for i := range c.runs {
		if r := &c.runs[i]; r.waits {
			r.handle.sendDue()
		}
	}
	clear(c.runs)
	c.server.spares.runs.keep(c.runs[:0], cap(c.runs))
	c.runs, c.runBytes, c.appendDue = nil, 0, false
}

// queueAck queues the answer to one run after its append; sendBuffer.mu is held. A stored run gets an ack, at a level
// that depends on whether it may be acknowledged before the cluster has committed it. A refused run gets its error,
// which is also counted in the metrics and noted for the partition's diagnosis.
func (d *handle) queueAck(o *sendBuffer, r *producedRun) {
	if r.refused == nil {
		e, done := &r.batch.entries[r.entry], &r.batch.outcomes[r.entry]
		if done.Err == nil {
			// Tickets and duplicates always wait for the commit. A lost ticket would be reassigned to another message,
			// and a duplicate refers to frames that may still be lost. A transaction must not commit without its runs.
			ahead := r.batch.ahead && !delayed(&e.Run) && !e.Run.Transactional && !slices.ContainsFunc(done.Parts, repeated)
			r.level = d.conn.ackLevel(r.level, ahead)
			d.queueAccepted(o, r, e, done)
			return
		}
		r.refused = code.Of(done.Err)
	}
	d.conn.server.countRefusedRun(r.refused.Code)
	d.part.Intake().NoteRefusal(uint64(r.run.Records), r.refused)
	d.acks.add(o, d, ack{sequence: r.sequence, refused: r.refused})
}

// repeated reports whether the messages of p were published before, with the same content or a different one.
func repeated(p producerstate.Part) bool { return p.Duplicate || p.Conflict }

// queueAccepted queues the acks of a run that was not refused. Most runs get one ack. If deduplication split the run
// into new and repeated messages, each part gets an ack of its own, and AckMore marks all but the last.
func (d *handle) queueAccepted(o *sendBuffer, r *producedRun, e *storage.Entry, done *partition.Receipt) {
	if r.level == protocol.LevelNone {
		return
	}
	a := ack{base: e.Base, sequence: r.sequence, records: uint32(e.Run.Records), level: d.conn.reportedLevel(r.level)}
	// The ack must wait unless the run is already known to be durable.
	if r.level >= protocol.LevelDurable && done.Index > r.batch.durable {
		// local means that this node's flush is enough, without the commit by a majority.
		a.target, a.local = done.Index, d.conn.cluster != nil && r.level == protocol.LevelDurable
	}
	if done.Parts == nil {
		// Delayed messages have no offsets yet, so the ack carries their ticket.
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
			d.part.Intake().NoteRefusal(uint64(part.Records), &protocol.Error{Code: protocol.IDConflict})
		}
		if part.Cancelled {
			a.flags |= protocol.AckCancelled
		}
		if part.Elsewhere {
			a.flags |= protocol.AckElsewhere
			a.partition = part.Partition
		}
		if i+1 < len(done.Parts) {
			a.flags |= protocol.AckMore
		}
		d.acks.add(o, d, a)
	}
}

// refuseRunNow writes a refusal straight to the send buffer. It is for an unknown or remote handle, which has no ack
// queue.
func (c *conn) refuseRunNow(id uint32, r producedRun) {
	c.server.countRefusedRun(r.refused.Code)
	c.out.mu.Lock()
	c.out.putAck(id, ack{sequence: r.sequence, refused: r.refused})
	c.out.mu.Unlock()
}

// countRefusedRun records a refused run in the counters and metrics.
func (s *Server) countRefusedRun(code protocol.Code) {
	s.counts.refusedRuns.Add(1)
	s.options.Meters.Request(metrics.ProduceRuns, code, -1)
	s.options.Meters.Refuse(code)
}
