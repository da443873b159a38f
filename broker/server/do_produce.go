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

	batch      *runBatch // set by pass.add, unless refused is set
	entry      int       // position in batch
	startsWait bool      // its ack is the first to wait in the handle's queue, so queueAcks must call sendDue
}

// produce takes the PRODUCE run at the start of b, and returns how many bytes of b it has consumed. It verifies the run
// in place, and adds it to conn.runs for the next pass. A refusal of the run goes into its ack, while an error ends the
// connection.
//
// It consumes nothing, and must be called again, while the run is incomplete. The same holds if the run is a kind of
// traffic that is not allowed to the caller, which is then a publish loop.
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
	d := c.handleOfRun(h)
	// Another node leads the partition. Forwarding can wait for that node, which a publish loop must not do.
	if d != nil && d.route != nil {
		c.loop.seen |= otherTraffic
		if allowed&otherTraffic == 0 {
			return 0, nil
		}
	}
	r := producedRun{sequence: h.Offset(), level: h.Level(), handle: d}
	// The handle is unknown, or its OPEN has failed.
	if d == nil || d.route != nil && !c.awaitRoute(d) {
		r.refused = &protocol.Error{Code: protocol.UnknownHandle, Detail: fmt.Sprintf("handle %d", h.Handle())}
		c.refuseRunNow(h.Handle(), r)
		return c.skipFrames(h), nil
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
	total := protocol.HeaderSize + int(h.RunBytes())
	r.refused = c.checkRunHeader(d, h, b, settings)
	if r.refused == nil {
		if len(b) < total {
			return 0, nil
		}
		r.refused = c.mayRedriveRun(d, h, b[:total])
	}
	// Earlier SETTLEs of this handle are still batched, and must take effect before the run.
	if d.settles > 0 {
		c.applyBatches()
	}
	// GOAWAY names this run, so that the client knows which runs will still be answered.
	c.lastRun.Store(r.sequence)
	c.server.counts.runs.Add(1)
	if r.refused != nil {
		c.addRun(&r)
		return c.skipFrames(h), nil
	}
	if err := c.acceptRun(&r, h.RunFlags(), b[protocol.HeaderSize:total:total], settings); err != nil {
		r.refused = protocol.AsError(err)
	}
	c.addRun(&r)
	return total, nil
}

// handleOfRun returns the handle that a PRODUCE header names, or nil. Consecutive runs usually have the same handle, so
// the last lookup is cached.
func (c *conn) handleOfRun(h *protocol.Header) *handle {
	if c.lastHandle == nil || c.lastHandle.id != h.Handle() {
		c.lastHandle = c.handles[h.Handle()]
	}
	return c.lastHandle
}

// skipFrames has the frames of a refused run discarded as they arrive. It returns the bytes that are consumed at once,
// which are those of the header.
func (c *conn) skipFrames(h *protocol.Header) (used int) {
	c.skipBytes = uint64(h.RunBytes())
	return protocol.HeaderSize
}

// acceptRun verifies the frames of a run whose header has these flags, and charges them to the user's quota. It then
// gives r the frames to append and the durability level to wait for. An error refuses the run, and leaves r unchanged.
func (c *conn) acceptRun(r *producedRun, flags uint32, frames []byte, topic *broker.Settings) error {
	maxMessage := topic.MaxMessageBytes
	// A run that was converted from a compressed batch met the size limit while it was compressed.
	if flags&rpc.RunConverted != 0 && countsCompressed(frames, topic) {
		maxMessage = max(maxMessage, protocol.MaxDecompressed)
	}
	run, err := c.checkFrames(frames, flags, maxMessage, topic)
	if err != nil {
		return err
	}
	if flags&protocol.RunRedrive != 0 {
		if err := r.handle.part.Groups().CheckClassicRecipients(redrives.GroupTickets(run.Bytes)); err != nil {
			return err
		}
	}
	level := topic.Effective(r.level)
	transactional := flags&rpc.RunTransactional != 0
	if transactional {
		if err := c.checkTransactional(r.handle, &run); err != nil {
			return err
		}
		// If a power cut took the end of the log, a committed transaction would lack some of its messages.
		level = max(level, protocol.LevelDurable)
	}
	if c.gate != nil {
		if err := c.gate.Spend(uint64(len(run.Bytes)), run.Records); err != nil {
			return err
		}
	}

	// Two kinds of run take far more memory than their bytes, so they are appended before the next one is read.
	c.appendDue = acksMayOutgrow(&run)
	if !storesAsSent(&run, topic) {
		c.appendDue = true
		plain, err := decompressRun(&run)
		if err != nil {
			return err
		}
		// Verify the result too, because an LZ4 frame may have held a larger message.
		if run, err = c.checkFrames(plain, flags, maxMessage, topic); err != nil {
			return err
		}
	}
	run.Resumes = flags&protocol.RunResume != 0
	run.Transactional = transactional
	run.Emitted = flags&rpc.RunEmitted != 0
	r.run, r.level = run, level
	return nil
}

