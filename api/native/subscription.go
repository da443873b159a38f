package native

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Subscription is the flow of one partition to one request.
type Subscription struct {
	handle  *handle
	session *Session
	Inbox   *Inbox
	id      uint32
	ends    bool // its deliveries have txn.Ends as their payload
	Slot    int  // the request's own index for it

	Items uint32 // the item count of the response that started it

	// guarded by the link's mu
	err     error // why the server ended it
	started bool  // the link waits for a second response, which would end it
	closed  bool
}

// Delivery is a DELIVER run, or the error that ended a subscription.
type Delivery struct {
	Sub       *Subscription
	Flags     protocol.DeliverFlags
	Watermark uint64
	Ends      txn.Ends // both are the watermark, unless the subscription has txn.SubscribeEnds
	Grants    []protocol.Grant
	Status    protocol.PoolStatus // with protocol.DeliverStatus
	Frames    []byte              // nil if the inbox had no room for them
	Batches   []inproc.Batch      // in place of Frames, with Inbox.Hold; valid until Free
	Size      int                 // bytes that it took from the credit
	Reserved  int                 // bytes that Inbox.Reserve has granted
	Err       error

	free     func()
	pooled   *[]byte // the memory of Frames, with Inbox.Reuses
	verified bool    // all frames have passed protocol.CheckStored
}

// MaxInbox is how many bytes of leased messages an inbox without Allocate takes before it drops further frames.
const MaxInbox = 8 << 20

// Inbox queues the deliveries of a request's subscriptions.
type Inbox struct {
	// Admit, if it is set before the first subscription, sees each delivery first and may change it. It must not block.
	Admit func(*Delivery)

	// Handle, if it is set before the first subscription, takes each delivery instead of the queue. It runs with the
	// link's lock held, so it must not block or use a subscription.
	Handle func(Delivery)

	// Allocate, if it is set before the first subscription, provides the memory for the frames of a delivery, or nil to
	// drop them. Delivery.Free calls free. While Allocate waits, the link reads nothing, so it may wait only if no other
	// client uses the link. Deliveries that arrive after Unsubscribe are freed. With Allocate, a delivery may lack
	// the control records behind its last message.
	Allocate func(size int) (frames []byte, free func())

	// Hold, if it is set before the first subscription, lets a node in this process deliver large Kafka batches as
	// Delivery.Batches. Such a delivery keeps a segment open. Hold is called for it in place of Allocate, and returns
	// nil to drop it.
	Hold func(size int) (free func())

	// Reserve, if it is set before the first subscription, is asked before the frames of a large delivery are allocated.
	// If it fails, the delivery has that error, its grants and no frames. It must not block.
	Reserve func(size int) error

	// Reuses, if it is set before the first subscription, takes the memory of large deliveries from a pool. Their
	// frames are invalid after Delivery.Free.
	Reuses bool

	// Behind, if it is set before the first subscription, says that a Session's streams will read a backlog.
	Behind bool

	ready chan struct{} // capacity 1

	mu    sync.Mutex
	queue []Delivery
	// room is how many more bytes of leased messages are kept. Credit bounds a stream in bytes, but a queue only in
	// messages.
	room int
}

// NewInbox returns an empty inbox.
func NewInbox() *Inbox { return &Inbox{ready: make(chan struct{}, 1), room: MaxInbox} }

// put passes a delivery to Handle, or queues it. Beyond MaxInbox bytes, a delivery of leased messages keeps its grants
// but loses its frames.
func (in *Inbox) put(d Delivery) {
	if in.Handle != nil {
		in.Handle(d)
		return
	}
	if in.Admit != nil {
		in.Admit(&d)
	}
	in.mu.Lock()
	switch {
	case len(d.Grants) == 0 || in.Allocate != nil:
		// A stream is already bounded by its credit in bytes, and Allocate has its own limit.
	case in.room <= 0:
		d.Frames = nil
	default:
		in.room -= len(d.Frames)
	}
	in.queue = append(in.queue, d)
	in.mu.Unlock()
	concurrent.Wake(in.ready)
}

