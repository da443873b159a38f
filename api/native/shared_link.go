package native

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/schemawire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

const (
	maxSpare = 256 << 10 // bytes up to which a link keeps its write buffer

	// Bytes of a link's read buffer. Deliveries and larger frames are read directly into their own memory.
	sessionBuffer = 4 << 10
	connBuffer    = 512 // there is a Conn for each client connection, and most are idle
)

// ErrLinkClosed means that a link ended before a request was sent, or while it waited for something repeatable.
var ErrLinkClosed = errors.New("the connection to the broker ended")

// Message is the payload of a request.
type Message interface{ AppendTo([]byte) []byte }

// sharedLink is a connection to the server that many requests share. Unlike client.Client it repeats nothing and reports
// every refusal at once, so that an HTTP client sees throttling as 429 instead of as latency.
//
// The reader never blocks on a request: deliveries are bounded by credit and queued in an inbox.
type sharedLink struct {
	conn    net.Conn
	writing chan struct{} // capacity 1: held during a write
	running sync.WaitGroup
	member  bool        // the broker is a member of a cluster
	gathers atomic.Bool // see ConnectShared
	hello   protocol.HelloReply
	retire  chan struct{} // closed when the broker has sent GOAWAY, or the link has ended
	ended   chan struct{} // closed when err is set

	users int     // guarded by the session's mu: operations in progress
	used  bool    // guarded by the session's mu: since the last sweep
	use   linkUse // guarded by the session's mu

	mu       sync.Mutex
	memory   linkMemory
	ahead    [][]byte // is written before out; see sendRun
	out      []byte
	spare    []byte // the buffer of the last write
	flushing bool   // write is running
	corked   bool   // see together
	onRetire func() // nil = nothing
	err      error  // why it ended
	retired  bool   // it takes no new operations
	sequence uint64
	items    uint32            // of the response that an answer is being called with
	calls    map[uint64]answer // by correlation
	handles  map[partitionName]*handle
	byID     map[uint32]*handle
	subs     map[uint32]*Subscription
}

// answer receives a response with the link's lock held. payload is valid during the call.
type answer func(payload []byte, err error)

type partitionName struct {
	topic     string
	partition uint32
}

// handle is an open partition. It is closed when it is stale or idle, and has no users.
type handle struct {
	link   *sharedLink
	name   partitionName
	opened chan struct{} // closed when id or err is set
	id     uint32
	err    error

	topicID atomic.Uint64 // 0 until Session.identify

	// guarded by the link's mu
	users int
	stale bool
	idle  bool   // no use has ended since the last sweep
	runs  []*Run // not yet answered, oldest first
}

// Run is a PRODUCE run in flight.
type Run struct {
	handle   *handle // of a run from Send, which holds it until Wait
	sequence uint64
	size     int // bytes
	done     chan struct{}
	earlier  []ackPart // if some of its IDs were known
	last     ackPart
	Level    protocol.Level
	TopicID  uint64 // of a run from Session.Produce; 0 without Options.Host
	err      error
}

// newLink starts a link on conn, and sends HELLO unless conn is Greeted. conn may also implement Counted, and may wrap
// the socket.
func newLink(ctx context.Context, conn net.Conn, client string, readBuffer int) (*sharedLink, error) {
	l := &sharedLink{conn: conn, writing: make(chan struct{}, 1), calls: map[uint64]answer{}, handles: map[partitionName]*handle{},
		byID: map[uint32]*handle{}, subs: map[uint32]*Subscription{}, retire: make(chan struct{}), ended: make(chan struct{})}
	greeted, isGreeted := conn.(Greeted)
	// Writes go to the socket itself, which writev needs.
	if wrapper, wraps := conn.(interface{ Unwrap() net.Conn }); wraps {
		l.conn = wrapper.Unwrap()
	}
	if isGreeted {
		l.hello = greeted.Hello()
	}
	if counted, isGreeted := conn.(Counted); isGreeted {
		l.countIn(counted.Clients())
	}
	var input io.Reader = conn
	// A link to a node of a cluster is ended if it goes silent. The HTTP API's link is not Greeted, and has no other node
	// to turn to anyway.
	if l.member = l.hello.Features&protocol.FeatureRoutes != 0; l.member {
		input = l.watch(conn)
	}
	l.running.Go(func() { l.fail(l.read(bufio.NewReaderSize(input, readBuffer))) })
	if isGreeted {
		return l, nil
	}
	hello := protocol.Hello{MinVersion: protocol.Version, MaxVersion: protocol.Version, Features: protocol.FeatureCompress | protocol.FeatureLZ4 | protocol.FeatureKafka | protocol.FeatureKeyHash | protocol.FeatureTaggedFields, Client: client}
	payload, err := l.ask(ctx, protocol.OpHello, "", &hello)
	if err == nil {
		err = l.hello.Decode(payload)
	}
	l.member = l.hello.Features&protocol.FeatureRoutes != 0
	if err != nil {
		l.close()
		return nil, err
	}
	return l, nil
}