// checkFrames verifies the frames of a run whose header has these flags. Redriven dead letters and Kafka batches have
// layouts that an ordinary publish may not use, so each has its own check.
func (c *conn) checkFrames(frames []byte, flags uint32, maxMessage uint32, topic *broker.Settings) (protocol.Run, error) {
	switch {
	case flags&protocol.RunRedrive != 0:
		return protocol.CheckRedriveRun(frames, maxMessage)
	case flags&protocol.RunRedriveAll != 0:
		return protocol.CheckRedriveAllRun(frames, maxMessage)
	case startsWithKafkaFrame(frames):
		return c.checkKafkaRun(frames, maxMessage, topic)
	}
	return protocol.CheckRun(frames, maxMessage)
}

// checkTransactional refuses a run of a producer's transaction if it is malformed, or if the user may not add to that
// transaction.
func (c *conn) checkTransactional(d *handle, run *protocol.Run) error {
	if err := txnstate.CheckRun(run); err != nil {
		return err
	}
	if c.gate == nil { // there are no users
		return nil
	}
	return d.mayContinueTransaction(run)
}

// addRun adds r to the runs of the current read, and notes which kind of traffic it is.
func (c *conn) addRun(r *producedRun) {
	if c.runs == nil {
		c.runs, _ = c.server.spares.runs.take()
	}
	c.runs = append(c.runs, *r)
	c.runBytes += max(len(r.run.Bytes), int(r.run.Decompressed))
	c.appendDue = c.appendDue || len(c.runs) >= maxRuns

	// The kind decides whether a publish loop may serve the connection. A loop serves many connections, so whatever
	// would hold up the others stays with the connection's own reader.
	part := r.handle.part
	largeRead := c.appendDue || c.runBytes > c.loop.maxRead
	switch {
	case largeRead, part.HasSchema(), part.AsksOthers(&r.run): // validating, and asking other partitions for IDs, is slow
		c.loop.seen |= otherTraffic
	case r.refused != nil: // a refusal waits for nothing, so it suits either kind of loop
	case c.cluster != nil && part.Topic().Settings().ReplicaAck == protocol.ReplicaAckLeader:
		c.loop.seen |= otherTraffic // a loop waits for the commit, and these acks must come before it
	case c.cluster != nil, r.level >= protocol.LevelDurable:
		c.loop.seen |= durableRuns
	default:
		c.loop.seen |= writtenRuns
	}
}

// ackLevel returns the level at which a run is acknowledged. In a cluster only a committed run survives the loss of the
// leader, so the level is raised to quorum, unless the run may be acknowledged before its commit.
func (c *conn) ackLevel(level protocol.Level, beforeCommit bool) protocol.Level {
	if c.cluster != nil && level != protocol.LevelNone && !beforeCommit {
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

// knownRunFlags are the flags that a PRODUCE header may have.
const knownRunFlags = protocol.RunRedrive | protocol.RunRedriveAll | protocol.RunResume |
	rpc.RunConverted | rpc.RunTransactional | rpc.RunEmitted

// checkRunHeader returns the refusal of a run that needs no more than the start of the run, which is in b. Nil only
// means that there is none so far: the caller checks again when more of the run has arrived.
func (c *conn) checkRunHeader(d *handle, h *protocol.Header, b []byte, topic *broker.Settings) *protocol.Error {
	if refused := d.mayWrite(); refused != nil {
		return refused
	}
	// Options.Refuse lets tests inject refusals.
	if refuse := c.server.options.Refuse; refuse != nil {
		if err := refuse("PRODUCE"); err != nil {
			return protocol.AsError(err)
		}
	}
	size, level := h.RunBytes(), h.Level()
	switch {
	case c.server.draining.Load():
		return &protocol.Error{Code: protocol.ShuttingDown}
	case level > protocol.LevelQuorum && level != protocol.LevelTopic:
		return &protocol.Error{Code: protocol.BadRequest, Detail: "acks of a run: " + level.String()}
	case h.RunFlags()&^knownRunFlags != 0:
		return &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("flags 0x%06x of a run", h.RunFlags())}
	case level == protocol.LevelNone && h.RunFlags()&rpc.RunTransactional != 0:
		return &protocol.Error{Code: protocol.BadRequest, Detail: "a transactional run must be acknowledged"}
	case size < protocol.MinFrame:
		return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("run of %d bytes is too short for a frame", size)}
	case size > protocol.MaxRun && len(b) >= 2*protocol.HeaderSize:
		return checkLargeRun(size, b[protocol.HeaderSize:], topic)
	}
	return nil
}

