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

	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	maxCalls      = 2048    // unanswered requests of a connection
	maxControlOut = 1 << 20 // bytes of requests, pings and credits not yet written
	defaultPing   = 10 * time.Second
	slowLink      = 200 << 10 // bytes per second that an upload is assumed to reach
)

// Conn is one TCP connection, from its HELLO to its end. It never reconnects.
//
// Three goroutines belong to it: read cuts what comes in, write writes all that goes out, and
// keep pings and notices silence. They end with gone; Join waits for them.
type Conn struct {
	// Hello is what the broker said of itself.
	Hello protocol.HelloReply
	// Greeted is when it came.
	Greeted time.Time

	// immutable
	nc    net.Conn
	addr  string
	peer  *Peer
	inbox *Inbox // of a reader's connection; nil on the shared one
	wake  chan struct{}
	gone  chan struct{}
	drain chan time.Duration
	tcp   bool           // the kernel takes a little although nobody reads
	wg    sync.WaitGroup // the goroutines, and whoever writes at once

	// immutable after the handshake
	advertised bool                    // addr came from the cluster
	node       uint64                  // id of the member at the other end; 0 = no routing
	members    []clusterinfo.RouteNode // as it listed them
	took       time.Duration           // of the handshake
	via        int                     // position in its Fan

	// owned by read
	cut     cutter
	piece   Piece
	run     protocol.Header // of the DELIVER whose frames come in
	runLeft uint32          // bytes
	table   []byte          // its lease table, until it is handed over

	// owned by keep
	overdue bool // the prober ended the connection while an answer was due

	// owned by whoever set writing
	out outbox

	// atomic: counted so that keep notices silence, published by read and write
	reads   atomic.Uint64
	writes  atomic.Uint64
	waiting atomic.Bool // read waits for the inbox

	growths atomic.Uint64 // the id of the last PING that announced new partitions

	// guarded by mu
	mu       sync.Mutex
	control  []byte // frames to be written before runs
	bulk     int    // bytes of control that are transactions, which MaxBuffered bounds
	ready    []Line
	writing  bool // somebody owns out: the write goroutine, or whoever writes at once
	calls    map[uint64]*Call
	sent     flights
	unacked  int // runs in sent
	largest  int // bytes of the largest run since unacked was 0
	lastCall uint64
	lastRun  uint64
	draining bool
	kept     bool  // while draining, too
	why      error // of draining
	err      error
}

// handshake dials one address, says HELLO and authenticates. It sends credentials only after the id was checked.
func (p *Peer) handshake(ctx context.Context, addr string, in *Inbox, advertised bool) (*Conn, error) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, p.DialTimeout)
	defer cancel()
	nc, err := p.Dial(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("client: connect to %s: %w", addr, err)
	}
	if in != nil {
		if err := widenWindow(nc, in.limit); err != nil {
			return nil, fmt.Errorf("client: receive window for %s: %w", addr, errors.Join(err, nc.Close()))
		}
	}
	if nc, err = p.encrypt(ctx, nc, addr); err != nil {
		if _, plain := errors.AsType[tls.RecordHeaderError](err); plain {
			err = fmt.Errorf("%w (is TLS off on the broker?)", err)
		}
		return nil, fmt.Errorf("client: TLS to %s: %w", addr, err)
	}
	c := &Conn{
		nc: nc, addr: addr, peer: p, inbox: in, advertised: advertised,
		wake: make(chan struct{}, 1), gone: make(chan struct{}), drain: make(chan time.Duration, 1),
		cut:   cutter{r: nc, size: chunkMin},
		calls: make(map[uint64]*Call),
	}
	stop := context.AfterFunc(ctx, func() { nc.SetDeadline(time.Unix(1, 0)) })
	what := "HELLO"
	if err = c.greet(); err == nil {
		err = p.nodes.checkID(addr, c.Hello.NodeID, advertised)
	}
	if err == nil && c.Hello.Features&protocol.FeatureAuth != 0 {
		what, err = "AUTH", c.authenticate()
	}
	if err == nil {
		what, err = "ROUTES", c.askMembers()
	}
	if !stop() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		nc.Close()
		if ctx.Err() != nil {
			err = errors.Join(ctx.Err(), err)
		}
		return nil, fmt.Errorf("client: %s to %s: %w", what, addr, err)
	}
	if c.Hello.MaxControl > 0 {
		c.cut.bounds.Control = uint64(c.Hello.MaxControl)
	}
	c.ready = c.out.init(nc)
	c.tcp, c.took = overTCP(nc), time.Since(began)
	return c, nil
}

