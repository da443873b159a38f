package server

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/server/buffer"
	"github.com/millrace-mq/millrace/broker/server/gate"
	"github.com/millrace-mq/millrace/broker/server/socket"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	maxReadBuffer = 1 << 20         // bytes; the limit of a busy connection's read buffer, unless one frame needs more
	memoryTimeout = 5 * time.Second // how long the reader waits for a read buffer
)

// conn is one client connection.
//
// Ownership: the reader goroutine serves the connection and cleans it up. While a publish loop serves the connection,
// the loop owns the reader's fields. The write side belongs to the goroutine that set sendBuffer.owned.
type conn struct {
	// immutable
	server    *Server
	id        uint64
	createdAt int64 // Server.tick at accept, ns

	refusal *protocol.Error // immutable; sent after the TLS handshake of a connection beyond the limit

	sock socket.Socket
	in   buffer.Input // owned by the reader
	out  sendBuffer
	loop loopState

	gate *gate.Gate // the authenticated user and its rights; nil if auth is off

	login *netutil.HandshakeTicket // its entry in the queue Server.logins; nil if it needs none

	cluster *clusterConn // nil on a standalone server

	writers       sync.WaitGroup // counts the write loop, an appender in serveInline, and transaction goroutines
	writeLoopFunc func()         // c.growAndWriteLoop, cached because a method value allocates

	// owned by the reader
	restarted     bool            // the reader restarted on a new goroutine after the handshake
	helloDone     bool            // HELLO was answered
	bindings      *bindings       // nil until the first BIND
	legacy        *legacyProducer // nil unless the peer is a HermitMQ producer
	handles       map[uint32]*handle
	lastHandle    *handle // caches the handle of the last run; may be nil
	nextHandle    uint32
	runs          []producedRun            // runs of the current read that are not answered yet; from spares, nil when empty
	runBytes      int                      // their size, compressed or not, whichever is larger
	appendDue     bool                     // they must be appended before the next frame is handled
	settling      []*subscription          // subscriptions with SETTLEs of the current read that are not applied yet
	unsubscribed  map[uint32]*subscription // queue subscriptions whose leases can still be settled after UNSUBSCRIBE
	commitScratch protocol.Commit          // reused to decode each COMMIT
	txns          connTransactions
	memberships   map[memberKey]*membership
	groupParts    groupParts
	skipBytes     uint64 // bytes of a refused run that remain to be discarded
	hasSubscribed bool   // a subscription was admitted
	reserved      bool   // it was admitted beyond the memory for clients, and counts in Server.operators
	features      uint64 // those in the client's HELLO
	maxFrame      uint32 // largest DATA frame that the client accepts, bytes; 0 = no limit

	// owned by the owner of the write side
	sendHead protocol.Header // header of the run that is being sent
	sending  streamRun

	// atomic, published by the reader
	established       atomic.Bool            // HELLO and any required AUTH succeeded, or the legacy handshake did
	native            atomic.Bool            // the peer speaks the native protocol
	clientName        atomic.Pointer[string] // name and version from HELLO
	remoteAddr        atomic.Pointer[netip.AddrPort]
	lastRun           atomic.Uint64 // sequence of the last run that was or will be answered
	lastReadAt        atomic.Int64  // Server.tick of the last successful read, ns
	usedAt            atomic.Int64  // the same, not counting pings
	mayRest           atomic.Bool   // the client sent protocol.FeatureRest
	wantsGrowth       atomic.Bool   // the client sent protocol.FeatureGrowth
	closesAfterGoAway atomic.Bool   // the client disconnects by itself after GOAWAY, once its work is done

	decompresses atomic.Bool // the client sent protocol.FeatureCompress
	readsLZ4     atomic.Bool // the client sent protocol.FeatureLZ4
	readsKafka   atomic.Bool // the client sent protocol.FeatureKafka

	// atomic, written by any goroutine
	lastOpcode     atomic.Uint32 // opcode of the last request
	changesOwnUser atomic.Bool   // the current request may revoke the connection's credential
	numHandles     atomic.Int64  // len(handles)
	numConsumers   atomic.Int64  // queue subscriptions, including those in unsubscribed
	numMemberships atomic.Int64  // len(memberships)
	observesDrain  atomic.Bool   // the client follows the drain's progress, so it is closed last

	quiet       atomic.Bool   // it is not in Server.active; changed under Server.mu
	closeReason atomic.Uint32 // a metrics.Closing; the first reason wins

	// owned by the watchdog
	pinged     bool // a PING was sent during the current silence
	timedOut   bool // the watchdog aborted the connection
	goAwaySent bool // the drain's GOAWAY was queued
	idleChecks int  // consecutive checks that found the connection idle during the drain

	// atomic, written by any goroutine
	lingerSince atomic.Int64 // Server.tick since which the server waits for the peer to disconnect, ns; 0 = not waiting

	endMonitoring func() // stops tracking the client's certificate; may be nil; owned by the reader
}

