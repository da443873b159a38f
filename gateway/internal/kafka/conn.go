package kafka

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

const (
	requestTimeout = 15 * time.Second // for the broker's answers to one request; clients wait for 30 s
	maxPipelined   = 64               // requests of a connection that have started and are not answered
	readBuffer     = 512              // bytes; the rest of a larger request is read directly into its own memory
)

// resetDelay is how long a new connection waits for its reset while the broker cannot be reached. franz-go can repeat
// AddPartitionsToTxn without a pause, and each attempt costs a dial to every node and a line in the log.
const resetDelay = 100 * time.Millisecond

// errLast is returned by a handler or a finish to close the connection after its response. A reason for the log
// may be joined to it.
var errLast = errors.New("the connection ends after this response")

// conn is the connection of one client. Its fields belong to the goroutine that reads it, unless they say otherwise.
type conn struct {
	server *Server
	origin *origin
	nc     net.Conn
	in     *bufio.Reader

	ctx         context.Context // ends with the connection
	end         context.CancelCauseFunc
	closing     context.Context // ends earlier if the gateway drains or the broker is lost; no further request is read
	stopReading context.CancelFunc
	waits       context.Context // ends with closing, or when the node of broker stops; requests then stop waiting

	broker         *broker // set before a handler runs; see reconnect
	user           string  // empty without authentication
	namedSoftware  bool    // the client has named its software in ApiVersions
	java           bool    // that software is javaClient
	codec          codec   // for the batches that it fetches
	holdsLoginSlot bool    // it has not logged in, and holds one of origin.loginSlots
	sasl           login
	request        *exchange // the one whose handler runs
	clientID       string    // of that request
	lastSize       int       // bytes of the last request that was read

	librdkafka bool // the client's software is built on it
	franz      bool // that software is franzClient

	certified      bool  // the client has logged in with its certificate
	certificateErr error // why that has failed
	pastLogin      bool  // it has sent a request that needs a login

	// franz-go takes an orderly close before the first response for a wrong TLS or SASL setting, and fails its
	// buffered records. After a reset it tries again, as it does while a Kafka broker is down.
	resetOnClose atomic.Bool
	answered     atomic.Bool // a request has been handled
	challenged   atomic.Bool // the client has what it needs to compute a SCRAM proof

	login, reading, writing deadline
	held                    atomic.Int64 // bytes that its requests have reserved
	kept                    int          // bytes; guarded by the budget's mu

	pipeline   chan *exchange // started requests, for the goroutine that finishes them; nil before the first
	unanswered sync.WaitGroup // those requests

	refusedCommitter memberKey // the member whose commit was last refused, until it is named again; its client may forget its ID
	checked          checkedGroup

	producer producer
	consumer *consumer     // nil before the first Fetch
	share    *shareSession // nil unless one is open
}

// exchange is a request, its response and the memory that they hold. It belongs to the goroutine that reads the
// connection until the handler returns, and then to the one that calls finish.
type exchange struct {
	conn        *conn
	ctx         context.Context
	cancel      context.CancelFunc
	correlation int32
	q           kmsg.Request
	r           kmsg.Response
	finish      finish

	responseSize     int // a handler's estimate of a large response, in bytes
	allowed, charged int // bytes of the connection's allowance, and of the budget
	buffers          []*buffer
	overdraws        bool // reserve does not wait; see sendLate
	unread           int  // the size of the request, while it is being read
	delivers         bool // it has asked for the memory of stored messages
	forCopy          int  // bytes of reserveCopy
	favored          bool // it is or was budget.favored
}

