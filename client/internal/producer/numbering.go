package producer

import (
	cryptorand "crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// This file makes a producer idempotent. A pipeline, which sends to one partition, numbers its batches of messages. A
// run is the batches that are sent and acknowledged together. A batch is abandoned when its sender has already been
// given an error, although the broker may still store it. It is sent again only if later ones are waiting; otherwise
// the next batch starts a new epoch, which fences every copy.

// numbering assigns sequence numbers to a pipeline's batches, so that the broker appends none of them twice.
//
//	acknowledged      sent, unanswered                  not sent yet
//	… ────────┬─────────┬─────────┬─────────┬───────── open, queue
//	          acked                         next
//
// A batch gets its number when it is first sent, and keeps it until it is answered. After a lost connection,
// unanswered batches are sent again with the same numbers and in the same runs; windowFull has the exception.
// The broker remembers the last protocol.RememberedBatches runs of a producer, so at most that many may be unanswered.
// A refusal means that nothing was appended and that later runs were refused too; their numbers are reused in the same
// epoch. If a numbered batch is abandoned with an unknown outcome, or the broker expects other numbers, numbering
// restarts at 0 in a new epoch, which fences batches of the old epoch that are still in transit.
//
// It is guarded by Producer.mu.
type numbering struct {
	enabled     bool // the options ask for idempotence, and the broker of this connection supports it
	initialized bool // id and epoch are known
	id          uint64
	epoch       uint16
	next        uint32 // sequence of the next batch to be numbered
	acked       uint32 // sequence that the broker expects, according to its ACKs
	tail        uint32 // predicted sequence of the next batch to be queued; see preseal
	runOrdinal  uint32 // identifies the newest run; a retry keeps the original runs

	// Set while runs are in flight, and handled by renumber when none is.
	gap         bool // a numbered batch failed permanently, so the broker refuses the later ones
	renumberAll bool // with gap: a schema refused a run, whose invalid records were removed, so every batch needs new numbers
	needsEpoch  bool // no batch has the sequence that the broker expects
	forgotten   bool // with needsEpoch: the broker no longer remembers the producer or its runs

	lastUnknown bool // the batch with the newest number was given up, and may be stored
	gapMayClose bool // a refused batch has an earlier attempt that may still be stored, and those of later batches behind it
}

// producerID derives the id of a named producer. It returns 0 for an empty name.
func producerID(name string) uint64 {
	if name == "" {
		return 0
	}
	sum := sha256.Sum256([]byte("millrace producer " + name))
	return max(1, binary.BigEndian.Uint64(sum[:]))
}

// RandomID returns an id for an unnamed producer, which saves the round trip of PRODUCER_INIT. It uses the
// system's random source, which differs between clones of a process snapshot.
func RandomID() uint64 {
	var b [8]byte
	cryptorand.Read(b[:]) // it never fails
	return max(1, binary.BigEndian.Uint64(b[:]))
}

// mayBeStored reports whether a run that was refused with this code may be in the log, now or after the broker
// restarts.
func mayBeStored(code protocol.Code) bool {
	switch code {
	case protocol.StorageFailed, protocol.Internal, protocol.Timeout, protocol.UnknownOutcome, protocol.NoQuorum:
		return true
	}
	return false
}

// window returns how many runs may be in flight. The broker recognizes duplicates only among a producer's last few
// runs, so a numbering producer must not have more unanswered. The caller holds mu.
func (l *pipeline) window() int {
	if l.num.enabled {
		return min(l.p.cfg.MaxInFlight, protocol.RememberedBatches)
	}
	return l.p.cfg.MaxInFlight
}

// assignSequence gives b its sequence number when b is first put into a run. A retried batch keeps its number, by which
// the broker recognizes a duplicate.
//
// The number is part of the encoded frame, b.sealed. If preseal has encoded the frame with the right number, that work
// is kept. Otherwise b.sealed is cleared, so that the frame is encoded before it is written. The caller holds mu.
func (l *pipeline) assignSequence(b *batch) {
	n := &l.num
	if b.numbered {
		return
	}
	b.runOrdinal = n.runOrdinal
	sealedWithoutNumber := b.sealed != nil && !b.presealed
	// A batch gets no number if it was already encoded without one, or if it has IDs, by which the broker finds
	// duplicates instead.
	if b.attr.ids || sealedWithoutNumber {
		return
	}
	if n.enabled {
		b.numbered, b.firstSeq = true, n.next
		n.next += uint32(b.records)
		p := &b.frame.Prelude
		predictedRight := p.ProducerID == n.id && p.ProducerEpoch == n.epoch && p.FirstSequence == b.firstSeq
		if b.presealed && predictedRight {
			return
		}
		b.frame.Number(n.id, n.epoch, b.firstSeq)
	}
	b.sealed, b.presealed = nil, false
}

// enqueue adds b to the queue, and updates the sequence number that preseal predicts for the next batch. The caller
// holds mu.
func (l *pipeline) enqueue(b *batch) {
	if l.queue.Len() == 0 {
		l.num.tail = l.num.next
	}
	l.num.tail += uint32(b.records)
	l.queue.Push(b)
}

// preseal encodes a frame while it is still in the CPU cache of the goroutine that filled it, with its predicted
// sequence number. It returns nil if there is no prediction, or if the frame is to be compressed and so needs no
// checksum. If the prediction is wrong, the frame is sealed again when it is sent.
func (l *pipeline) preseal(f *protocol.Batch) protocol.Frame {
	if l.topic.compress.Load() != 0 {
		return nil
	}
	if !l.p.cfg.Numbered() {
		return f.SealUnnumbered()
	}
	l.p.mu.Lock()
	n := l.num
	if l.queue.Len() == 0 { // nothing is queued ahead, so the prediction starts again from the next number
		n.tail = n.next
	}
	if l.open != nil { // the open batch is sent first
		n.tail += uint32(l.open.records)
	}
	l.p.mu.Unlock()
	if !n.enabled || !n.initialized {
		return nil
	}
	f.Number(n.id, n.epoch, n.tail)
	return f.Seal()
}

// sameRun reports whether the batch b may be sent in the same run as the batch first. The broker recognizes duplicates
// by whole runs, so a retried batch must stay in its original run. A delayed batch of several messages needs its own
// run, because the broker remembers it separately. The caller holds mu, and has checked that both batches are delayed
// or neither is.
func (l *pipeline) sameRun(first, b *batch) bool {
	run := l.num.runOrdinal
	if b.numbered {
		run = b.runOrdinal
	}
	return run == first.runOrdinal && (!l.num.enabled || b.attr.deliverAt == 0 || b.records == 1 && first.records == 1)
}

// unnumber clears the sequence number of a batch that was not appended.
func (b *batch) unnumber() {
	if b.numbered {
		b.numbered, b.maybeStored, b.presealed, b.sealed = false, false, false, nil
		b.lostInLargeRun, b.resendInParts = false, false
	}
}

// numberedPrefix returns how many batches at the head of the queue have sequence numbers. Those have been sent before,
// and wait for a retry. The caller holds mu.
func (l *pipeline) numberedPrefix() (n int) {
	for _, b := range l.queue.All() {
		if !b.numbered {
			break
		}
		n++
	}
	return n
}

// renumber repairs the sequence after a refusal, a timeout or a lost connection, because the broker accepts no gap in
// it. Queued batches up to the last one that may be stored keep their numbers, so that the broker recognizes
// duplicates. Later ones are numbered again when they are sent. If that cannot work, renumber starts a new epoch. The
// caller holds mu; inFlight and failed must be empty.
func (l *pipeline) renumber() {
	n := &l.num
	if !n.initialized {
		return
	}
	sent := l.numberedPrefix()
	keep := 0        // how many of the sent batches must keep their numbers
	awaited := false // whether anyone still waits for one of the sent batches
	for i, b := range l.queue.All()[:sent] {
		awaited = awaited || !b.abandoned
		if b.maybeStored {
			keep = i + 1
		}
	}
	switch {
	case n.needsEpoch, n.renumberAll && keep > 0:
		l.newEpoch()
		return
	case sent > 0 && !awaited && !l.named():
		// Nobody waits for any numbered batch, so an unnamed producer drops them all.
		n.lastUnknown, keep = true, 0
		l.dropNumbered()
		sent = 0
	}
	// Continue after the last batch that keeps its number, and take the numbers from the later ones.
	n.gap, n.renumberAll = false, false
	n.next = n.acked
	if keep > 0 {
		last := l.queue.All()[keep-1]
		n.next = last.firstSeq + uint32(last.records)
	}
	for _, b := range l.queue.All()[keep:sent] {
		b.unnumber()
	}
	// A batch that was given up may be stored under the next number, so it cannot be reused.
	if keep == 0 && n.lastUnknown {
		l.newEpoch()
	}
}

// dropNumbered discards the batches at the head of the queue that were sent before and so have sequence numbers. All of
// them must be abandoned, which means that their senders already got an error and nobody waits for a retry. The caller
// holds mu.
func (l *pipeline) dropNumbered() {
	for l.queue.Len() > 0 && l.queue.All()[0].numbered {
		b := l.queue.Pop()
		l.queued -= b.bytes
		l.recycle(b)
	}
}

// newEpoch restarts the sequence at 0. Numbered batches are numbered again, except that abandoned ones are dropped and
// those that may be stored under their old numbers fail. An unnamed producer is the only user of its id, so it raises
// the epoch itself, and gets a new id when no epoch is left. A named one sends PRODUCER_INIT. The preconditions are
// those of renumber.
func (l *pipeline) newEpoch() {
	n := &l.num
	l.p.failTransaction(errRenumbered)
	// The new epoch stops earlier attempts only once the broker has stored something in it.
	oldNumbersCount := n.forgotten || n.gapMayClose
	// Take the number from each numbered batch, or remove the batch if it cannot be sent again.
	for i := 0; i < l.queue.Len() && l.queue.All()[i].numbered; {
		b := l.queue.All()[i]
		if !b.abandoned && !(oldNumbersCount && b.maybeStored) {
			b.unnumber()
			i++
			continue
		}
		l.queue.Remove(i)
		l.queued -= b.bytes
		l.resolve(b, wire.Part{}, l.undelivered(b, l.lastErr))
	}
	*n = numbering{enabled: n.enabled, initialized: n.initialized, id: n.id, epoch: n.epoch, runOrdinal: n.runOrdinal}
	switch {
	case l.p.cfg.Transactional: // the transaction is aborted, so it does not matter what becomes of the rest
	case l.named() || n.epoch == math.MaxUint16:
		n.initialized = false
	default:
		n.epoch++
	}
}

// named reports whether another producer may publish under the same id.
func (l *pipeline) named() bool { return l.p.cfg.Name != "" || l.p.cfg.Transactional }

// outOfSequence handles a run that the broker refused for its sequence numbers. It reports whether the run must fail
// because its outcome can no longer be determined. The caller holds mu.
//
//	expected < first: the batches in between were refused or lost with a suffix, and the run is missing too
//	expected = 0, after others were answered: the broker has forgotten the producer
//	expected > first: the run was appended, but is no longer remembered
func (l *pipeline) outOfSequence(r *produceRun, e *protocol.Error) (lost bool) {
	n, expected := &l.num, uint32(e.From)
	head := r.batches[0].firstSeq
	alreadyAppended := int32(head-expected) < 0
	if len(l.failed) > 0 { // the retry begins with the batches that failed before this run
		head = l.failed[0].firstSeq
	}
	switch {
	case expected == 0 && n.acked != 0:
		n.needsEpoch, n.forgotten = true, true
		return false
	case alreadyAppended:
		n.needsEpoch, n.forgotten = true, true
		for _, b := range r.batches {
			b.maybeStored = true
		}
		return true
	case expected != head && (expected != n.acked || l.anyMaybeStored(r)): // neither a retry nor renumbering fills the gap
		n.needsEpoch = true
	}
	return false
}

// anyMaybeStored reports whether a batch of the run r, or one that failed before r, may be in the log because an
// earlier attempt got no answer. Such a batch cannot get new sequence numbers, or it might be stored twice. The caller
// holds mu.
func (l *pipeline) anyMaybeStored(r *produceRun) bool {
	maybeStored := func(b *batch) bool { return b.maybeStored }
	return slices.ContainsFunc(l.failed, maybeStored) || slices.ContainsFunc(r.batches, maybeStored)
}

// sendInit sends PRODUCER_INIT, which asks the partition for a producer ID and a new epoch; onInit gets the response. A
// named producer also sends known, the last epoch that it used, and its claim, so that the broker can tell whether a
// newer producer has taken the name.
func (l *pipeline) sendInit(c *wire.Conn, handle uint32, known uint16) {
	m := protocol.ProducerInit{ProducerID: producerID(l.p.cfg.Name)}
	if m.ProducerID != 0 {
		m.Epoch, m.Claim = known, l.p.nameClaim(c)
	}
	c.Start(&wire.Call{Then: func(k *wire.Call) { l.onInit(c, k) }}, protocol.OpProducerInit, handle, "", m.AppendTo(nil))
}

// nameClaim returns the number by which the broker decides which of two producers with one name is the later, and may
// fence the other. It is approximately the broker's time when the producer was created. It never changes, and its low
// bits are random so that it is unique.
func (p *Producer) nameClaim(c *wire.Conn) uint64 {
	claim := c.Hello.Clock + uint64(p.created.Sub(c.Greeted))
	p.claim.CompareAndSwap(0, claim&^(1<<claimRandom-1)|rand.Uint64N(1<<claimRandom-1)+1)
	return p.claim.Load()
}

// claimRandom is the number of random low bits in a claim, whose unit is ns.
const claimRandom = 16

// creationTime returns the creation time for a new producer. Of two producers with one name the later one wins, by a
// claim that is this time with random low bits (see nameClaim). Each result is therefore far enough past the previous
// one that those bits cannot reverse the order.
func creationTime() time.Time { return concurrent.DistinctTime(2 << claimRandom) }

// onInit handles the response to PRODUCER_INIT on c, which has the producer ID and epoch for numbering. As in onOpen, a
// retriable error leads to a backoff, and any other error fails the queued messages.
func (l *pipeline) onInit(c *wire.Conn, k *wire.Call) {
	var reply protocol.ProducerInitReply
	err := k.Err
	if err == nil {
		err = reply.Decode(k.Payload)
	}
	if err == nil && reply.ProducerID == 0 {
		err = &protocol.Error{Code: protocol.BadFrame, Detail: "PRODUCER_INIT answered producer 0"}
	}
	l.p.mu.Lock()
	if l.conn != c {
		l.p.mu.Unlock()
		return
	}
	n := &l.num
	l.initPending = false
	final := err != nil && !wire.Retriable(err)
	switch {
	case err == nil:
		n.initialized, n.id, n.epoch = true, reply.ProducerID, reply.Epoch
		l.backoff.Reset()
		l.answerClaims(nil)
	case !final:
		l.lastErr = err
		if protocol.AsError(err).Code == protocol.UnknownHandle {
			l.handle = 0
		}
		l.pause()
		l.resumeAt = max(l.resumeAt, l.p.now()+int64(k.Pause))
	default:
		// Any other error is permanent.
		err = fmt.Errorf("client: initialize the idempotent producer for %s/%d: %w", l.topic.name, l.partition, err)
		l.failAll(err)
	}
	l.unlockAndAct()
	// These steps must run without mu.
	switch {
	case final && protocol.AsError(err).Code == protocol.Fenced:
		l.p.fence(err)
	case err != nil && !final:
		l.p.set.reportRefusal(l.topic.name, l.partition, err)
	}
}

// fence stops a producer because a newer one has claimed its name.
func (p *Producer) fence(why error) {
	p.fenced.CompareAndSwap(nil, &why)
	err := *p.fenced.Load() // the first error wins
	for _, t := range p.allTopics() {
		for _, l := range t.allPipelines() {
			l.fence(err)
		}
		t.failWaiting(err)
	}
}

// fence stops accepting messages, and fails those that are not in flight.
func (l *pipeline) fence(err error) {
	l.p.mu.Lock()
	l.fenced = err
	l.failAll(err)
	l.unlockAndAct()
}