// newConn returns the state of a new connection, whose reader the caller starts. It gets a gate for its user's rights
// only with auth on, and a forwarding session only on a cluster node. A publish loop can serve it only if nc can be
// polled.
func newConn(s *Server, nc net.Conn, id uint64) *conn {
	c := &conn{server: s, id: id, createdAt: s.tick.Load()}
	c.lastReadAt.Store(c.createdAt)
	c.remoteAddr.Store(socket.AddrOf(nc))
	if s.options.Auth {
		c.gate = gate.New(s.options.Guard, c, &s.counts.authHashes)
	}
	c.in.Init(s.buffers)
	c.out.init(&s.spares)
	c.sock.Init(nc, socket.Options{Input: &c.in, Clock: &s.tick, Out: &s.counts.bytesOut, Sendfile: &s.counts.sendfileBytes, Copied: &s.counts.copyBytes, Wide: &s.counts.wide, Log: c.log})
	c.writeLoopFunc = c.growAndWriteLoop
	if s.router != nil {
		c.cluster = &clusterConn{Session: s.router.NewSession(downstream{c}), writeTurn: make(chan struct{}, 1)}
	}
	c.loop.init(nc)
	return c
}

// runReader serves the connection until it ends, and then releases its resources. If restart is true, the connection is
// still open and the caller must call runReader again on a new goroutine. However the connection ends, appended runs
// are acknowledged first as long as the peer is reachable.
func (c *conn) runReader() (restart bool) {
	err := c.serve()
	var refusal *protocol.Error
	switch {
	case errors.Is(err, errRestartReader):
		return true
	case err == nil, errors.Is(err, io.EOF):
		c.setCloseReason(metrics.ClosedEOF)
		c.stopAndAwaitReplies()
		c.finish()
	case errors.As(err, &refusal):
		// The connection is refused, as for a violation of the protocol. The client gets the reason in a GOAWAY, and
		// linger keeps the close from discarding that.
		c.setCloseReason(metrics.ClosedProtocol)
		c.server.options.Meters.Refuse(refusal.Code)
		c.stopAndAwaitReplies()
		if c.native.Load() {
			c.goAway(refusal)
		}
		c.finish()
		c.linger()
	default:
		c.setCloseReason(metrics.ClosedError)
		c.abort(err)
	}
	c.cleanUp()
	return false
}

// errRestartReader restarts the read loop on a new goroutine, to release the handshake's stack.
var errRestartReader = errors.New("server: the reader moves")

// setCloseReason records, for the metrics, why the connection ends. The first reason wins, so that a timeout is not
// hidden by the read error that it causes. During a drain, every close is attributed to the drain.
func (c *conn) setCloseReason(how metrics.Closing) {
	if c.server.draining.Load() {
		how = metrics.ClosedDrain
	}
	c.closeReason.CompareAndSwap(uint32(metrics.ClosedUnknown), uint32(how))
}