// serve runs a client's connection to its end, and releases what the connection held. It logs the cause of the end,
// unless the client left, was idle or was only a health check. inService ends when the gateway withdraws.
func (s *Server) serve(inService context.Context, nc net.Conn, from *origin) {
	c := &conn{server: s, origin: from, nc: nc, codec: fetchCodec(""), in: bufio.NewReaderSize(nc, readBuffer)}
	c.login.conn, c.reading.conn, c.writing.conn = c, c, c
	// The end of c.closing only stops the reading of requests, and the end of c.ctx closes the socket.
	c.ctx, c.end = context.WithCancelCause(s.ctx)
	c.closing, c.stopReading = context.WithCancel(c.ctx)
	defer context.AfterFunc(s.draining, c.stopReading)()
	defer context.AfterFunc(inService, c.dismiss)()
	context.AfterFunc(c.closing, func() { _ = nc.SetReadDeadline(time.Now()) }) // fails only if the connection has ended
	context.AfterFunc(c.ctx, c.close)                                           // interrupts a write

	c.end(c.run())
	_ = nc.Close() // everything was written, or the reason is known
	c.reading.stop()
	c.producer.close()
	s.pools.leave(c.producer.pooling.pool)
	c.consumer.close()
	c.dropShareSession()
	c.unkeep(c.kept)
	if c.broker != nil {
		c.broker.leaders.close()
		c.broker.release()
	}
	c.endLoginLimits()
	err := context.Cause(c.ctx)
	// Many load balancers end a health check with a reset, which is no failure.
	probed := errors.Is(err, syscall.ECONNRESET) && !c.answered.Load()
	if !probed && !errors.Is(err, io.EOF) && !errors.Is(err, context.Canceled) && err != errIdle {
		s.counters.failed.Add(1)
		if err == errLoginDropped || err == errLoginTimeout || err == errLoginCrowded {
			c.warn("closed a Kafka connection that had not logged in", "host", from.host.String(), err)
			return
		}
		s.log.Info("closed a Kafka connection", "client", nc.RemoteAddr().String(), "client_id", c.clientID, "user", cmp.Or(c.user, c.sasl.user), "error", strings.TrimPrefix(err.Error(), errLast.Error()+"\n"))
	}
}

// run serves requests, and returns why it stopped once all that it started are answered.
func (c *conn) run() (err error) {
	// Unless the broker is known to need no login, a silent client gets only a limited time for its first request.
	if !c.server.authOff.Load() {
		c.awaitFirstRequest()
	}
	err = c.handshakeTLS()
	for err == nil && c.closing.Err() == nil {
		err = c.next()
	}
	// The client has ended the connection without a request, as the probe of another gateway does.
	if err == io.EOF && c.broker == nil && c.in.Buffered() == 0 {
		c.server.answerProbe(c.nc) // it ended without a request, as the probe of another gateway does
	}
	if c.closing.Err() != nil {
		err = nil // the read was interrupted on purpose
		// The gateway is not draining, so the broker has ended the connection before the login. Report that.
		if c.holdsLoginSlot && c.server.draining.Err() == nil {
			err = errLoginDropped
		}
	}
	// Finish the Produce requests in flight, and keep each producer's progress for its next connection.
	if c.pipeline != nil {
		close(c.pipeline)
		c.unanswered.Wait()
		c.server.closedWriters.remember(c.producer.writers) // before the client can notice the end
	}
	// The gateway is closing a connection on which it has answered nothing, so it sends a reset; see resetOnClose.
	if c.closing.Err() != nil && !c.answered.Load() {
		c.setResetOnClose(true)
		c.close()
	} else if c.ctx.Err() == nil && !errors.Is(err, io.EOF) {
		// The client may still be sending. An immediate close would reset the socket and lose unread responses.
		c.linger()
	}
	// errLast is no failure: a handler has asked to close the connection after its response.
	if err == errLast {
		return nil
	}
	return err
}

// host returns the client's IP address.
func (c *conn) host() string {
	host, _, _ := net.SplitHostPort(c.nc.RemoteAddr().String()) // a TCP address always splits
	return host
}

// halfCloser is a connection that can stop sending and go on receiving.
type halfCloser interface{ CloseWrite() error }

// linger discards what the client still sends. Closing a socket with unread bytes resets it, and the client would lose
// the responses that it has not read.
func (c *conn) linger() {
	half, ok := c.nc.(halfCloser)
	if ok && half.CloseWrite() == nil && c.nc.SetReadDeadline(time.Now().Add(lingerTime)) == nil {
		_, _ = io.Copy(io.Discard, c.in) // ends with the client's close or the deadline
	}
}

// transportOf returns the connection below TLS.
func transportOf(nc net.Conn) net.Conn {
	for {
		layer, ok := nc.(interface{ NetConn() net.Conn })
		if !ok {
			return nc
		}
		nc = layer.NetConn()
	}
}

// setResetOnClose chooses between a TCP reset and an orderly close, also for the case that the process is killed.
func (c *conn) setResetOnClose(reset bool) {
	c.resetOnClose.Store(reset)
	seconds := -1 // the system's default
	if reset {
		seconds = 0
	}
	if tcp, ok := transportOf(c.nc).(interface{ SetLinger(seconds int) error }); ok {
		_ = tcp.SetLinger(seconds) // fails only if the connection has ended
	}
}

