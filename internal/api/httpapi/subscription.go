package httpapi

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// subscription is the flow of one partition to one request.
type subscription struct {
	handle  *handle
	session *session
	inbox   *inbox
	id      uint32
	slot    int // the request's own index for it

	// guarded by the link's mu
	err    error // why the server ended it
	closed bool
}

// delivery is a DELIVER run, or the error that ended a subscription.
type delivery struct {
	sub       *subscription
	flags     protocol.DeliverFlags
	watermark uint64
	grants    []protocol.Grant
	frames    []byte // nil if the inbox had no room for them
	err       error
}

// inbox queues the deliveries of a request's subscriptions.
type inbox struct {
	ready chan struct{} // capacity 1

	mu    sync.Mutex
	queue []delivery
	// room is how many more bytes of leased messages are kept. Credit bounds a stream in bytes, but a queue only in
	// messages.
	room int
}

func newInbox() *inbox { return &inbox{ready: make(chan struct{}, 1), room: maxReplyBytes} }

func (in *inbox) put(d delivery) {
	in.mu.Lock()
	if len(d.grants) > 0 && in.room <= 0 {
		d.frames = nil
	} else if len(d.grants) > 0 {
		in.room -= len(d.frames)
	}
	in.queue = append(in.queue, d)
	in.mu.Unlock()
	select {
	case in.ready <- struct{}{}:
	default:
	}
}

// take returns what has arrived.
func (in *inbox) take() []delivery {
	in.mu.Lock()
	defer in.mu.Unlock()
	queue := in.queue
	in.queue = nil
	return queue
}

// wait returns what has arrived as soon as there is something. It returns nothing when timer fires or stop is closed.
func (in *inbox) wait(ctx context.Context, timer <-chan time.Time, stop <-chan struct{}) ([]delivery, error) {
	for {
		select {
		case <-in.ready:
			if queue := in.take(); len(queue) > 0 {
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

// readDelivery reads the frames that follow a DELIVER header and passes them to their subscription.
func (l *link) readDelivery(h *protocol.Header, leases []byte, in *protocol.Reader) error {
	grants, err := protocol.DecodeGrants(nil, leases)
	if err != nil {
		return err
	}
	d := delivery{flags: h.DeliverFlags(), watermark: h.Offset(), grants: grants, frames: make([]byte, 0, h.RunBytes())}
	for len(d.frames) < int(h.RunBytes()) {
		frame, err := in.Next()
		if err != nil {
			return err
		}
		d.frames = append(d.frames, frame...)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if d.sub = l.subs[h.Subscription()]; d.sub != nil {
		d.sub.inbox.put(d)
	}
	return nil
}

// eachFrame verifies the frames of a delivery and calls take for each until it returns false.
func (d *delivery) eachFrame(take func(protocol.Frame) (bool, error)) error {
	for rest := d.frames; len(rest) > 0; {
		n, err := protocol.CheckStored(rest, protocol.MaxDataFrame)
		if err != nil {
			name, h := d.sub.handle.name, protocol.HeaderOf(rest)
			return &protocol.Error{Code: protocol.Corrupt, Detail: fmt.Sprintf("%s/%d: %v", name.topic, name.partition, err),
				From: h.Offset(), To: h.Offset() + uint64(h.RecordCount())}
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

// start sends SUBSCRIBE or QUEUE_SUBSCRIBE and waits for the response. build makes the request for a subscription number.
func (s *subscription) start(ctx context.Context, op protocol.Opcode, build func(id uint32) wireMessage) ([]byte, error) {
	l, p := s.handle.link, &pending{done: make(chan struct{})}
	l.mu.Lock()
	correlation := l.nextSequence()
	s.id = uint32(correlation)
	l.subs[s.id] = s
	l.request(correlation, op, 0, s.handle.id, "", build(s.id), func(payload []byte, err error) {
		if s.err = err; err == nil && !s.closed {
			l.calls[correlation] = s.ended // a second response ends the subscription
		}
		p.answer(payload, err)
	})
	l.mu.Unlock()
	return p.wait(ctx)
}

func (s *subscription) ended(_ []byte, err error) {
	s.err = err
	s.inbox.put(delivery{sub: s, err: err})
}

// credit allows n more bytes of a stream.
func (s *subscription) credit(n int) {
	var h protocol.Header
	h.PutCredit(s.id, uint32(n))
	l := s.handle.link
	l.mu.Lock()
	l.send(&h, nil)
	l.mu.Unlock()
}

// unsubscribe ends the subscription. When the response arrives, every delivery is in the inbox.
func (s *subscription) unsubscribe() *pending {
	l, p := s.handle.link, &pending{done: make(chan struct{})}
	l.mu.Lock()
	s.closed = true
	err := s.err
	l.request(l.nextSequence(), protocol.OpUnsubscribe, 0, 0, "", &protocol.Unsubscribe{Subscription: s.id}, func(_ []byte, err error) {
		delete(l.subs, s.id)
		delete(l.calls, uint64(s.id))
		p.answer(nil, err)
	})
	l.mu.Unlock()
	s.handle.release(err)
	s.session.release(l)
	return p
}

// unsubscribeAll ends the subscriptions that are not nil.
func unsubscribeAll(subs []*subscription) (answers []*pending) {
	for _, s := range subs {
		if s != nil {
			answers = append(answers, s.unsubscribe())
		}
	}
	return answers
}