// serve runs a connection until it ends. After the proxy header and the TLS handshake, it detects the peer's protocol
// from the first byte and runs that protocol's read loop. A reader that has restarted on a new goroutine, and a
// connection from another node, skip those steps.
func (c *conn) serve() error {
	if c.restarted {
		return c.serveNative()
	}
	if c.cluster != nil && c.cluster.forwarded {
		return c.serveForwarded()
	}
	if err := c.transportHandshake(); err != nil {
		return err
	}
	// The connection is beyond the limit, and was admitted only so that it can read the refusal over TLS.
	if c.refusal != nil {
		c.native.Store(true) // so that the peer gets a GOAWAY
		return c.refusal
	}
	if err := c.fill(); err != nil {
		return err
	}
	switch first := c.in.Bytes()[0]; {
	case protocol.Magic(first) == protocol.MagicRequest:
		c.native.Store(true)
		if err := c.awaitPlainLogin(); err != nil {
			return err
		}
		return c.serveNative()
	case first >= protocol.LegacyProduce && first <= protocol.LegacyCommit && c.server.options.legacy():
		return c.serveLegacy()
	case first >= protocol.LegacyProduce && first <= protocol.LegacyCommit:
		return fmt.Errorf("%w: legacy = off", errProtocolDisabled)
	default:
		c.native.Store(true) // so that the peer gets a GOAWAY
		refusal := &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("first byte 0x%02x is neither a REQUEST (0x11) nor a legacy handshake", first)}
		// A PROXY header begins with a carriage return.
		if first == '\r' {
			refusal.Detail += "; a proxy that sends PROXY headers must be in the broker's listen.proxies"
		}
		return refusal
	}
}

var errProtocolDisabled = errors.New("server: protocol not served")

// goAway queues a GOAWAY frame with the error that ends the connection, and counts and logs the refusal. The frame
// carries the sequence of the last publish that is answered, so that the client knows which ones were not.
func (c *conn) goAway(e *protocol.Error) {
	c.server.counts.refusedConns.Add(1)
	c.log().Info("connection refused", "error", e)
	detail := e.AppendTo(nil)
	var h protocol.Header
	h.PutGoAway(e.Code, 0, c.lastRun.Load(), len(detail))
	c.out.mu.Lock()
	if !c.out.closed {
		c.out.pending = append(append(c.out.pendingBuffer(), h[:]...), detail...)
	}
	c.out.mu.Unlock()
}

// linger discards input until the peer disconnects. Closing a socket with unread input would make the kernel drop the
// response that is still in flight. The watchdog closes the socket after lingerTime.
func (c *conn) linger() {
	c.lingerSince.Store(c.server.tick.Load())
	c.in.Allow(buffer.Small)
	for {
		c.in.Reset()
		if _, err := c.sock.Read(); err != nil {
			return
		}
	}
}

// stopAndAwaitReplies ends the subscriptions and waits until every appended run is acknowledged, because a peer may
// half-close the connection and keep reading.
func (c *conn) stopAndAwaitReplies() {
	c.dropSubscriptions()
	if c.mayForward() && c.native.Load() {
		c.cluster.Finish()
	}
	c.awaitReplies()
}

// awaitReplies waits until every run, SETTLE and COMMIT that this node handles is answered. Only the reader calls it.
func (c *conn) awaitReplies() {
	o := &c.out
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.unacked > 0 && !o.closed {
		o.room.Wait()
	}
}

// abort closes the connection without sending pending frames. It also wakes the reader and cancels the request and the
// forwarding in progress, so that the reader exits and cleans up. err is only logged, and may be nil. Any goroutine may
// call it.
func (c *conn) abort(err error) {
	o := &c.out
	o.mu.Lock()
	first := !o.closed
	o.closed = true
	o.room.Signal()
	if o.cancel != nil {
		o.cancel()
	}
	o.mu.Unlock()
	if c.cluster != nil {
		c.cluster.Cancel()
	}
	if first && err != nil && !errors.Is(err, net.ErrClosed) {
		c.log().Debug("connection dropped", "error", err)
	}
	c.closeSocket()
}

// closeSocket closes the socket, which interrupts reads and writes in progress.
func (c *conn) closeSocket() {
	if err := c.sock.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
		c.log().Debug("close", "error", err)
	}
}