// close closes the client's connection. Any goroutine may call it.
func (c *conn) close() {
	nc := c.nc
	if c.resetOnClose.Load() {
		nc = transportOf(c.nc) // TLS would announce an orderly close
	}
	_ = nc.Close() // it may be closed already
}

// connect opens the client's connection to the broker. It is called at the first request, so that a port check costs
// the broker nothing. If it fails, the client gets a TCP reset, after which clients try again (see resetOnClose).
func (c *conn) connect() error {
	c.setResetOnClose(true)
	err := c.origin.acquireLoginSlot(c.closing)
	if err == nil {
		c.holdsLoginSlot = true
		err = c.awaitConnectTurn()
	}
	if err == nil {
		c.broker, err = c.server.connect(upstream.ForClient(c.ctx, c.nc.RemoteAddr().String()))
	}
	if err != nil {
		_ = concurrent.Sleep(c.closing, resetDelay) // a gateway that drains does not wait
		c.close()
		return err
	}
	c.setResetOnClose(false)
	c.broker.leaders.client = c.nc.RemoteAddr().String()
	c.watchNode()
	c.server.authOff.Store(c.loggedIn())
	if c.loggedIn() {
		c.endLoginLimits()
	} else {
		c.awaitLogin()
	}
	return nil
}

// next reads one request and runs its handler. Most requests first wait for all earlier ones, and are answered here. A
// pipelined request (Produce) is only started, and finishAll answers it later.
func (c *conn) next() error {
	// After version 0 of SaslHandshake, the client sends its SASL messages without a request header.
	if c.sasl.bare {
		return c.authenticateBare()
	}
	// One client must not fill the memory budget. If it holds more than its share, its earlier requests finish first.
	if c.held.Load() > int64(c.server.memory.limit/connectionShare) {
		c.unanswered.Wait()
	}
	x := &exchange{conn: c}
	a, err := c.receive(x)
	if err == nil && !a.pipelined {
		c.unanswered.Wait()
	}
	if err == nil {
		err = c.closing.Err()
	}
	if err != nil {
		x.release()
		return err
	}
	c.request = x
	x.ctx, x.cancel = context.WithTimeout(c.ctx, timeoutOf(x.q))
	x.finish, err = a.handle(c, x.ctx, x.q, x.r)
	c.request = nil
	if !a.pipelined {
		return x.answer(err)
	}
	if err != nil {
		// Even a failed request goes through the pipeline, so that the earlier ones are answered first.
		x.finish = func() error { return err }
	}
	if c.pipeline == nil {
		// Two more requests are outside the channel: one is being finished, and one waits to enter.
		c.pipeline = make(chan *exchange, maxPipelined-2)
		c.server.running.Go(c.finishAll)
	}
	c.unanswered.Add(1)
	c.pipeline <- x
	return err
}

// finishAll finishes and answers the pipelined requests in order. After a request that ends the connection, the
// remaining ones still finish, to release their memory, but get no response.
func (c *conn) finishAll() {
	// ended says that a request has returned errLast.
	ended := false
	for x := range c.pipeline {
		var err error
		if ended {
			x.cancel()
			x.r = nil
		}
		if x.finish != nil {
			err = x.finish()
		}
		if x.failedWithNode() {
			c.stopReading()
		}
		if err = x.answer(err); errors.Is(err, errLast) {
			ended = true
			c.stopReading()
		} else if err != nil && !ended {
			c.end(err)
		}
		c.unanswered.Done()
	}
}

// answer writes the response and releases the request's memory. err is the handler's result: after any error but
// errLast, the connection closes without a response.
func (x *exchange) answer(err error) error {
	defer func() {
		x.release()
		// These fields refer to the request's bytes. They are cleared because the budget may keep x as its last debtor.
		x.q, x.r, x.finish = nil, nil, nil
	}()
	x.cancel()
	x.conn.answered.Store(true)
	produce, isProduce := x.q.(*kmsg.ProduceRequest)
	needsNoResponse := x.r == nil || isProduce && produce.Acks == 0
	if needsNoResponse || err != nil && !errors.Is(err, errLast) {
		return err
	}
	if failed := x.respond(); failed != nil {
		return failed
	}
	return err
}
