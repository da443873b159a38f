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
	"github.com/millrace-mq/millrace/protocol"
)

const (
	maxReadBuffer = 1 << 20         // bytes; how far a busy connection's buffer grows by itself
	starveTime    = 5 * time.Second // how long a connection waits for memory
)

// conn is one client connection.
//
// Ownership: the reader's goroutine runs it and ends it; the write side belongs to whoever owns
// the outbox.
type conn struct {
	// immutable
	server *Server
	id     uint64
	born   int64 // tick, ns

	sock socket.Socket
	in   buffer.Input // owned by the reader
	out  outbox

	gate *gate.Gate // who it is; nil where nobody has to say

	member *member // nil on a standalone server

	pumps    sync.WaitGroup // the pump, an appender that serves a subscription, and transactions
	pumpFunc func()         // kept: a new closure for each start would allocate

	// owned by the reader
	moved       bool            // it went on in a goroutine of its own behind the greeting
	hello       bool            // HELLO was answered
	legacy      *legacyProducer // set when the first byte said so, and it produces
	handles     map[uint32]*handle
	producing   *handle // of the last run, mostly that of the next; nil = none
	nextHandle  uint32
	touched     []*handle                // with runs of this read that are not appended yet
	settling    []*subscription          // with SETTLEs of this read that are not applied yet
	resting     map[uint32]*subscription // queues that were left and may still be settled
	committing  protocol.Commit          // scratch: the COMMIT at hand
	transacting transacting
	memberships map[memberKey]*membership
	skip        uint64 // bytes of a refused run that are still to come
	knowsPauses bool   // the client sent protocol.FeaturePressure
	knowsIDs    bool   // the client sent protocol.FeatureIDs
	maxFrame    uint32 // largest DATA frame that the client takes, bytes; 0 = any

	// owned by the owner of the write side
	sendHead protocol.Header // of the run that is being sent
	sending  streamRun

	// atomic, published by the reader
	greeted     atomic.Bool            // HELLO was answered, AUTH too where it is asked for, or the connection is a legacy one
	native      atomic.Bool            // speaks the native protocol
	client      atomic.Pointer[string] // what HELLO said it is
	from        atomic.Pointer[netip.AddrPort]
	lastRun     atomic.Uint64 // sequence of the last run that was answered or will be
	heard       atomic.Int64  // tick when something last arrived, ns
	wantsGrowth atomic.Bool   // its HELLO had FeatureGrowth
	leaves      atomic.Bool   // it hangs up behind a GOAWAY, when it is through

	decompresses atomic.Bool // it announced protocol.FeatureCompress

	// atomic, published by whoever changes it
	asked    atomic.Uint32 // opcode of the last request
	opened   atomic.Int64  // handles
	consumes atomic.Int64  // subscriptions to queues, those that rest too
	joined   atomic.Int64  // memberships of groups
	observes atomic.Bool   // it watches how the server drains, and stays to the end

	why atomic.Uint32 // metrics.Closing: how it ends

	// owned by the server's watch
	pinged    bool
	wasCut    bool
	announced bool // GOAWAY was said
	quiet     int  // looks in a row that found it idle while draining

	// atomic, published by the reader
	lingers atomic.Int64 // tick when it began to wait for the peer to hang up, ns; 0 = it does not
}

func newConn(s *Server, nc net.Conn, id uint64) *conn {
	c := &conn{server: s, id: id, born: s.tick.Load()}
	c.heard.Store(c.born)
	c.from.Store(socket.AddrOf(nc))
	if s.options.Auth {
		c.gate = gate.New(s.options.Guard, c, &s.counts.authHashes)
	}
	c.in.Init(s.buffers)
	c.out.init(&s.spares)
	c.sock.Init(nc, socket.Options{Input: &c.in, Clock: &s.tick, Out: &s.counts.bytesOut, Sendfile: &s.counts.sendfileBytes, Copied: &s.counts.copyBytes, Wide: &s.counts.wide, Log: c.log})
	c.pumpFunc = c.pump
	if s.router != nil {
		c.member = &member{Session: s.router.NewSession(downstream{c}), turn: make(chan struct{}, 1)}
	}
	return c
}