// close ends the link and waits for its goroutines.
func (l *sharedLink) close() {
	l.fail(net.ErrClosed)
	l.running.Wait()
}

// abandon ends the connection to a broker that hangs or has stopped reading. It resets the socket, so that bytes that
// are still buffered do not arrive after their requests were reported as failed.
func (l *sharedLink) abandon(cause error) {
	netutil.ResetOnClose(l.conn)
	l.fail(cause)
}

// fail ends the link and everything that waits on it.
func (l *sharedLink) fail(cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return
	}
	l.takeNoMore()
	l.ahead, l.out = nil, nil
	l.err = fmt.Errorf("%w: %w", ErrLinkClosed, errors.Join(cause, l.conn.Close()))
	for _, answer := range l.calls {
		answer(nil, l.err)
	}
	// The broker may have stored the publishes that it has not acknowledged.
	for _, h := range l.byID {
		for _, r := range h.runs {
			r.err = unknownOutcome(l.err)
			close(r.done)
		}
		h.runs = nil
	}
	clear(l.calls)
	l.recount()
	close(l.ended)
}

// takeNoMore marks the connection as retired, so that it gets no new operations while the running ones finish, and
// tells its owner. mu is held.
func (l *sharedLink) takeNoMore() {
	if !l.retired {
		l.retired = true
		close(l.retire)
		if l.onRetire != nil {
			l.onRetire()
		}
	}
}

// unknownOutcome is the error of a request that was sent and not answered.
func unknownOutcome(cause error) error {
	return &protocol.Error{Code: protocol.UnknownOutcome, Detail: "the request may or may not have taken effect: " + cause.Error()}
}

// write sends what requests have queued. Everything queued during one write leaves with the next. It returns when nothing
// is left, so that an idle link has only its reader's stack.
func (l *sharedLink) write() {
	for more := true; more; {
		if l.gathers.Load() {
			runtime.Gosched() // callers that are ready to run add to this write
		}
		l.writing <- struct{}{}
		l.mu.Lock()
		ahead, out := l.ahead, l.out
		l.ahead = nil
		l.out, l.spare = l.spare[:0], nil
		l.mu.Unlock()
		for i := range ahead {
			l.writePiece(ahead[i])
			ahead[i] = nil // its request may end before the others are written
		}
		l.writePiece(out)
		<-l.writing
		l.mu.Lock()
		if cap(out) <= maxSpare {
			l.spare = out
		}
		more = len(l.out) > 0 || len(l.ahead) > 0
		l.flushing = more
		l.mu.Unlock()
	}
}

func (l *sharedLink) writePiece(b []byte) {
	if len(b) == 0 {
		return
	}
	if _, err := tlsio.Write(l.conn, b); err != nil {
		l.fail(err)
	}
}

// read is the link's reader goroutine. It returns the error that ends the link.
func (l *sharedLink) read(in *bufio.Reader) error {
	var h protocol.Header
	for {
		frame, err := readFrame(in)
		if err != nil {
			return err
		}
		h = *protocol.HeaderOf(frame)
		payload := frame[protocol.HeaderSize+h.KeySize():]
		if h.Magic() == protocol.MagicDeliver {
			err = l.readDelivery(&h, payload, in)
		} else {
			err = l.dispatch(&h, payload)
		}
		if err != nil {
			return err
		}
	}
}

// readFrame returns the next frame, which is valid until in is read again.
func readFrame(in *bufio.Reader) ([]byte, error) {
	frame, err := in.Peek(protocol.HeaderSize)
	if err != nil {
		return nil, err
	}
	size, err := protocol.Bounds{}.Size(frame)
	if err != nil {
		return nil, err
	}
	if size > in.Size() {
		frame = make([]byte, size)
		_, err = io.ReadFull(in, frame)
	} else if frame, err = in.Peek(size); err == nil {
		_, err = in.Discard(size)
	}
	return frame, err
}

