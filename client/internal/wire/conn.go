package wire

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/authn"
)

// A run is a producer's batches for one partition that are sent and acknowledged together; see Run. A connection drains
// when it sends no more runs, and closes once everything is answered.

const (
	maxCalls      = 2048    // unanswered requests of a connection
	maxControlOut = 1 << 20 // bytes of requests, pings and credits not yet written
	defaultPing   = 10 * time.Second
	slowLink      = 200 << 10 // bytes per second that an upload is assumed to reach
)

// Conn is one TCP connection to a broker. It never reconnects.
//
// It runs three goroutines: readLoop, writeLoop and keepAlive. They exit after Fail, and Join waits for them.
type Conn struct {
	// Hello is the broker's response to HELLO.
	Hello protocol.HelloReply
	// Greeted is when that response arrived.
	Greeted time.Time

	// immutable
	nc     net.Conn
	addr   string
	peer   *Peer
	inbox  *Inbox             // nil unless the connection belongs to a reader or consumer
	wake   chan struct{}      // capacity 1: wakes writeLoop
	closed chan struct{}      // closed by Fail
	drain  chan time.Duration // passes the drain timeout to keepAlive
	tcp    bool               // the kernel buffers small writes even if the peer does not read
	wg     sync.WaitGroup     // the three goroutines, and inline writers

	// immutable after the handshake
	advertised bool                  // addr came from the cluster
	node       uint64                // id of the cluster node at the other end; 0 = no routing
	members    []adminwire.RouteNode // the nodes that it listed
	took       time.Duration         // duration of the handshake
	via        int                   // position in its ConnSet

	// owned by readLoop
	frames   frameReader
	piece    Piece           // the piece that is being assembled
	run      protocol.Header // header of the current DELIVER run
	runLeft  uint32          // its remaining bytes
	table    []byte          // its lease table, until the first piece is emitted
	answered []*Run          // their last ACK was read, and their senders do not know yet

	// owned by keepAlive
	overdue bool // the prober ended the connection while an answer was due

	// owned by the goroutine that set writing
	out sendBuffer

	// atomic: activity of readLoop and the writer, from which keepAlive detects silence
	heardAt atomic.Pointer[time.Time] // when keepAlive last saw that input had arrived
	reads   atomic.Uint64
	writes  atomic.Uint64
	waiting atomic.Bool // readLoop is blocked on a full inbox

	growths atomic.Uint64 // the id of the last PING that announced new partitions

	// guarded by mu
	mu          sync.Mutex
	control     []byte   // frames to be written before runs
	bulk        int      // bytes of transactions in control; MaxBuffered bounds them instead of maxControlOut
	ready       []Sender // the senders that have runs to send
	writing     bool     // writeLoop or an inline writer owns out
	calls       map[uint64]*Call
	sent        inFlightRuns
	largest     int  // bytes of the largest run since sent was empty
	unconfirmed bool // the last run had level none, so it may still be in the socket buffer
	lastCall    uint64
	draining    bool
	kept        bool  // stay open while draining; see Keep
	drainErr    error // why the connection is draining
	err         error // why it ended; nil while it is open
}