// isClosing reports whether the write side is closed or is sending its last frames.
func (c *conn) isClosing() bool {
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	return c.out.closed || c.out.finishing
}

// cleanUp releases all resources of a connection that has ended. It first stops everything that could still write, and
// only then frees the buffers and updates the server's counts.
func (c *conn) cleanUp() {
	c.interruptBackground()
	c.dropSubscriptions()
	if c.cluster != nil {
		c.cluster.Close()
	}
	// Wait until the pending frames are written, or the watchdog closes the socket.
	c.writers.Wait()
	c.endUnsubscribed(func(*subscription) bool { return true })
	o := &c.out
	o.mu.Lock()
	o.closed = true
	o.pending = nil
	o.dropChunks(c.server, o.chunks)
	o.mu.Unlock()
	c.closeSocket()
	// Nothing writes any more, so give back what the connection held.
	if c.established.Load() {
		c.server.counts.connBytes.Add(-c.idleBytes())
	}
	c.server.counts.handles.Add(-int64(len(c.handles)))
	for _, h := range c.handles {
		h.cancelWait()
	}
	if c.legacy != nil {
		c.legacy.cancelWait()
		c.legacy.releaseBuffer()
	}
	if c.reserved {
		c.server.operators.Add(-1)
	}
	c.dropParts()
	c.in.Drop()
	if c.endMonitoring != nil {
		c.endMonitoring()
	}
	if c.gate != nil {
		c.gate.Close()
	}
}

// log returns a logger that names the connection, its peer and, after HELLO, its client.
func (c *conn) log() *slog.Logger {
	l := c.server.log.With("conn", c.id, "peer", c.peer())
	if name := c.clientName.Load(); name != nil {
		l = l.With("client", *name)
	}
	return l
}

// serveNative is the read loop of the native protocol. After the handshake it returns errRestartReader once: the
// handshake grew the stack to 4 KiB or more, and most connections are idle from then on, which needs only 2 KiB.
func (c *conn) serveNative() error {
	var err error
	for {
		if err == nil {
			err = c.process(anyTraffic)
		}
		c.applyBatches()
		c.flush()
		if err != nil {
			return err
		}
		if !c.awaitRoom() {
			return c.exitReader()
		}
		if !c.restarted && c.established.Load() {
			c.restarted = true
			return errRestartReader
		}
		if l := c.chooseLoop(); l != nil {
			err = c.stayIn(l)
		} else if err := c.fill(); err != nil {
			return err
		}
	}
}

// fill reads from the socket once.
//
// Errors: io.EOF; socket errors; protocol.Throttled if no buffer is available within memoryTimeout.
func (c *conn) fill() error {
	if !c.in.Room() {
		if err := c.awaitBuffer(); err != nil {
			return err
		}
	}
	n, err := c.sock.Read()
	if err == nil {
		c.filled(n)
	}
	return err
}

// filled does the bookkeeping after a read of n bytes. It records the time for the watchdog; a lone PING or PONG shows
// that the peer is alive, but not that the connection is in use. A large read is marked as unsuitable for a publish
// loop. In a cluster, each read allows one more refresh of the user's rights; see refreshRights.
func (c *conn) filled(n int) {
	c.in.Filled(n)
	if c.cluster != nil {
		c.cluster.refreshed = false
	}
	if len(c.in.Bytes()) > c.loop.maxRead {
		c.loop.seen |= otherTraffic
	}
	now := c.server.tick.Load()
	c.lastReadAt.Store(now)
	if b := c.in.Bytes(); len(b) > protocol.HeaderSize || !protocol.Magic(b[0]).Skippable() { // not just a PING or PONG
		c.noteUse(now)
	}
	c.server.counts.reads.Add(1)
	c.server.counts.bytesIn.Add(uint64(n))
}

// exitReader returns the error that ends the read loop of a connection that is being closed. If the close is graceful
// (see finish), it first waits for the peer to disconnect, so that the last frames are not lost.
func (c *conn) exitReader() error {
	c.out.mu.Lock()
	finishing := c.out.finishing
	c.out.mu.Unlock()
	if finishing {
		c.linger()
	}
	return net.ErrClosed
}