// dispatch handles a frame other than DELIVER: it passes a response or ACK to whoever waits for it, and answers a ping.
// It returns an error if the link must end.
func (l *sharedLink) dispatch(h *protocol.Header, payload []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch h.Magic() {
	case protocol.MagicResponse:
		if answer := l.calls[h.Correlation()]; answer != nil {
			delete(l.calls, h.Correlation())
			// The callback gets no header, so this field of it is left on the link for the time of the call.
			l.items = h.RecordCount()
			answer(payload, refusal(h.Status(), payload))
		}
	case protocol.MagicAck:
		if open := l.byID[h.Handle()]; open != nil {
			open.acknowledge(h, payload)
		}
	case protocol.MagicPing:
		var pong protocol.Header
		pong.PutPing(protocol.MagicPong, h.Timestamp(), h.Correlation())
		l.send(&pong, nil)
	case protocol.MagicGoAway:
		l.takeNoMore()
		if len(payload) > 0 { // without a reason the server is draining and still answers
			return refusal(h.GoAwayStatus(), payload)
		}
	}
	return nil
}

// refusal decodes the error of a frame; nil if its status is OK.
func refusal(status protocol.Code, payload []byte) error {
	if status == protocol.OK {
		return nil
	}
	e := &protocol.Error{}
	if err := e.Decode(status, payload); err != nil {
		return err
	}
	return e
}

// send queues a frame; mu is held.
func (l *sharedLink) send(h *protocol.Header, rest []byte, more ...[]byte) {
	if l.err != nil {
		return
	}
	l.out = append(append(l.out, h[:]...), rest...)
	for _, piece := range more {
		l.out = append(l.out, piece...)
	}
	l.flush()
}

// flush starts to write the queued frames, unless a write is running or together is collecting more. On a pipe within
// the process, it first tries to write at once, which saves a goroutine. mu is held.
func (l *sharedLink) flush() {
	if l.flushing || l.corked {
		return
	}
	if pipe, ok := l.conn.(*inproc.Pipe); ok && len(l.writing) == 0 && pipe.TryWrite(l.out) {
		l.out = l.out[:0]
		return
	}
	l.flushing = true
	l.running.Go(l.write)
}

// together locks mu and calls queue, whose frames then leave with one write.
func (l *sharedLink) together(queue func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.corked = true
	queue()
	l.corked = false
	if l.err == nil {
		l.flush()
	}
}

// nextSequence numbers requests, runs and subscriptions; mu is held. Subscription numbers have 32 bits, so a link
// retires long before they could repeat.
func (l *sharedLink) nextSequence() uint64 {
	l.sequence++
	if l.sequence >= 1<<31 {
		l.takeNoMore()
	}
	return l.sequence
}

// request queues a request; mu is held. then, if not nil, is called exactly once.
func (l *sharedLink) request(correlation uint64, op protocol.Opcode, flags uint16, handle uint32, key string, m Message, then answer) {
	if then != nil && l.err != nil {
		then(nil, l.err)
		return
	}
	if then != nil {
		l.calls[correlation] = then
	}
	if l.err != nil {
		return
	}
	var h protocol.Header
	at := len(l.out)
	l.out = append(append(l.out, h[:]...), key...)
	args := len(l.out)
	if m != nil {
		l.out = m.AppendTo(l.out)
	}
	protocol.HeaderOf(l.out[at:]).PutRequest(op, flags, 0, correlation, handle, len(key), len(l.out)-args)
	l.flush()
}

// pending is a response that has not arrived yet.
type pending struct {
	done    chan struct{}
	payload []byte
	err     error
}

func (p *pending) answer(payload []byte, err error) {
	p.payload, p.err = slices.Clone(payload), err
	close(p.done)
}

// wait returns the response, or the context's error if that ends first.
func (p *pending) wait(ctx context.Context) ([]byte, error) {
	select {
	case <-p.done:
	case <-ctx.Done():
	}
	select {
	case <-p.done: // a response that has arrived counts, even if the caller was busy until after its deadline
		return p.payload, p.err
	default:
		return nil, ctx.Err()
	}
}

// ask sends a request that names no handle and waits for its response.
func (l *sharedLink) ask(ctx context.Context, op protocol.Opcode, key string, m Message) ([]byte, error) {
	return l.post(op, key, m).wait(ctx)
}

// post is ask without the wait.
func (l *sharedLink) post(op protocol.Opcode, key string, m Message) *pending {
	p := &pending{done: make(chan struct{})}
	l.mu.Lock()
	l.request(l.nextSequence(), op, 0, 0, key, m, p.answer)
	l.mu.Unlock()
	return p
}

// maxProbes bounds the partitions that inspect tries.
const maxProbes = 16

// openReply is what OPEN reports about a topic.
type openReply struct {
	protocol.OpenReply
	items   uint32
	keyHash protocol.KeyHash
	isolate bool
	routes  adminwire.Routes
}