// greet sends HELLO and reads its answer.
func (c *Conn) greet() error {
	m := protocol.Hello{MinVersion: protocol.Version, MaxVersion: protocol.Version, Features: protocol.FeaturePressure | protocol.FeatureLeave | protocol.FeatureCompress | protocol.FeatureIDs | protocol.FeatureGrowth, Client: c.peer.Name, ClientVersion: "1"}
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

// ask sends a request and reads its answer, before anything else travels on the connection.
//
// Ownership: the payload views the cutter's memory, until the next answer is read.
func (c *Conn) ask(op protocol.Opcode, payload []byte) ([]byte, error) {
	if _, err := c.nc.Write(appendRequest(nil, op, 0, 0, 0, "", payload)); err != nil {
		return nil, err
	}
	for {
		f, err := c.cut.cut(0)
		if err == nil && f == nil {
			err = c.cut.fill()
		}
		if err != nil {
			return nil, c.doubt(err)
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

// doubt says what may be the matter with a peer that does not answer like a broker.
func (c *Conn) doubt(err error) error {
	_, encrypted := c.nc.(*tls.Conn)
	var alert *net.OpError
	switch {
	case errors.As(err, &alert) && alert.Op == "remote error": // of TLS; it says itself what the broker minds
		return err
	case !encrypted && (errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)):
		return fmt.Errorf("%w (is it a millrace broker? A broker with TLS closes plaintext connections)", err)
	}
	return fmt.Errorf("%w (is it a millrace broker?)", err)
}

func (c *Conn) interval() time.Duration {
	if c.Hello.PingMillis == 0 {
		return defaultPing
	}
	return time.Duration(c.Hello.PingMillis) * time.Millisecond
}

// Fail ends the connection, once. Every call is answered; unanswered runs are kept by their
// lines, which take them back after Join.
func (c *Conn) Fail(err error) {
	c.mu.Lock()
	if c.err != nil {
		c.mu.Unlock()
		return
	}
	c.err = fmt.Errorf("%w: %s: %w", ErrDisconnected, c.addr, err)
	calls := c.calls
	c.calls = nil
	close(c.gone)
	c.mu.Unlock()
	c.nc.Close()
	c.leftNode(err)
	for _, k := range calls {
		k.finish(nil, c.err)
	}
	if c.inbox != nil {
		c.inbox.fail(c.err)
	}
}

// Join waits for the goroutines of a connection that failed and returns why it did.
func (c *Conn) Join() error {
	<-c.gone
	c.wg.Wait()
	if p := &c.piece; p.hold != nil {
		p.hold.release()
	}
	return c.err
}

// Post queues control frames for writing.
func (c *Conn) Post(frames ...[]byte) {
	c.mu.Lock()
	for _, f := range frames {
		c.control = append(c.control, f...)
	}
	full := len(c.control)-c.bulk > maxControlOut
	c.mu.Unlock()
	if full { // the peer sends pings and reads nothing
		c.Fail(fmt.Errorf("%d bytes of control frames cannot be written", maxControlOut))
		return
	}
	Signal(c.wake)
}

// keep pings an idle peer and ends the connection when nothing was received for 2.5 intervals.
// A SilenceTimeout shortens the interval. The broker's own pings are then too rare to rely on, so silence is probed
// even while this side is writing.
func (c *Conn) keep() {
	defer c.wg.Done()
	step := c.interval() / 2
	probes := c.peer.SilenceTimeout > 0 && c.peer.SilenceTimeout/5 < step
	if probes {
		step = c.peer.SilenceTimeout / 5
	}
	tick := time.NewTicker(max(step, time.Millisecond))
	defer tick.Stop()
	var probe prober
	var probeTick <-chan time.Time
	if c.Hello.Cluster != "" && (c.node != 0 || c.replaceable()) {
		t := time.NewTicker(probeStep)
		defer t.Stop()
		probeTick = t.C
	}
	var drained <-chan time.Time
	var reads, writes uint64
	silent, quiet := 0, 0
	for {
		select {
		case <-c.gone:
			return
		case d := <-c.drain:
			t := time.NewTimer(d)
			defer t.Stop()
			drained = t.C
		case <-drained:
			c.Fail(errDrained)
		case <-probeTick:
			probe.step(c)
		case <-tick.C:
			silent, quiet = silent+1, quiet+1
			if n := c.reads.Load(); n != reads || c.waiting.Load() {
				reads, silent = n, 0
			}
			if n := c.writes.Load(); n != writes {
				writes, quiet = n, 0
			}
			if silent >= 5 && (!probes || time.Duration(silent-1)*step >= c.uploadTime()) {
				c.Fail(errSilent)
			} else if quiet >= 2 || probes && silent == 1 {
				quiet = 0
				c.postPing(0)
			}
		}
	}
}

// uploadTime is how long the largest unanswered run may delay a ping on a slow link, at most 2.5 intervals.
func (c *Conn) uploadTime() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.unacked == 0 {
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

// refusal is the error that a status and its payload say; nil for success.
func refusal(status protocol.Code, payload []byte) error {
	if status == protocol.OK {
		return nil
	}
	e := new(protocol.Error)
	if err := e.Decode(status, payload); err != nil {
		return &protocol.Error{Code: status, Detail: "refused; the detail cannot be read: " + err.Error()}
	}
	return e
}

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