// process handles every complete frame in the read buffer. The reader allows any traffic. A publish loop allows only
// its own kind of runs, and process then stops at anything else, which the reader must handle.
//
// Errors: framing errors and protocol violations, which end the connection.
func (c *conn) process(allowed traffic) error {
	in := &c.in
	// Go on while all traffic that has been seen is of an allowed kind.
	for c.loop.seen&^allowed == 0 {
		// The runs so far must be appended before the next frame, to bound their memory and their acks.
		if c.appendDue {
			if err := c.flushAcks(); err != nil {
				return err
			}
		}
		// These are the remaining bytes of a run that was refused by its header.
		if c.skipBytes > 0 {
			n := min(c.skipBytes, uint64(len(in.Bytes())))
			in.Discard(int(n))
			c.skipBytes -= n
		}
		b := in.Bytes()
		n, err := c.bounds().Size(b)
		if err != nil {
			return err
		}
		// The next frame has not arrived completely.
		if n == 0 || n > len(b) {
			return nil
		}
		h := protocol.HeaderOf(b)
		if h.Magic() == protocol.MagicProduce {
			used, err := c.produce(h, b, allowed)
			if err != nil || used == 0 {
				return err
			}
			in.Discard(used)
			continue
		}
		// Any other frame is other traffic. A publish loop leaves it in the buffer for the reader.
		c.loop.seen |= otherTraffic
		if allowed&otherTraffic == 0 {
			break
		}
		in.Discard(n)
		if err := c.handleFrame(h, b[:n]); err != nil {
			return err
		}
	}
	return nil
}

// bounds returns the peer's frame size limits, which are lower before the handshake.
func (c *conn) bounds() protocol.Bounds {
	if !c.established.Load() {
		return protocol.Bounds{Control: protocol.MaxFrameUnauthenticated, Data: protocol.MaxFrameUnauthenticated}
	}
	return protocol.Bounds{}
}

// handleFrame handles one complete frame other than PRODUCE. On a cluster node, the frame may concern a subscription
// that another node serves, and is then passed on to that node. Pings are passed on too, so that those nodes know that
// the client is alive.
func (c *conn) handleFrame(h *protocol.Header, b []byte) error {
	switch m := h.Magic(); m {
	case protocol.MagicRequest:
		// SETTLEs are as frequent as messages, so they bypass dispatch and are batched like runs.
		if h.Opcode() == protocol.OpSettle && c.established.Load() && h.Flags() == 0 {
			if c.gate != nil {
				if err := c.reviewRights(); err != nil {
					return err
				}
			}
			args := b[protocol.HeaderSize+int(h.KeySize()):]
			if c.mayForward() {
				if forwarded, err := c.forwardSettle(b, args); forwarded || err != nil {
					return err
				}
			}
			return c.settle(h.Correlation(), args)
		}
		c.applyBatches() // a request must observe the runs and SETTLEs that preceded it
		return c.handleRequest(h, b)
	case protocol.MagicCredit:
		if c.mayForward() && c.cluster.Credit(h.Subscription(), b) {
			return nil
		}
		return c.handleCredit(h)
	case protocol.MagicPing:
		var pong protocol.Header
		pong.PutPing(protocol.MagicPong, h.Timestamp(), h.Correlation())
		c.queueHeader(&pong)
		// A ping is answered, and then passed on like a pong.
		fallthrough
	case protocol.MagicPong:
		if c.mayForward() {
			c.forwardKeepAlive(m)
		}
		return nil
	case protocol.MagicData:
		return &protocol.Error{Code: protocol.BadFrame, Detail: "DATA frame outside a PRODUCE run"}
	default:
		if m.Skippable() {
			return nil
		}
		return &protocol.Error{Code: protocol.BadFrame, Detail: m.String() + " frame from a client"}
	}
}

// queueHeader queues a frame that has no payload.
func (c *conn) queueHeader(h *protocol.Header) {
	c.out.mu.Lock()
	c.out.add(h)
	c.out.mu.Unlock()
}