// inspect returns a topic's partitions, limits and leaders, and creates the topic if create is set. The facts come from
// opening a partition and closing it again. Any partition will do, so it first asks for the leaders, and opens one that
// will answer without waiting for an election.
func (l *sharedLink) inspect(ctx context.Context, topic string, create bool) (openReply, error) {
	m := protocol.Open{Flags: protocol.OpenNoCreate}
	if create {
		m.Flags = 0
	}
	routes, err := l.routes(ctx, topic)
	if errors.Is(err, protocol.NoQuorum) { // OPEN reports other errors too, but would wait for this one again
		return openReply{}, err
	}
	missing := errors.Is(err, protocol.UnknownTopic)
	reply, err := l.probeAny(ctx, topic, m, adminwire.LedIn(&routes))
	if missing && errors.Is(err, protocol.NoQuorum) { // the OPEN may have created the topic
		routes, _ = l.routes(ctx, topic) // without them the first error stands
		if led := adminwire.LedIn(&routes); len(led) > 0 {
			reply, err = l.probeAny(ctx, topic, m, led)
		}
	}
	reply.routes = routes
	return reply, err
}

// routes asks for the leaders of a topic. A standalone broker has none.
func (l *sharedLink) routes(ctx context.Context, topic string) (routes adminwire.Routes, err error) {
	if !l.member {
		return routes, nil
	}
	payload, err := l.ask(ctx, protocol.OpRoutes, topic, nil)
	if err == nil {
		err = routes.Decode(payload)
	}
	return routes, err
}

// probeAny opens the partitions in led one after another, or all partitions if led is empty, and returns the first
// answer. It moves on only from a partition whose storage has failed.
func (l *sharedLink) probeAny(ctx context.Context, topic string, m protocol.Open, led adminwire.Led) (openReply, error) {
	for i, failed := 0, error(nil); ; i++ {
		m.Partition = uint32(i)
		if len(led) > 0 {
			m.Partition = led[i]
		}
		reply, err := l.probe(ctx, topic, m)
		// No further partition exists, so the storage failure is the answer.
		if failed != nil && errors.Is(err, protocol.UnknownPartition) {
			return reply, failed
		}
		// Stop at any other answer, or after the last partition to try. maxProbes is needed because a damaged topic fails
		// for any number.
		if !errors.Is(err, protocol.StorageFailed) || i+1 == maxProbes || i+1 == len(led) {
			return reply, err
		}
		failed = err
	}
}

// probe opens a partition and closes it again.
func (l *sharedLink) probe(ctx context.Context, topic string, m protocol.Open) (openReply, error) {
	p, err := l.openOwn(ctx, partitionName{topic, m.Partition}, m.Flags)
	if err != nil {
		return openReply{}, err
	}
	p.Close()
	return openReply{OpenReply: p.OpenReply, keyHash: protocol.OpenedKeyHash(p.Items), items: p.Items, isolate: p.Items&schemawire.OpenedIsolate != 0}, nil
}

// open returns the handle of a partition, which all requests on this connection share. The first request sends OPEN,
// and the others wait for the same response. The caller releases the handle. cached reports that an earlier request
// opened it, so that it may be outdated.
func (l *sharedLink) open(ctx context.Context, name partitionName) (h *handle, cached bool, err error) {
	l.mu.Lock()
	if h, cached = l.handles[name]; !cached {
		h = &handle{link: l, name: name, opened: make(chan struct{})}
		l.handles[name] = h
		l.request(l.nextSequence(), protocol.OpOpen, 0, 0, name.topic, &protocol.Open{Partition: name.partition, Flags: protocol.OpenNoCreate}, h.answerOpen)
	}
	h.users++
	l.mu.Unlock()
	select {
	case <-h.opened:
		err = h.err
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		h.release(nil)
		return nil, cached, err
	}
	return h, cached, nil
}

// answerOpen handles the response to the OPEN of a shared handle. A failed handle is removed, so that the next use
// opens the partition again.
func (h *handle) answerOpen(payload []byte, err error) {
	var reply protocol.OpenReply
	if err == nil {
		err = reply.Decode(payload)
	}
	h.id, h.err = reply.Handle, err
	if err == nil {
		h.link.byID[h.id] = h
		h.link.recount()
	} else {
		delete(h.link.handles, h.name)
	}
	close(h.opened)
}

// invalidates reports whether an error means that a handle will never work again: its topic was deleted, or its
// partition has another leader.
func invalidates(err error) bool {
	return errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.UnknownHandle) || errors.Is(err, protocol.NotLeader)
}

