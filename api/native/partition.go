package native

import (
	"context"
	"net"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// A link is the connection to the broker, and a handle is the broker's number for a partition that is open on it. A run
// is the frames of messages that are published to one partition with one header, and acknowledged together.

// Partition is a partition that is open on a Conn. Only Refresh changes its fields.
type Partition struct {
	protocol.OpenReply
	Items  uint32 // of the response to OPEN: bits such as protocol.OpenedCompress
	at     time.Time
	handle *handle
}

// Open opens a partition of an existing topic. The caller closes it.
func (c *Conn) Open(ctx context.Context, topic string, partition uint32) (*Partition, error) {
	if err := c.link.admitHandle(); err != nil {
		return nil, err
	}
	return c.link.openOwn(ctx, partitionName{topic, partition}, protocol.OpenNoCreate)
}

// Probe returns what OPEN reports about a topic, from any partition that can be opened.
func (c *Conn) Probe(ctx context.Context, topic string, create bool) (protocol.OpenReply, error) {
	reply, err := c.link.inspect(ctx, topic, create)
	return reply.OpenReply, err
}

// openOwn opens a handle that is not shared, and is therefore closed with its last user.
func (l *sharedLink) openOwn(ctx context.Context, name partitionName, flags uint8) (*Partition, error) {
	return l.startOpen(name, flags).await(ctx)
}

// startOpen sends OPEN for a partition, and returns it without waiting; the caller then calls await. The handle is not
// shared with other requests, so it starts as stale, which closes it with its last user. The request itself counts as a
// user, so that the handle is closed even if the caller gives up before the response.
func (l *sharedLink) startOpen(name partitionName, flags uint8) *Partition {
	h := &handle{link: l, name: name, opened: make(chan struct{}), stale: true, users: 2} // the caller and the request
	p := &Partition{at: time.Now(), handle: h}
	l.mu.Lock()
	l.request(l.nextSequence(), protocol.OpOpen, 0, 0, name.topic, &protocol.Open{Partition: name.partition, Flags: flags}, func(payload []byte, err error) {
		h.err = err
		if err == nil {
			h.err = p.Decode(payload)
		}
		if h.err == nil {
			h.id, p.Items, l.byID[p.Handle] = p.Handle, l.items, h
			l.recount()
			h.leave()
		}
		close(h.opened)
	})
	l.mu.Unlock()
	return p
}

// await waits for the response to the OPEN of startOpen. If ctx ends first, the handle is closed once it arrives.
func (p *Partition) await(ctx context.Context) (*Partition, error) {
	h := p.handle
	select {
	case <-h.opened:
	case <-ctx.Done():
	}
	select { // a response counts even if ctx ended while the caller awaited another partition
	case <-h.opened:
		if h.err != nil {
			return nil, h.err
		}
		return p, nil
	default:
		p.Close()
		return nil, ctx.Err()
	}
}

// Close closes the partition once its runs are awaited and its subscriptions have ended. p may be nil.
func (p *Partition) Close() {
	if p != nil {
		p.handle.release(nil)
	}
}

// InProcess reports whether p is open on a connection to a node in this process.
func (p *Partition) InProcess() bool {
	_, isPipe := p.handle.link.conn.(*inproc.Pipe)
	return isPipe
}

// Older reports whether the fields of p are older than age.
func (p *Partition) Older(age time.Duration) bool { return time.Since(p.at) > age }

// Refresh reads the fields of partitions again, from the topics that now have their names, and reports for each whether
// it could. Otherwise they keep their values.
func Refresh(ctx context.Context, partitions ...*Partition) []bool {
	done, now := make([]bool, 0, len(partitions)), time.Now()
	for chunk := range slices.Chunk(partitions, fanOut) {
		var opening [fanOut]*Partition
		for i, p := range chunk {
			p.at, opening[i] = now, p.handle.link.startOpen(p.handle.name, protocol.OpenNoCreate)
		}
		for i, p := range chunk {
			done = append(done, p.adopt(ctx, opening[i]))
		}
	}
	return done
}

// adopt copies the fields from again, a second OPEN of the same partition, and closes that one. It reports whether that
// OPEN succeeded.
func (p *Partition) adopt(ctx context.Context, again *Partition) bool {
	if _, err := again.await(ctx); err != nil {
		return false
	}
	p.OpenReply, p.Items = again.OpenReply, again.Items
	again.Close()
	return true
}

// Subscribe starts a stream that delivers to in. Unsubscribe ends it.
func (p *Partition) Subscribe(ctx context.Context, in *Inbox, m protocol.Subscribe) (sub *Subscription, reply protocol.SubscribeReply, err error) {
	build := func(id uint32) Message {
		m.Subscription = id
		return &m
	}
	sub, err = p.subscribe(ctx, &Subscription{Inbox: in, ends: m.Flags&txn.SubscribeEnds != 0}, protocol.OpSubscribe, build, reply.Decode)
	return sub, reply, err
}

// subscribe starts a subscription of any kind, and passes the response to decode. build makes the request for a
// subscription number. The subscription counts as a user of the partition's handle, which therefore stays open until
// the subscription ends.
func (p *Partition) subscribe(ctx context.Context, sub *Subscription, op protocol.Opcode, build func(id uint32) Message, decode func([]byte) error) (*Subscription, error) {
	l := p.handle.link
	l.mu.Lock()
	p.handle.users++
	l.mu.Unlock()
	sub.handle = p.handle
	payload, err := sub.start(ctx, op, build)
	if err == nil {
		err = decode(payload)
	}
	if err != nil {
		sub.unsubscribe()
		return nil, err
	}
	return sub, nil
}

// Err returns the error with which the subscription has ended, or nil.
func (s *Subscription) Err() error {
	l := s.handle.link
	l.mu.Lock()
	defer l.mu.Unlock()
	return s.err
}

// Outgoing is a run for Send.
type Outgoing struct {
	Partition *Partition
	Bytes     []byte   // protocol.HeaderSize bytes that Send overwrites, and then the frames
	More      [][]byte // the rest of the frames, if they are in several pieces
	Flags     uint32   // such as protocol.RunResume
	Run       *Run     // set by Send; the caller waits for it once
}

func (o *Outgoing) size() int {
	n := len(o.Bytes)
	for _, piece := range o.More {
		n += len(piece)
	}
	return n
}

// Send writes runs at the level of their topics, with one write for each connection, and does not wait for the
// acknowledgements. It does not copy the bytes, and has finished with them when it returns. If ctx ends during a write,
// that connection ends. ConnectShared describes the exception.
func Send(ctx context.Context, runs []*Outgoing) {
	for _, o := range runs {
		// Below, a run that has been sent has its Run set, so each link is written only once.
		o.Run = nil
	}
	for i, o := range runs {
		switch l := o.Partition.handle.link; {
		case l.gathers.Load():
			l.gather(ctx, o)
		case o.Run == nil:
			l.sendRuns(ctx, runs[i:])
		}
	}
}

// sendRuns writes the runs that belong to this link with one write, on the caller's goroutine. It skips the runs of
// other links.
func (l *sharedLink) sendRuns(ctx context.Context, runs []*Outgoing) {
	// Take the right to write. If ctx ends first, nothing is written below.
	select {
	case l.writing <- struct{}{}:
		defer func() { <-l.writing }()
	case <-ctx.Done():
	}
	// unsent is why nothing can be written. Each run is still started, so that its Wait reports that error.
	unsent, out := ctx.Err(), make(net.Buffers, 0, 1+len(runs))
	l.mu.Lock()
	if unsent == nil {
		unsent = l.err
	}
	// Requests that were queued earlier go first in the same write, so that they stay ahead.
	if unsent == nil && len(l.out) > 0 {
		out, l.out = append(out, l.out), nil
	}
	for _, o := range runs {
		if o.Partition.handle.link == l {
			l.startRun(o, unsent)
			out = append(append(out, o.Bytes), o.More...)
		}
	}
	l.mu.Unlock()
	if unsent != nil {
		return
	}
	if pipe, ok := l.conn.(*inproc.Pipe); ok && pipe.TryWrite(out...) {
		return
	}
	// A write cannot be taken back halfway, so the end of ctx ends the link.
	defer context.AfterFunc(ctx, func() { l.abandon(ctx.Err()) })()
	if _, err := tlsio.WriteBuffers(l.conn, &out); err != nil {
		l.fail(err)
	}
}

// startRun prepares a publish for writing: it sets o.Run, fills in the PRODUCE header, and registers the run for its
// ACK. If unsent is not nil, the run fails at once with that error. Either way it keeps the handle open until Run.Wait.
// mu is held.
func (l *sharedLink) startRun(o *Outgoing, unsent error) {
	h := o.Partition.handle
	h.users++
	o.Run = &Run{handle: h, sequence: l.nextSequence(), size: o.size(), done: make(chan struct{}), err: unsent}
	if unsent != nil {
		close(o.Run.done)
		return
	}
	protocol.HeaderOf(o.Bytes).PutProduce(protocol.LevelTopic, h.id, o.Run.sequence, uint32(o.Run.size-protocol.HeaderSize))
	protocol.HeaderOf(o.Bytes).SetRunFlags(o.Flags)
	h.runs = append(h.runs, o.Run)
}

// Wait waits for the acknowledgement of a run from Send.
func (r *Run) Wait(ctx context.Context) error {
	defer r.handle.release(nil)
	// There are two selects, so that an acknowledgement that has arrived counts even if ctx has ended too.
	select {
	case <-r.done:
	case <-ctx.Done():
	}
	select {
	case <-r.done:
		return r.err
	default:
		return unknownOutcome(ctx.Err())
	}
}

// CloseProducer lets the partition forget a producer, all of whose attempts were answered. It waits for the answer,
// because closing the connection would drop the request. p may be nil.
func (p *Partition) CloseProducer(ctx context.Context, id uint64) error {
	if p == nil {
		return nil
	}
	l, reply := p.handle.link, &pending{done: make(chan struct{})}
	l.mu.Lock()
	l.request(l.nextSequence(), protocol.OpProducerClose, 0, p.handle.id, "", &protocol.ProducerClose{ProducerID: id}, reply.answer)
	l.mu.Unlock()
	_, err := reply.wait(ctx)
	return err
}