// run serves the connection until it is over. It returns when nothing of it is left, or with moves
// true when it is to be called again in a fresh goroutine. Whatever ends the connection, runs that
// were appended are answered first while the peer can be reached.
func (c *conn) run() (moves bool) {
	err := c.serve()
	var refusal *protocol.Error
	switch {
	case errors.Is(err, errMoves):
		return true
	case err == nil, errors.Is(err, io.EOF):
		c.endsAs(metrics.ClosedEOF)
		c.awaitAcks()
		c.finish()
	case errors.As(err, &refusal):
		c.endsAs(metrics.ClosedProtocol)
		c.server.options.Meters.Refuse(refusal.Code)
		c.awaitAcks()
		if c.native.Load() {
			c.goAway(refusal)
		}
		c.finish()
		c.linger()
	default:
		c.endsAs(metrics.ClosedError)
		c.abort(err)
	}
	c.end()
	return false
}

// errMoves is how a reader ends that goes on in a fresh goroutine.
var errMoves = errors.New("server: the reader moves")

// endsAs notes how the connection ends, unless that is known already, as of one that was cut.
func (c *conn) endsAs(how metrics.Closing) {
	if c.server.draining.Load() {
		how = metrics.ClosedDrain
	}
	c.why.CompareAndSwap(uint32(metrics.ClosedUnknown), uint32(how))
}

// serve finds out which protocol the peer speaks and serves it.
func (c *conn) serve() error {
	if c.moved {
		return c.serveNative()
	}
	if c.member != nil && c.member.forwarded {
		return c.serveForwarded()
	}
	if err := c.shakeHands(); err != nil {
		return err
	}
	if err := c.fill(); err != nil {
		return err
	}
	switch first := c.in.Bytes()[0]; {
	case protocol.Magic(first) == protocol.MagicRequest:
		c.native.Store(true)
		return c.serveNative()
	case first >= protocol.LegacyProduce && first <= protocol.LegacyCommit && c.server.options.legacy():
		return c.serveLegacy()
	case first >= protocol.LegacyProduce && first <= protocol.LegacyCommit:
		return fmt.Errorf("%w: legacy = off", errNotSpoken)
	default:
		c.native.Store(true) // so that it is told
		return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("first byte 0x%02x is neither a REQUEST (0x11) nor a legacy handshake", first)}
	}
}

var errNotSpoken = errors.New("server: protocol not served")

// goAway says why the connection ends.
func (c *conn) goAway(e *protocol.Error) {
	c.server.counts.refusedConns.Add(1)
	c.log().Info("connection refused", "error", e)
	detail := e.AppendTo(nil)
	var h protocol.Header
	h.PutGoAway(e.Code, 0, c.lastRun.Load(), len(detail))
	c.out.mu.Lock()
	if !c.out.closed {
		c.out.pending = append(append(c.out.tail(), h[:]...), detail...)
	}
	c.out.mu.Unlock()
}

// linger throws away what the peer still sends until it hangs up: closing at once would make
// the kernel drop the answer that is on its way. The watch ends it after lingerTime.
func (c *conn) linger() {
	c.lingers.Store(c.server.tick.Load())
	c.in.Allow(buffer.Small)
	for {
		c.in.Reset()
		if _, err := c.sock.Read(); err != nil {
			return
		}
	}
}

// awaitAcks waits until every run that was appended is answered: a peer may stop sending and
// still read.
func (c *conn) awaitAcks() {
	c.dropSubscriptions()
	if c.relaying() && c.native.Load() {
		c.member.Finish()
	}
	c.awaitAnswers()
}

// awaitAnswers waits until no run, SETTLE or COMMIT of this node is unanswered. The reader calls it.
func (c *conn) awaitAnswers() {
	o := &c.out
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.unacked > 0 && !o.closed {
		o.room.Wait()
	}
}

// abort ends the connection at once. Anybody may call it.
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
	if c.member != nil {
		c.member.Cancel()
	}
	if first && err != nil && !errors.Is(err, net.ErrClosed) {
		c.log().Debug("connection dropped", "error", err)
	}
	c.hangUp()
}

// hangUp closes the socket, which ends reads and writes that are under way.
func (c *conn) hangUp() {
	if err := c.sock.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
		c.log().Debug("close", "error", err)
	}
}

// over reports whether nothing more will be sent.
func (c *conn) over() bool {
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	return c.out.closed || c.out.finishing
}

// end gives back everything that the connection holds.
func (c *conn) end() {
	c.dropSubscriptions()
	if c.member != nil {
		c.member.Close()
	}
	c.pumps.Wait() // what is pending goes out, or the watch cuts it
	c.endResting(func(*subscription) bool { return true })
	o := &c.out
	o.mu.Lock()
	o.closed = true
	o.pending = nil
	o.dropChunks(c.server, o.chunks)
	o.mu.Unlock()
	c.hangUp()
	c.server.counts.handles.Add(-int64(len(c.handles)))
	for _, h := range c.handles {
		h.leave()
	}
	if c.legacy != nil {
		c.legacy.leave()
		c.legacy.drop()
	}
	c.dropParts()
	c.in.Drop()
	if c.gate != nil {
		c.gate.Close()
	}
}