// release ends one use of the handle; err is how that use ended. If err shows that the handle will never work again, it
// is taken out of the cache, so that the next request opens the partition anew. It is then closed with its last user.
func (h *handle) release(err error) {
	l := h.link
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil && !h.stale && invalidates(err) {
		h.stale = true
		delete(l.handles, h.name)
	}
	h.leave()
}

// leave ends one use of the handle; the link's lock is held.
func (h *handle) leave() {
	h.idle = false
	if h.users--; h.users == 0 && h.stale {
		h.close()
	}
}

// close frees the handle in the broker; the link's lock is held.
func (h *handle) close() {
	l := h.link
	delete(l.byID, h.id)
	l.recount()
	l.request(l.nextSequence(), protocol.OpClose, 0, h.id, "", nil, nil)
}

// sweepHandles closes the handles that were not used since its previous call. Otherwise a busy link would keep every
// topic that it has used in the broker's memory, even after the topic was deleted.
func (l *sharedLink) sweepHandles() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for name, h := range l.handles {
		// The ID is 0 while OPEN is unanswered, and such a handle cannot be closed yet.
		if h.idle && h.users == 0 && h.id != 0 {
			delete(l.handles, name)
			h.close()
		}
		h.idle = true
	}
}

// produce appends a run of frames and waits for its acknowledgement.
func (h *handle) produce(ctx context.Context, level protocol.Level, flags uint32, frames []byte) (*Run, error) {
	l, r := h.link, &Run{TopicID: h.topicID.Load(), size: len(frames), done: make(chan struct{})}
	l.mu.Lock()
	if err := l.err; err != nil {
		l.mu.Unlock()
		return nil, err
	}
	r.sequence = l.nextSequence()
	h.runs = append(h.runs, r)
	var header protocol.Header
	header.PutProduce(level, h.id, r.sequence, uint32(len(frames)))
	header.SetRunFlags(flags)
	l.sendRun(&header, frames)
	l.mu.Unlock()
	select {
	case <-r.done:
		return r, r.err
	case <-ctx.Done():
		return nil, unknownOutcome(ctx.Err())
	}
}

// acknowledge applies an ACK to one of the handle's publishes. Successes arrive in order, and a refusal names its
// publish by sequence number. A publish with some known message IDs gets several ACKs, and its waiter is woken by the
// last. The connection's lock is held.
func (h *handle) acknowledge(ack *protocol.Header, payload []byte) {
	err, i := refusal(ack.AckStatus(), payload), 0
	if err != nil {
		i = slices.IndexFunc(h.runs, func(r *Run) bool { return r.sequence == ack.Offset() })
	}
	if i < 0 || i >= len(h.runs) {
		return
	}
	r := h.runs[i]
	part := ackPart{protocol.AckPositionOf(ack, payload), int(ack.RecordCount())}
	r.err = cmp.Or(r.err, err)
	if part.Flags&protocol.AckMore != 0 {
		r.earlier = append(r.earlier, part)
		return
	}
	h.runs = slices.Delete(h.runs, i, i+1)
	r.last, r.Level = part, ack.Level()
	close(r.done)
}

// ackPart is one ACK of a run: consecutive messages at consecutive offsets or tickets.
type ackPart struct {
	protocol.AckPosition
	messages int
}

// Next returns the position and the ACK flags of the next message of an acknowledged publish. Call it once for
// each message, in order. Each ACK gives only a first position: offsets count up from there with each message, and
// tickets with each frame, so endsFrame must say whether the message is the last of its frame.
func (r *Run) Next(endsFrame bool) protocol.AckPosition {
	part := &r.last
	if len(r.earlier) > 0 {
		part = &r.earlier[0]
	}
	position := part.AckPosition
	if endsFrame || position.Flags&protocol.AckTicket == 0 {
		part.Base++
	}
	if part.messages--; part.messages == 0 && len(r.earlier) > 0 {
		r.earlier = r.earlier[1:]
	}
	return position
}

// transact sends the parts of a transaction together, and waits for the response to the last.
func (l *sharedLink) transact(ctx context.Context, source string, request []byte) error {
	p := &pending{done: make(chan struct{})}
	l.mu.Lock()
	// Nothing is sent on a link that has ended, so the outcome is known and the caller may repeat the request.
	if err := l.err; err != nil {
		l.mu.Unlock()
		return err
	}
	for part := range txn.Parts(request) {
		var then answer
		if part.Last() {
			then = p.answer
		}
		l.request(l.nextSequence(), protocol.OpTransact, 0, 0, source, part, then)
	}
	l.mu.Unlock()
	_, err := p.wait(ctx)
	if errors.Is(err, ErrLinkClosed) || err != nil && errors.Is(err, ctx.Err()) {
		return unknownOutcome(err)
	}
	return err
}