// handshake dials one address, starts TLS if configured, sends HELLO, authenticates and asks for the cluster's nodes.
// It sends credentials only after checking the broker's id. in receives deliveries, and is nil for a connection without
// subscriptions. advertised says that addr came from the cluster and not from the application. Progress is recorded in
// a, so that a waiting caller can tell a slow node from a frozen one.
func (p *Peer) handshake(caller context.Context, addr string, in *Inbox, advertised bool, a *attempt) (*Conn, error) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(caller, p.DialTimeout)
	defer cancel()
	// Open the TCP connection, and start TLS if it is configured.
	nc, err := p.Dial(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("client: %w", &netutil.ConnectError{Addr: addr, Err: err})
	}
	if in != nil {
		if err := widenWindow(nc, in.limit); err != nil {
			return nil, fmt.Errorf("client: receive window for %s: %w", addr, errors.Join(err, nc.Close()))
		}
	}
	advance := func(to stage) { p.load.advance(a, addr, to, time.Now()) }
	defer advance(stageEnded)
	if p.TLS != nil || p.loadTLS != nil {
		advance(stageQueued)
		if nc, err = p.encrypt(ctx, nc, addr); err != nil {
			if errors.Is(err, errOverloaded) {
				p.load.refused(time.Now())
			}
			return nil, fmt.Errorf("client: TLS to %s: %w", addr, err)
		}
		advance(stageHello)
		// The wait in the node's queue must not use up the time for the login, which would waste the handshake.
		ctx, cancel = context.WithTimeout(caller, p.DialTimeout)
		defer cancel()
	}
	c := &Conn{
		nc: nc, addr: addr, peer: p, inbox: in, advertised: advertised,
		wake: make(chan struct{}, 1), closed: make(chan struct{}), drain: make(chan time.Duration, 1),
		calls: make(map[uint64]*Call),
	}
	c.frames.init(tlsio.Reader(nc), in != nil, p.Poison)
	// A deadline in the past interrupts the I/O.
	stop := context.AfterFunc(ctx, func() { nc.SetDeadline(time.Unix(1, 0)) })
	// Exchange the opening messages. step names the current one for the error.
	step := "HELLO"
	if err = c.greet(); err == nil {
		advance(stageLogin)
		err = p.nodes.checkID(addr, c.Hello.NodeID, advertised)
	}
	if err == nil && c.Hello.Features&protocol.FeatureAuth != 0 {
		step, err = "AUTH", c.authenticate()
	}
	if err == nil {
		step, err = "ROUTES", c.askMembers()
	}
	// If stop returns false, ctx has ended and the past deadline has made the connection unusable.
	if !stop() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		nc.Close()
		if ctx.Err() != nil {
			err = errors.Join(ctx.Err(), err)
		}
		return nil, fmt.Errorf("client: %s to %s: %w", step, addr, err)
	}
	if c.Hello.MaxControl > 0 {
		c.frames.bounds.Control = uint64(c.Hello.MaxControl)
	}
	c.ready = c.out.init(nc)
	c.tcp, c.took = overTCP(nc), time.Since(began)
	return c, nil
}

// greet sends HELLO with the features that this client supports, and stores the broker's answer in c.Hello. It offers
// FeatureRest, which allows rare pings while idle, only if no consumer and no SilenceTimeout depend on noticing a dead
// connection quickly.
func (c *Conn) greet() error {
	m := protocol.Hello{MinVersion: protocol.Version, MaxVersion: protocol.Version, Features: protocol.FeaturePressure | protocol.FeatureRate | protocol.FeatureJobControl | protocol.FeatureBackoffFreesKey | protocol.FeatureInheritance | protocol.FeatureFilters | protocol.FeatureTaggedFields | protocol.FeatureLeave | protocol.FeatureCompress | protocol.FeatureLZ4 | protocol.FeatureKafka | protocol.FeatureKeyHash | protocol.FeatureIDs | protocol.FeatureGrowth, Client: c.peer.Name, ClientVersion: "1"}
	if c.inbox == nil && c.peer.SilenceTimeout == 0 {
		m.Features |= protocol.FeatureRest
	}
	_, encrypted := c.nc.(*tls.Conn)
	if encrypted && (c.peer.Password != nil || c.peer.Token != nil) {
		m.Features |= authn.FeatureCredentials
	}
	reply, err := c.ask(protocol.OpHello, m.AppendTo(nil))
	if err != nil {
		return err
	}
	c.Greeted = time.Now()
	if err := c.Hello.Decode(reply); err != nil {
		return err
	}
	if c.Hello.Version != protocol.Version {
		return &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("broker chose protocol version %d", c.Hello.Version)}
	}
	return nil
}