func (c *conn) log() *slog.Logger {
	l := c.server.log.With("conn", c.id, "peer", c.peer())
	if name := c.client.Load(); name != nil {
		l = l.With("client", *name)
	}
	return l
}

// serveNative reads and processes frames until the connection is over. Behind the greeting it moves: answering
// grew the stack to 4 KiB and more, and most connections only wait from then on, for which 2 KiB are enough.
func (c *conn) serveNative() error {
	for {
		err := c.process()
		c.apply()
		c.flush()
		if err != nil {
			return err
		}
		if !c.backpressure() {
			return c.afterFinish()
		}
		if !c.moved && c.greeted.Load() {
			c.moved = true
			return errMoves
		}
		if err := c.fill(); err != nil {
			return err
		}
	}
}

// fill reads once.
//
// Errors: io.EOF, those of the socket, protocol.Throttled when there is no memory in time.
func (c *conn) fill() error {
	for !c.in.Room() {
		if !c.server.buffers.Await(c.in.Larger(), time.Now().Add(starveTime), c.over) {
			return &protocol.Error{Code: protocol.Throttled, Detail: "no memory for reading (part of the budget is reserved for deliveries)", Actual: uint64(c.server.buffers.Used()),
				Limit: uint64(c.server.buffers.Limit()), Setting: "limits.inflight_bytes"}
		}
	}
	n, err := c.sock.Read()
	if err == nil {
		c.in.Filled(n)
		if c.member != nil {
			c.member.synced = false
		}
		c.heard.Store(c.server.tick.Load())
		c.server.counts.reads.Add(1)
		c.server.counts.bytesIn.Add(uint64(n))
	}
	return err
}

// afterFinish is how a reader ends whose write side was shut by the drain, or that was cut.
func (c *conn) afterFinish() error {
	c.out.mu.Lock()
	finishing := c.out.finishing
	c.out.mu.Unlock()
	if finishing {
		c.linger()
	}
	return net.ErrClosed
}

// process handles every whole frame in the input.
//
// Errors: framing is lost, or the peer breaks the protocol.
func (c *conn) process() error {
	in := &c.in
	for {
		if c.skip > 0 {
			n := min(c.skip, uint64(len(in.Bytes())))
			in.Discard(int(n))
			c.skip -= n
		}
		b := in.Bytes()
		n, err := c.bounds().Size(b)
		if err != nil {
			return err
		}
		if n == 0 || n > len(b) {
			return nil
		}
		h := protocol.HeaderOf(b)
		if h.Magic() == protocol.MagicProduce {
			used, err := c.produce(h, b)
			if err != nil || used == 0 {
				return err
			}
			in.Discard(used)
			continue
		}
		in.Discard(n)
		if err := c.frame(h, b[:n]); err != nil {
			return err
		}
	}
}

// bounds are the largest frames that the peer may send now.
func (c *conn) bounds() protocol.Bounds {
	if !c.greeted.Load() {
		return protocol.Bounds{Control: protocol.MaxFrameUnauthenticated, Data: protocol.MaxFrameUnauthenticated}
	}
	return protocol.Bounds{}
}

// frame handles one whole frame of any class but PRODUCE.
func (c *conn) frame(h *protocol.Header, b []byte) error {
	switch m := h.Magic(); m {
	case protocol.MagicRequest:
		if h.Opcode() == protocol.OpSettle && c.greeted.Load() && h.Flags() == 0 {
			if c.gate != nil {
				if err := c.review(); err != nil {
					return err
				}
			}
			args := b[protocol.HeaderSize+int(h.KeySize()):]
			if c.relaying() {
				if relayed, err := c.relaySettle(b, args); relayed || err != nil {
					return err
				}
			}
			return c.settle(h.Correlation(), args)
		}
		c.apply() // requests see what was sent before them
		return c.request(h, b)
	case protocol.MagicCredit:
		if c.relaying() && c.member.Credit(h.Subscription(), b) {
			return nil
		}
		return c.credit(h)
	case protocol.MagicPing:
		var pong protocol.Header
		pong.PutPing(protocol.MagicPong, h.Timestamp(), h.Correlation())
		c.send(&pong)
		fallthrough
	case protocol.MagicPong:
		if c.relaying() {
			c.member.Alive()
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

// send queues a frame that is only a header.
func (c *conn) send(h *protocol.Header) {
	c.out.mu.Lock()
	c.out.add(h)
	c.out.mu.Unlock()
}
