package client

import (
	cryptorand "crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// numbering assigns sequence numbers to a pipeline's batches, so that the broker appends none of them twice.
//
//	answered          sent, not answered                not sent yet
//	… ────────┬─────────┬─────────┬─────────┬───────── open, queue
//	          settled                       next
//
// A batch gets its number when it is first sent, and keeps it until it is answered. After a lost connection,
// unanswered batches are sent again with the same numbers and in the same runs. The broker remembers the last
// protocol.RememberedBatches runs of a producer, so at most that many may be unanswered. A refusal means that
// nothing was appended and that later runs were refused too; their numbers are reused in the same epoch. If a
// numbered batch is abandoned with an unknown outcome, or the broker expects other numbers, numbering restarts at 0
// in a new epoch, which fences batches of the old epoch that are still in transit.
//
// With mu of the pipeline.
type numbering struct {
	wanted  bool // by the options, and supported by the broker of this connection
	begun   bool // id and epoch are known
	asking  bool // PRODUCER_INIT is under way
	id      uint64
	epoch   uint16
	next    uint32 // sequence of the next batch that gets a number
	settled uint32 // sequence that the broker expects, by what it has answered
	tail    uint32 // sequence of the next batch that joins the queue, if nothing comes in between
	run     uint32 // ordinal of the newest run: a retry keeps the original runs

	// since nothing was in flight
	gap    bool // a batch was refused permanently, so later ones are refused too
	void   bool // likewise, and no unanswered batch is in the log: some lost records, so none may keep its number
	anew   bool // no batch has the sequence that the broker expects: start a new epoch
	forgot bool // likewise, and the broker has forgotten the producer

	doubt bool // the batch with the newest number was abandoned, and may have been appended
}

// producerID is the id of a producer that has a name; 0 = it has none.
func producerID(name string) uint64 {
	if name == "" {
		return 0
	}
	sum := sha256.Sum256([]byte("millrace producer " + name))
	return max(1, binary.BigEndian.Uint64(sum[:]))
}

// randomProducerID returns the id of a producer without a name. PRODUCER_INIT would return a random number too, and
// cost a round trip. The source is the system's, which differs between the clones of a process snapshot.
func randomProducerID() uint64 {
	var b [8]byte
	cryptorand.Read(b[:]) // it never fails
	return max(1, binary.BigEndian.Uint64(b[:]))
}

// mayBeThere reports whether a run that was refused with this error may be in the log, now or after the broker
// restarts.
func mayBeThere(code protocol.Code) bool {
	switch code {
	case protocol.StorageFailed, protocol.Internal, protocol.Timeout, protocol.UnknownOutcome, protocol.NoQuorum:
		return true
	}
	return false
}

// window is how many runs may be unanswered. With mu.
func (l *pipeline) window() int {
	if l.num.wanted {
		return min(l.p.cfg.maxInFlight, protocol.RememberedBatches)
	}
	return l.p.cfg.maxInFlight
}

// number gives b, which is about to be sent in the newest run, its number if it has none. With mu.
func (l *pipeline) number(b *batch) {
	n := &l.num
	if b.numbered {
		return
	}
	b.run = n.run
	if b.attr.ids || b.sealed != nil && !b.foreseen { // it needs none, or was sent without one
		return
	}
	if n.wanted {
		b.numbered, b.first = true, n.next
		n.next += uint32(b.records)
		if p := &b.frame.Prelude; b.foreseen && p.ProducerID == n.id && p.ProducerEpoch == n.epoch && p.FirstSequence == b.first {
			return
		}
		b.frame.Number(n.id, n.epoch, b.first)
	}
	b.sealed, b.foreseen = nil, false
}

// enqueue adds b to the queue. With mu.
func (l *pipeline) enqueue(b *batch) {
	if l.queue.Len() == 0 {
		l.num.tail = l.num.next
	}
	l.num.tail += uint32(b.records)
	l.queue.Push(b)
}

// seal encodes a frame while it is still in the CPU cache of the goroutine that filled it, with the number that it
// will get if nothing intervenes; nil if that is unknown. A frame that gets another number is sealed again when it
// is sent.
func (l *pipeline) seal(f *protocol.Batch) protocol.Frame {
	if !l.p.cfg.numbered {
		return f.SealUnnumbered()
	}
	l.mu.Lock()
	n := l.num
	if l.queue.Len() == 0 {
		n.tail = n.next
	}
	if l.open != nil {
		n.tail += uint32(l.open.records)
	}
	l.mu.Unlock()
	if !n.wanted || !n.begun {
		return nil
	}
	f.Number(n.id, n.epoch, n.tail)
	return f.Seal()
}

// together reports whether b may be sent in the run of first, by their numbers. Scheduled batches of
// several messages are remembered one by one. With mu.
func (l *pipeline) together(first, b *batch) bool {
	run := l.num.run
	if b.numbered {
		run = b.run
	}
	return run == first.run && (!l.num.wanted || b.attr.deliverAt == 0 || b.records == 1 && first.records == 1)
}

// unnumber takes back the number of a batch that was not appended.
func (b *batch) unnumber() {
	if b.numbered {
		b.numbered, b.unknown, b.foreseen, b.sealed = false, false, false, nil
	}
}

// sent is how many batches at the head of the queue have numbers. With mu.
func (l *pipeline) sent() (n int) {
	for _, b := range l.queue.All() {
		if !b.numbered {
			break
		}
		n++
	}
	return n
}

// renumber gives the following batches the numbers that the broker expects. With mu, when nothing is in flight and
// failed is empty.
func (l *pipeline) renumber() {
	n := &l.num
	if !n.begun {
		return
	}
	sent := l.sent()
	fixed, live := 0, false
	for i, b := range l.queue.All()[:sent] {
		if live = live || !b.gone; b.unknown {
			fixed = i + 1
		}
	}
	switch {
	case n.anew, n.void && fixed > 0:
		l.beginAnew()
		return
	case sent > 0 && !live && !l.named(): // their callers no longer wait
		n.doubt, fixed = true, 0
		l.dropSent()
		sent = 0
	}
	n.gap, n.void = false, false
	n.next = n.settled
	if fixed > 0 {
		last := l.queue.All()[fixed-1]
		n.next = last.first + uint32(last.records)
	}
	for _, b := range l.queue.All()[fixed:sent] {
		b.unnumber()
	}
	if fixed == 0 && n.doubt {
		l.beginAnew()
	}
}

// dropSent removes the numbered batches, all of which are already gone. With mu.
func (l *pipeline) dropSent() {
	for l.queue.Len() > 0 && l.queue.All()[0].numbered {
		b := l.queue.Pop()
		l.queued -= b.bytes
		l.recycle(b)
	}
}

// beginAnew starts a new epoch, or a new id if no epoch is left. An unnamed producer is the only user of its id, so
// it raises the epoch itself. With mu, as renumber.
func (l *pipeline) beginAnew() {
	n := &l.num
	for i := 0; i < l.queue.Len() && l.queue.All()[i].numbered; {
		b := l.queue.All()[i]
		if !b.gone && !(n.forgot && b.unknown) {
			b.unnumber()
			i++
			continue
		}
		l.queue.Remove(i)
		l.queued -= b.bytes
		l.resolve(b, wire.Part{}, l.undelivered(b, l.last))
	}
	*n = numbering{wanted: n.wanted, begun: n.begun, asking: n.asking, id: n.id, epoch: n.epoch, run: n.run}
	switch {
	case l.named() || n.epoch == math.MaxUint16:
		n.begun = false
	default:
		n.epoch++
	}
}

// named reports whether another producer may publish under the same id.
func (l *pipeline) named() bool { return l.p.cfg.name != "" }

// outOfSequence handles a run that the broker refused for its sequence numbers. It determines which batches must be
// abandoned because it is unknown whether they were appended. With mu.
//
//	expected < first: the batches in between were refused or lost with a suffix, and the run is missing too
//	expected = 0, after others were answered: the broker has forgotten the producer
//	expected > first: the run was appended, but is no longer remembered
func (l *pipeline) outOfSequence(r *run, e *protocol.Error) (lost bool) {
	n, expected := &l.num, uint32(e.From)
	head := r.batches[0].first
	behind := int32(head-expected) < 0
	if len(l.failed) > 0 {
		head = l.failed[0].first
	}
	switch {
	case expected == 0 && n.settled != 0:
		n.anew, n.forgot = true, true
		return false
	case behind:
		n.anew, n.forgot = true, true
		for _, b := range r.batches {
			b.unknown = true
		}
		return true
	case expected != n.settled && expected != head, expected != head && l.anyUnknown(r):
		n.anew = true
	}
	return false
}

// anyUnknown reports whether a batch of r, or one that failed before it, was sent on an earlier
// connection. With mu.
func (l *pipeline) anyUnknown(r *run) bool {
	for _, list := range [][]*batch{l.failed, r.batches} {
		for _, b := range list {
			if b.unknown {
				return true
			}
		}
	}
	return false
}

// askNumber sends PRODUCER_INIT.
func (l *pipeline) askNumber(c *wire.Conn, handle uint32, known uint16) {
	m := protocol.ProducerInit{ProducerID: producerID(l.p.cfg.name)}
	if m.ProducerID != 0 {
		m.Epoch, m.Claim = known, l.p.claimBy(c)
	}
	c.Start(&wire.Call{Then: func(k *wire.Call) { l.initialised(c, k) }}, protocol.OpProducerInit, handle, "", m.AppendTo(nil))
}

// claimBy returns the producer's claim to its name: approximately the broker's time when the producer was created.
// It never changes, and its low bits are random so that it is unique.
func (p *Producer) claimBy(c *wire.Conn) uint64 {
	claim := c.Hello.Clock + uint64(p.began.Sub(c.Greeted))
	p.claim.CompareAndSwap(0, claim&^(1<<claimRandom-1)|rand.Uint64N(1<<claimRandom-1)+1)
	return p.claim.Load()
}

// claimRandom are the low bits of a claim, ns, that are random.
const claimRandom = 16

// births orders the producers of a process.
var births struct {
	mu   sync.Mutex // held briefly
	last time.Time  // guarded by mu
}

// birth returns the creation time of a producer: now, but far enough after that of the previous producer for its
// claim to be the later one.
func birth() time.Time {
	births.mu.Lock()
	defer births.mu.Unlock()
	now := time.Now()
	if least := births.last.Add(2 << claimRandom); now.Before(least) {
		now = least
	}
	births.last = now
	return now
}

// initialised handles the response to PRODUCER_INIT on c.
func (l *pipeline) initialised(c *wire.Conn, k *wire.Call) {
	var reply protocol.ProducerInitReply
	err := k.Err
	if err == nil {
		err = reply.Decode(k.Payload)
	}
	if err == nil && reply.ProducerID == 0 {
		err = &protocol.Error{Code: protocol.BadFrame, Detail: "PRODUCER_INIT answered producer 0"}
	}
	l.mu.Lock()
	if l.conn != c {
		l.mu.Unlock()
		return
	}
	n := &l.num
	n.asking = false
	final := err != nil && !wire.Retriable(err)
	switch {
	case err == nil:
		n.begun, n.id, n.epoch = true, reply.ProducerID, reply.Epoch
		l.backoff.Reset()
		l.claimed(nil)
	case !final:
		l.last = err
		if protocol.AsError(err).Code == protocol.UnknownHandle {
			l.handle = 0
		}
		l.hold()
		l.resume = max(l.resume, l.p.now()+int64(k.Pause))
	default:
		err = fmt.Errorf("client: initialize the idempotent producer for %s/%d: %w", l.topic.name, l.partition, err)
		l.failAll(err)
	}
	l.leave()
	switch {
	case final && protocol.AsError(err).Code == protocol.Fenced:
		l.p.fence(err)
	case err != nil && !final:
		l.p.c.refused(l.topic.name, l.partition, err)
	}
}

// fence stops a producer because a newer one has claimed its name.
func (p *Producer) fence(why error) {
	p.fenced.CompareAndSwap(nil, &why)
	err := *p.fenced.Load() // the first reason stays
	for _, t := range p.allTopics() {
		for _, l := range t.all() {
			l.refuse(err)
		}
		t.failed(err)
	}
}

// refuse stops accepting messages, and fails those that are not in flight.
func (l *pipeline) refuse(err error) {
	l.mu.Lock()
	l.fenced = err
	l.failAll(err)
	l.leave()
}