// ask sends a request and reads its response synchronously. It is used only during the handshake.
//
// Ownership: the result points into the read buffer, and is valid until the next call.
func (c *Conn) ask(op protocol.Opcode, payload []byte) ([]byte, error) {
	// An HTTP server waits for the end of a line. With this number it answers at once, and withHint recognizes it.
	const correlation = '\n'
	if _, err := c.nc.Write(appendRequest(nil, op, 0, correlation, 0, "", payload)); err != nil {
		return nil, err
	}
	for {
		f, err := c.frames.next(0)
		if err == nil && f == nil {
			err = c.frames.fill()
		}
		if err != nil {
			return nil, c.withHint(err)
		}
		if f == nil {
			continue
		}
		h := protocol.HeaderOf(f)
		switch h.Magic() {
		case protocol.MagicGoAway:
			return nil, goAwayError(f)
		case protocol.MagicResponse:
			if err := refusal(h.Status(), f[protocol.HeaderSize:]); err != nil {
				return nil, err
			}
			if h.Opcode() != op {
				return nil, unexpected(f)
			}
			return f[protocol.HeaderSize:], nil
		}
	}
}

// withHint adds a likely cause to the error of a peer that does not respond like a broker.
func (c *Conn) withHint(err error) error {
	_, encrypted := c.nc.(*tls.Conn)
	var alert *net.OpError
	switch {
	case c.frames.startsWith("HTTP/"):
		return errors.New("this port speaks HTTP, but the client needs the broker's listen.client port, 7654 by default")
	case errors.As(err, &alert) && alert.Op == "remote error": // a TLS alert already states the cause
		return err
	case !encrypted && (errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)):
		return fmt.Errorf("%w (is it a millrace broker? A broker with TLS closes plaintext connections)", err)
	}
	return fmt.Errorf("%w (is it a millrace broker?)", err)
}

// interval returns the ping interval that the broker announced in HELLO, or the default if it announced none.
func (c *Conn) interval() time.Duration {
	if c.Hello.PingMillis == 0 {
		return defaultPing
	}
	return time.Duration(c.Hello.PingMillis) * time.Millisecond
}

// Fail closes the connection with err as the cause, fails all pending calls and tells the consumer, if there is one.
// Later calls of Fail do nothing. Unanswered runs of messages are not failed: the producer queues them again in
// Source.Lost, after Join.
func (c *Conn) Fail(err error) {
	c.mu.Lock()
	if c.err != nil {
		c.mu.Unlock()
		return
	}
	c.err = fmt.Errorf("%w: %s: %w", ErrDisconnected, c.addr, err)
	calls := c.calls
	c.calls = nil
	close(c.closed)
	c.mu.Unlock()
	c.nc.Close()
	c.avoidFailedNode(err)
	for _, k := range calls {
		k.finish(nil, c.err)
	}
	if c.inbox != nil {
		c.inbox.fail(c.err)
	}
}

// Join waits until the connection has failed and its goroutines have exited, and returns the cause.
func (c *Conn) Join() error {
	<-c.closed
	c.wg.Wait()
	if p := &c.piece; p.chunk != nil {
		p.chunk.release()
	}
	return c.err
}

// Post queues control frames, such as pings and credits, for the write goroutine. It never blocks. If too many bytes
// are waiting, the broker has stopped reading, so Post fails the connection instead of letting the buffer grow.
func (c *Conn) Post(frames ...[]byte) {
	c.mu.Lock()
	for _, f := range frames {
		c.control = append(c.control, f...)
	}
	full := len(c.control)-c.bulk > maxControlOut
	c.mu.Unlock()
	if full { // the peer sends pings but does not read
		c.Fail(fmt.Errorf("%d bytes of control frames cannot be written", maxControlOut))
		return
	}
	concurrent.Wake(c.wake)
}