// Ready receives a value when something may have arrived.
func (in *Inbox) Ready() <-chan struct{} { return in.ready }

// Wake makes Ready receive a value.
func (in *Inbox) Wake() { concurrent.Wake(in.ready) }

// Interrupt ends a Wait with a delivery that has no subscription.
func (in *Inbox) Interrupt() { in.put(Delivery{}) }

// Take returns what has arrived.
func (in *Inbox) Take() []Delivery {
	in.mu.Lock()
	defer in.mu.Unlock()
	queue := in.queue
	in.queue = nil
	return queue
}

// Wait returns what has arrived as soon as there is something. It returns nothing when timer fires or stop is closed.
func (in *Inbox) Wait(ctx context.Context, timer <-chan time.Time, stop <-chan struct{}) ([]Delivery, error) {
	return in.Watch(ctx, timer, stop, nil)
}

// ErrGrown means that a request has to subscribe to the partitions that its topic has gained.
var ErrGrown = errors.New("the topic has gained partitions")

// Watch is Wait that returns ErrGrown when grown, which is from TopicFacts, is closed.
func (in *Inbox) Watch(ctx context.Context, timer <-chan time.Time, stop, grown <-chan struct{}) ([]Delivery, error) {
	for {
		select {
		case <-grown:
			return nil, ErrGrown
		case <-in.ready:
			if queue := in.Take(); len(queue) > 0 {
				return queue, nil
			}
		case <-timer:
			return nil, nil
		case <-stop:
			return nil, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// readDelivery reads the frames that follow a DELIVER header, and passes them to their subscription. The subscription's
// inbox decides where their memory comes from. If the subscription has ended or there is no memory, the frames are
// discarded, so that the link can go on.
func (l *sharedLink) readDelivery(h *protocol.Header, payload []byte, in *bufio.Reader) (err error) {
	d := Delivery{Flags: h.DeliverFlags(), Watermark: h.Offset(), Size: int(h.RunBytes())}
	d.Ends = txn.Ends{Stable: d.Watermark, Visible: d.Watermark}
	l.mu.Lock()
	d.Sub = l.subs[h.Subscription()]
	l.mu.Unlock()
	// Decode the header's payload, whose meaning depends on the kind of subscription.
	switch {
	case d.Sub == nil:
	case d.Sub.ends:
		// The subscription has asked for the partition's stable and visible ends, which then are the payload.
		err = d.Ends.Decode(payload)
	case d.Flags&protocol.DeliverStatus != 0:
		err = d.Status.Decode(payload)
	default:
		d.Grants, err = protocol.DecodeGrants(nil, payload)
	}
	if err != nil {
		return err
	}
	if !l.takeBatches(&d, in) {
		err = d.readFrames(in)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	// Nobody would free the memory from Allocate once the subscription is closed.
	if err != nil || d.Sub == nil || d.Sub.closed && d.free != nil {
		d.Free()
	} else {
		d.Sub.Inbox.put(d)
	}
	return err
}

// takeBatches takes the delivery's Kafka batches without reading its frames, if its inbox and the node allow that. It
// reports whether the frames are consumed.
func (l *sharedLink) takeBatches(d *Delivery, in *bufio.Reader) bool {
	pipe, local := l.conn.(*inproc.Pipe)
	framesAreNext := d.Size > 0 && in.Buffered() == 0
	if !local || !framesAreNext || d.Sub == nil || d.Sub.Inbox.Hold == nil {
		return false
	}
	batches, release := pipe.TakeBatches()
	if batches == nil {
		return false
	}
	free := d.Sub.Inbox.Hold(d.Size)
	if free == nil {
		release()
		return true
	}
	d.Batches = batches
	d.free = func() {
		release()
		free()
	}
	return true
}

// readFrames reads the delivery's frames into the memory that its inbox provides, or discards them.
func (d *Delivery) readFrames(in *bufio.Reader) (err error) {
	// Get the memory for the frames. d.Frames stays nil if the subscription has ended or its inbox has no room.
	switch {
	case d.Sub == nil, !d.reserve():
	case d.Sub.Inbox.Allocate != nil:
		d.Frames, d.free = d.Sub.Inbox.Allocate(d.Size)
	case d.Sub.Inbox.Reuses && poolsSize(d.Size):
		d.pooled = takePooled(d.Size)
		d.Frames = (*d.pooled)[:d.Size]
	default:
		d.Frames = memlimit.Allocate(d.Size)
	}
	if d.Frames == nil {
		_, err = in.Discard(d.Size)
	} else if _, err = io.ReadFull(in, d.Frames); err == nil && d.free != nil {
		// Verifying the frames now finds them in the CPU's cache, and saves that time between a request and its response.
		d.verified = d.EachFrame(func(protocol.Frame) (bool, error) { return true, nil }) == nil
	}
	// Only a verified delivery is trimmed. A damaged one is passed on as it is, and its receiver reports the damage.
	if d.verified {
		d.trim()
	}
	return err
}

// trim moves the messages of a verified delivery to smaller memory if control records behind them are most of it. In a quiet topic
// with many groups, nearly all frames are their commits.
func (d *Delivery) trim() {
	end := 0
	for rest := d.Frames; len(rest) > 0; {
		f := protocol.Frame(rest)
		rest = rest[f.Header().FrameSize():]
		if f.Opcode() == 0 {
			end = len(d.Frames) - len(rest)
		}
	}
	if 2*end > len(d.Frames) {
		return
	}
	frames, free := []byte{}, func() {}
	if end > 0 {
		if frames, free = d.Sub.Inbox.Allocate(end); frames == nil {
			return
		}
	}
	copy(frames, d.Frames)
	d.Free()
	d.Frames, d.free = frames, free
}

// Free returns the frames to Inbox.Allocate, or to the pool of Inbox.Reuses. It releases the segment of Batches.
func (d *Delivery) Free() {
	if d.pooled != nil {
		givePooled(d.pooled)
	}
	if d.free != nil {
		d.free()
	}
	d.Frames, d.Batches, d.free, d.pooled = nil, nil, nil, nil
}

// EachFrame verifies the frames of a delivery and calls take for each until it returns false.
func (d *Delivery) EachFrame(take func(protocol.Frame) (bool, error)) error {
	for rest := d.Frames; len(rest) > 0; {
		n, err := d.frameSize(rest)
		if err != nil {
			name := d.Sub.handle.name
			e := &protocol.Error{Code: protocol.Corrupt, Detail: fmt.Sprintf("%s/%d: %v", name.topic, name.partition, err)}
			if len(rest) >= protocol.HeaderSize {
				e.From, e.To = protocol.Frame(rest).Span()
			}
			return e
		}
		frame := protocol.Frame(rest[:n])
		if p := frame.Prelude(); p.Codec != 0 && !frame.Compressed() {
			return &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("%v is encoded with codec %d, which only its producer's clients can read", frame, p.Codec)}
		}
		if more, err := take(frame); err != nil || !more {
			return err
		}
		rest = rest[n:]
	}
	return nil
}

// frameSize verifies the first of some frames of the delivery, unless that has been done, and returns its size.
func (d *Delivery) frameSize(frames []byte) (int, error) {
	if d.verified {
		return int(protocol.HeaderOf(frames).FrameSize()), nil
	}
	return protocol.CheckStored(frames, protocol.MaxDataFrame)
}

// start sends SUBSCRIBE or QUEUE_SUBSCRIBE and waits for the response. build makes the request for a subscription number.
func (s *Subscription) start(ctx context.Context, op protocol.Opcode, build func(id uint32) Message) ([]byte, error) {
	l := s.handle.link
	l.mu.Lock()
	starting := s.queueStart(op, build)
	l.mu.Unlock()
	return starting.wait(ctx)
}

// queueStart registers the subscription under a new number, and queues its request, which build makes. The result
// completes with the first response. The broker ends a subscription with a second response to the same request, so
// after a success the connection keeps waiting for that. The connection's mu is held.
func (s *Subscription) queueStart(op protocol.Opcode, build func(id uint32) Message) *pending {
	l, p := s.handle.link, &pending{done: make(chan struct{})}
	correlation := l.nextSequence()
	s.id = uint32(correlation)
	l.subs[s.id] = s
	l.recount()
	l.request(correlation, op, 0, s.handle.id, "", build(s.id), func(payload []byte, err error) {
		s.err = err
		if s.started = err == nil && !s.closed; s.started {
			l.calls[correlation] = s.ended // a second response ends the subscription
		}
		s.Items = l.items
		p.answer(payload, err)
	})
	return p
}

// ended handles the second response to a subscribe request, by which the broker ends the subscription.
func (s *Subscription) ended(_ []byte, err error) {
	s.err = err
	s.Inbox.put(Delivery{Sub: s, Err: err})
}

// Retired reports whether the subscription's link takes no new operations. A broker that drains delivers nothing more.
func (s *Subscription) Retired() bool {
	select {
	case <-s.handle.link.retire:
		return true
	default:
		return false
	}
}

// Credit allows n more bytes of a stream.
func (s *Subscription) Credit(n int) { s.Request(n, 0) }

// Request sends a CREDIT. Only a pool subscription takes flags.
func (s *Subscription) Request(n int, flags uint32) {
	var h protocol.Header
	h.PutCredit(s.id, uint32(n))
	h.SetCreditFlags(flags)
	l := s.handle.link
	l.mu.Lock()
	l.send(&h, nil)
	l.mu.Unlock()
}

// unsubscribe ends the subscription. When the response arrives, every delivery is in the inbox.
func (s *Subscription) unsubscribe() *pending {
	l, p := s.handle.link, &pending{done: make(chan struct{})}
	l.mu.Lock()
	s.closed = true
	s.queueEnd(p)
	l.mu.Unlock()
	s.release()
	return p
}

// queueEnd queues UNSUBSCRIBE. Deliveries can arrive until its answer does, so the subscription is removed from the
// connection only then. response gets that answer, and may be nil. The connection's mu is held.
func (s *Subscription) queueEnd(response *pending) {
	l := s.handle.link
	l.request(l.nextSequence(), protocol.OpUnsubscribe, 0, 0, "", &protocol.Unsubscribe{Subscription: s.id}, func(_ []byte, err error) {
		s.closed = true
		delete(l.subs, s.id)
		l.recount()
		if s.started { // a failing link and a forwarding node may answer this request before the first
			delete(l.calls, uint64(s.id))
		}
		if response != nil {
			response.answer(nil, err)
		}
	})
}

// release ends the subscription's use of its handle and link.
func (s *Subscription) release() {
	s.handle.release(s.Err())
	if s.session != nil { // a Conn has none
		s.session.release(s.handle.link)
	}
}

// Settle sends one SETTLE, calls sent, and waits for the response. Its errors are those of Settling.Wait.
func (s *Subscription) Settle(ctx context.Context, items []protocol.SettleItem, reply *protocol.SettleReply, sent func()) error {
	settling := s.StartSettle(items)
	sent()
	return settling.Wait(ctx, reply)
}

// Unsubscribe ends the subscriptions that are not nil, without waiting for the answers.
func Unsubscribe(subs ...*Subscription) {
	StartUnsubscribe(subs)
}

// StartUnsubscribe is Unsubscribe for a caller that waits. After wait has returned nil, every delivery is in its inbox.
func StartUnsubscribe(subs []*Subscription) (wait func(context.Context) error) {
	var answers []*pending
	for _, s := range subs {
		if s != nil {
			answers = append(answers, s.unsubscribe())
		}
	}
	return func(ctx context.Context) (failed error) {
		for _, p := range answers {
			_, err := p.wait(ctx)
			failed = cmp.Or(failed, err)
		}
		return failed
	}
}