// checkLargeRun refuses a run above protocol.MaxRun unless it is one frame within the topic's limit, because only a
// single large message may need so much of the read buffer. frames has at least the header of the first frame.
func checkLargeRun(size uint32, frames []byte, topic *broker.Settings) *protocol.Error {
	first, err := protocol.SizeStored(frames, protocol.MaxDataFrame)
	if err != nil {
		return protocol.AsError(err)
	}
	if first != int(size) {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "run of several frames", Actual: uint64(size), Limit: protocol.MaxRun, Setting: "run"}
	}
	if limit := uint64(topic.MaxMessageBytes) + frameSlack; uint64(size) > limit {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "frame", Actual: uint64(size), Limit: limit, Setting: "max_message_bytes"}
	}
	return nil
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
		r.startsWait = r.handle.acks.startWaiting()
		if r.refused == nil {
			accepted++
		}
	}
	o.mu.Unlock()
	c.server.options.Meters.Answered(metrics.ProduceRuns, accepted)
	// sendDue takes the send buffer's lock itself.
	for i := range c.runs {
		if r := &c.runs[i]; r.startsWait {
			r.handle.sendDue()
		}
	}
	clear(c.runs)
	c.server.spares.runs.keep(c.runs[:0], cap(c.runs))
	c.runs, c.runBytes, c.appendDue = nil, 0, false
}

// queueAck queues the answer to one run after its append; sendBuffer.mu is held. A refusal is also counted in the
// metrics, and noted for the partition's diagnosis.
func (d *handle) queueAck(o *sendBuffer, r *producedRun) {
	if r.refused == nil {
		receipt := &r.batch.outcomes[r.entry]
		if receipt.Err == nil {
			d.queueAccepted(o, r, &r.batch.entries[r.entry], receipt)
			return
		}
		r.refused = code.Of(receipt.Err)
	}
	d.conn.server.countRefusedRun(r.refused.Code)
	d.part.Intake().NoteRefusal(uint64(r.run.Records), r.refused)
	d.acks.add(o, d, ack{sequence: r.sequence, refused: r.refused})
}

// mayAckBeforeCommit reports whether a run that a cluster's leader has stored may be acknowledged before a majority has
// it. The topic must allow that, with replica_ack = leader, and the loss of the run must harm nothing else: a delayed
// run's ticket would be given to another message, a transaction would commit without the run, and the ack of a duplicate
// would vouch for a first copy that is lost.
func mayAckBeforeCommit(b *runBatch, run *protocol.Run, receipt *partition.Receipt) bool {
	return b.acksBeforeCommit && !delayed(run) && !run.Transactional && !slices.ContainsFunc(receipt.Parts, repeated)
}

// repeated reports whether the messages of p were published before, with the same content or a different one.
func repeated(p producerstate.Part) bool { return p.Duplicate || p.Conflict }

// queueAccepted queues the acks of a run that was not refused. Most runs get one ack. If deduplication split the run
// into new and repeated messages, each part gets an ack of its own, and AckMore marks all but the last.
func (d *handle) queueAccepted(o *sendBuffer, r *producedRun, e *storage.Entry, receipt *partition.Receipt) {
	if r.level == protocol.LevelNone {
		return
	}
	level := d.conn.ackLevel(r.level, mayAckBeforeCommit(r.batch, &e.Run, receipt))
	a := ack{base: e.Base, sequence: r.sequence, records: uint32(e.Run.Records), level: d.conn.reportedLevel(level)}
	// The ack must wait unless the run is already known to be durable.
	if level >= protocol.LevelDurable && receipt.Index > r.batch.durable {
		a.awaits = receipt.Index
		a.flushSuffices = d.conn.cluster != nil && level == protocol.LevelDurable
	}
	if receipt.Parts == nil {
		// Delayed messages have no offsets yet, so the ack carries their ticket.
		if delayed(&e.Run) {
			a.flags = protocol.AckTicket
		}
		d.acks.add(o, d, a)
		return
	}
	for i, part := range receipt.Parts {
		a.base, a.records, a.flags = part.Base, part.Records, ackFlags(part)
		if part.Elsewhere {
			a.partition = part.Partition
		}
		if part.Conflict {
			d.part.Intake().NoteRefusal(uint64(part.Records), &protocol.Error{Code: protocol.IDConflict})
		}
		if i+1 < len(receipt.Parts) {
			a.flags |= protocol.AckMore
		}
		d.acks.add(o, d, a)
	}
}

// ackFlags returns the flags with which an ACK tells the producer what deduplication has found for some of its messages.
func ackFlags(part producerstate.Part) (flags uint8) {
	if part.Ticket {
		flags |= protocol.AckTicket
	}
	if part.Duplicate {
		flags |= protocol.AckDuplicate
	}
	if part.Conflict {
		flags |= protocol.AckConflict
	}
	if part.Cancelled {
		flags |= protocol.AckCancelled
	}
	if part.Elsewhere {
		flags |= protocol.AckElsewhere
	}
	return flags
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

// acksMayOutgrow reports whether the acks of a verified run may be far larger than the run. Each duplicate ID can need its
// own ACK, and compresses to almost nothing.
func acksMayOutgrow(r *protocol.Run) bool {
	return r.Decompressed != 0 && 8*r.Records > uint64(len(r.Bytes)) && protocol.Frame(r.Bytes).HasIDs()
}

// flushAcks applies and acknowledges the runs read so far, and then applies backpressure.
//
// Errors: net.ErrClosed if the connection is closing.
func (c *conn) flushAcks() error {
	c.applyBatches()
	c.flush()
	if !c.awaitRoom() {
		return c.exitReader()
	}
	return nil
}