// keepAlive is the goroutine that detects a dead connection. It pings when nothing has been written for a ping
// interval, and fails the connection when nothing has been received for 2.5 intervals or the drain timeout expires. In
// a cluster it also carries out the verdicts of the prober, which is faster.
//
// A SilenceTimeout shortens the interval. The broker's own pings are then too rare to rely on, so this side pings after
// a silent tick even while it is writing.
func (c *Conn) keepAlive() {
	defer c.wg.Done()
	step := c.interval() / 2
	shortTimeout := c.peer.SilenceTimeout > 0 && c.peer.SilenceTimeout/5 < step
	if shortTimeout {
		step = c.peer.SilenceTimeout / 5
	}
	tick := time.NewTicker(max(step, time.Millisecond))
	defer tick.Stop()
	var verdicts <-chan verdict
	if c.Hello.Cluster != "" && (c.node != 0 || c.replaceable()) {
		probe := c.peer.prober.add(c)
		defer c.peer.prober.remove(probe)
		verdicts = probe.verdicts
	}
	var drained <-chan time.Time
	var reads, writes uint64
	c.heardAt.Store(new(time.Now()))
	silent, quiet, ticks := 0, 0, 0 // silent counts the ticks without a read, and quiet the ticks without a write
	for {
		select {
		case <-c.closed:
			return
		case d := <-c.drain:
			t := time.NewTimer(d)
			defer t.Stop()
			drained = t.C
		case <-drained:
			c.Fail(errDrained)
		case v := <-verdicts:
			c.obey(v)
		case <-tick.C:
			ticks++
			// A resting connection counts only some ticks, which stretches the intervals.
			if ticks%protocol.RestFactor != 0 && c.mayPingRarely() {
				continue
			}
			silent, quiet = silent+1, quiet+1
			if n := c.reads.Load(); n != reads || c.waiting.Load() {
				reads, silent = n, 0
				c.heardAt.Store(new(time.Now()))
			}
			if n := c.writes.Load(); n != writes {
				writes, quiet = n, 0
			}
			// Fail after five silent ticks, which are 2.5 intervals. With a short timeout, also allow for a ping that
			// waits behind a large upload.
			if silent >= 5 && (!shortTimeout || time.Duration(silent-1)*step >= c.uploadTime()) {
				c.Fail(c.Silence())
			} else if quiet >= 2 || shortTimeout && silent == 1 {
				quiet = 0
				c.postPing(0)
			}
		}
	}
}

// Silence says for how long nothing has arrived, to within half a ping interval.
func (c *Conn) Silence() *SilenceError {
	heardAt := c.heardAt.Load()
	if heardAt == nil { // keepAlive has not begun
		return &SilenceError{}
	}
	return &SilenceError{Lasted: time.Since(*heardAt)}
}

// mayPingRarely reports whether the connection may use the longer ping interval of protocol.FeatureRest, which makes idle
// connections cheaper. A connection that has published keeps the short one, so that it is replaced before the next
// message needs it.
func (c *Conn) mayPingRarely() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.Hello.Features&protocol.FeatureRest != 0 && c.largest == 0 && !c.unconfirmed && len(c.calls) == 0
}

// uploadTime returns how long the largest unanswered run may take to upload on a slow link, at most 2.5 ping intervals.
// A ping waits behind that run, so silence for this long does not show that the broker is dead.
func (c *Conn) uploadTime() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sent.runs == 0 {
		return 0
	}
	return min(time.Duration(c.largest)*time.Second/slowLink, c.interval()*5/2)
}

// appendRequest appends a REQUEST frame.
func appendRequest(dst []byte, op protocol.Opcode, flags uint16, correlation uint64, handle uint32, topic string, payload []byte) []byte {
	var h protocol.Header
	h.PutRequest(op, flags, 0, correlation, handle, len(topic), len(payload))
	dst = append(dst, h[:]...)
	dst = append(dst, topic...)
	return append(dst, payload...)
}

// refusal decodes the error in a status and its payload. It returns nil for OK.
func refusal(status protocol.Code, payload []byte) error {
	if status == protocol.OK {
		return nil
	}
	e := new(protocol.Error)
	if err := e.Decode(status, payload); err != nil {
		return &protocol.Error{Code: status, Detail: "refused; the detail cannot be read: " + err.Error()}
	}
	explainNewerSetting(e)
	return e
}

// goAwayError returns the reason in a GOAWAY frame as an error. It is never nil.
func goAwayError(f []byte) error {
	h := protocol.HeaderOf(f)
	if err := refusal(h.GoAwayStatus(), f[protocol.HeaderSize:]); err != nil && h.PayloadSize() > 0 {
		return err
	}
	return &protocol.Error{Code: h.GoAwayStatus(), Detail: "broker is going away"}
}

func unexpected(f []byte) error {
	return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("unexpected %v from the broker", protocol.HeaderOf(f).Magic())}
}
