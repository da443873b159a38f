package kafka

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/netutil"
)

// A probe is a connection from another gateway that ends without a request. The kernel accepts connections also for a
// process that hangs, and a request would need TLS and perhaps a client certificate.

const (
	probeInterval = time.Second
	probeTimeout  = 2 * time.Second
	holdTime      = 500 * time.Millisecond // see requireHeld

	maxTurnedAway  = 64                     // connections that are open although they were not admitted
	turnedAwayTime = 200 * time.Millisecond // for such a connection to turn out to be a probe
)

// probeAnswer is what a gateway sends to a probe.
type probeAnswer string

const (
	noAnswer     probeAnswer = "" // through a proxy that does not pass on a half-close
	answerAble   probeAnswer = "\x01"
	answerUnable probeAnswer = "\x01\x02"
	answerInNode probeAnswer = "\x01\x03" // it can serve, and its Config.Node follows

	nodeIDSize = 8 // bytes
)

// member returns the node that an answer names, or 0.
func (a probeAnswer) member() uint64 {
	id, ok := strings.CutPrefix(string(a), string(answerInNode))
	if !ok || len(id) != nodeIDSize {
		return 0
	}
	return binary.BigEndian.Uint64([]byte(id))
}

var errNotHeld = errors.New("its address closes new connections at once")

// probe asks another gateway whether it can serve. It connects, closes its own direction at once, and reads the answer.
func (g *gateways) probe(ctx context.Context, addr string) (probeAnswer, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	nc, err := g.dial(ctx, addr)
	if err != nil {
		return noAnswer, err
	}
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { _ = nc.Close() })() // Read reports it
	if err := nc.(halfCloser).CloseWrite(); err != nil {
		return noAnswer, err
	}
	received, err := io.ReadAll(io.LimitReader(nc, int64(len(answerInNode)+nodeIDSize)))
	switch answer := probeAnswer(received); {
	case answer == answerAble, answer == answerUnable, answer.member() != 0:
		return answer, nil
	case err != nil:
		return noAnswer, cmp.Or(ctx.Err(), err)
	}
	return noAnswer, nil
}

// requireHeld checks an address that ends probes without an answer, as a proxy does whether its gateway is up or down.
// It connects and sends nothing: a gateway keeps the connection open for a request, while a proxy without one closes it.
func (g *gateways) requireHeld(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	nc, err := g.dial(ctx, addr)
	if err != nil {
		return err
	}
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { _ = nc.Close() })() // Read reports it
	if !errors.Is(awaitByte(nc, holdTime), os.ErrDeadlineExceeded) {
		return errNotHeld
	}
	return nil
}

// awaitByte reads one byte and discards it.
func awaitByte(nc net.Conn, timeout time.Duration) error {
	if err := nc.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	_, err := nc.Read(make([]byte, 1))
	return err
}

// probeAnswer returns what this gateway tells another gateway that probes it: whether it can serve, and the ID of the
// node in its process, if any. The others use that to decide where to send clients.
func (s *Server) probeAnswer() probeAnswer {
	switch {
	case s.cannotServe.Load():
		return answerUnable
	case s.config.Node == 0:
		return answerAble
	}
	return probeAnswer(binary.BigEndian.AppendUint64([]byte(answerInNode), s.config.Node))
}

// answerProbe sends this gateway's state to a connection that has ended without a request, which is how other gateways
// probe it. It writes below TLS, because a probe makes no handshake.
func (s *Server) answerProbe(nc net.Conn) {
	_, _ = transportOf(nc).Write([]byte(s.probeAnswer())) // a port check has closed its connection already
}

// turnAway closes a connection for which there is no room; mu is held. A probe still gets its answer, because the other
// gateways would otherwise take over the clients that this one serves.
func (s *Server) turnAway(nc net.Conn) {
	s.closeAfter(nc, func() {
		if len(s.gateways.all()) > 1 && awaitByte(transportOf(nc), turnedAwayTime) == io.EOF {
			s.answerProbe(nc)
			return
		}
		netutil.ResetOnClose(nc) // see conn.resetOnClose
	})
}

// closeAfter closes a connection that was not admitted, once wait has returned; mu is held. It skips wait if too many
// such connections are open.
func (s *Server) closeAfter(nc net.Conn, wait func()) {
	if s.draining.Err() != nil || !s.turnedAway.tryAcquire() {
		netutil.ResetOnClose(nc)
		_ = nc.Close() // nothing was written
		return
	}
	s.serving.Go(func() {
		defer s.turnedAway.release()
		defer nc.Close()
		wait()
	})
}
