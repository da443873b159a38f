package peer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// stalledTicks is the number of ping intervals for which the data or the request connection may make no progress. It
	// is longer than the limit of the control connection, because their receivers may wait for a disk.
	stalledTicks = 5 * pingsPerTimeout

	// probeSize is the payload of the first ping on the data and request connections, in bytes. It exceeds a jumbo frame,
	// so that a path which drops large packets never counts as working.
	probeSize = 16 << 10
)

// padding is the payload of a large ping and of its answer, which tests the way back.
var padding [probeSize]byte

var errOneWay = errors.New("it answers, but has no working connection to this node; check that it can reach this node's listen.peer")

// session is the three connections that this node dialed to another.
type session struct {
	addr  string // as it was dialed
	route route  // with the IP address
	life  context.Context
	end   context.CancelCauseFunc
	lanes [2]*sender
	calls caller

	streamTLS atomic.Pointer[tls.Config] // has the ticket of an earlier stream; nil = none

	silence [3]silence    // of each connection
	mutual  atomic.Bool   // the last PONG said that the node's own session works
	changed chan struct{} // capacity 1: a connection has answered for the first time, or mutual has changed
}

// silence measures how long a dialed connection has received nothing. Any bytes count, not only a PONG, since a PONG
// can wait behind a large reply.
type silence struct {
	from     io.Reader
	ticks    atomic.Int32 // since the last bytes arrived
	answered atomic.Bool
}

// Read reads from the connection, and restarts the count of ticks without data.
func (w *silence) Read(b []byte) (int, error) {
	n, err := w.from.Read(b)
	w.ticks.Store(0)
	return n, err
}

func (s *session) senders() [3]*sender {
	return [3]*sender{s.lanes[Control], s.lanes[Data], s.calls.out}
}

// works reports whether every connection has answered.
func (s *session) works() bool {
	return s.silence[0].answered.Load() && s.silence[1].answered.Load() && s.silence[2].answered.Load()
}

// serve runs a session until ctx ends, or a connection fails or stalls. It pings the node at each tick, and marks it as
// down when the session ends, which is where a failover begins. The node counts as up only while its own session to
// this node works too.
func (k *nodeLink) serve(ctx context.Context, s *session) {
	n := k.net
	s.life, s.end = context.WithCancelCause(ctx)
	var running sync.WaitGroup
	k.patience.connected()
	s.changed = make(chan struct{}, 1)
	for i, out := range s.senders() {
		s.silence[i].from = out.nc
		n.joined.Go(func() { s.end(out.run(s.life)) }) // it can block on the disk, so the next session does not wait for it
		running.Go(func() { s.end(s.read(i, &k.patience)) })
	}
	// Ping each connection once. The large pings check that the path carries large packets.
	k.patience.ping()
	s.lanes[Control].ping(nil)
	s.lanes[Data].ping(padding[:])
	s.calls.out.ping(padding[:])

	ticker := time.NewTicker(n.options.Timeout / pingsPerTimeout)
	defer ticker.Stop()
	for s.life.Err() == nil {
		select {
		case <-ticker.C:
			if err := k.ping(s); err != nil {
				s.end(err)
			}
		case <-s.changed:
			k.updateUp(s)
		case <-s.life.Done():
		}
	}

	// The session has ended.
	k.answers.setConnected(false)
	k.down(s, context.Cause(s.life))
	if failed := ctx.Err() == nil; failed {
		netutil.ResetOnClose(s.calls.out.nc) // its callers are told now, and may repeat their calls through another node
	}
	for _, out := range s.senders() {
		_ = out.sock.Close() // nothing that was written has to arrive; hangUp would wait for a sendfile
	}
	running.Wait()
}

// ping sends the pings of one tick, and returns an error if the session has failed. It fails when too many pings on the
// control connection are unanswered, or when any connection has received nothing for longer. The data and request
// connections are pinged only when they are silent.
func (k *nodeLink) ping(s *session) error {
	interval := k.net.options.Timeout / pingsPerTimeout
	if unanswered, down := k.patience.ping(); down {
		return fmt.Errorf("no answer for %s", interval*time.Duration(unanswered))
	}
	if k.probeDue.Swap(false) { // a large ping finds a path that carries small packets but loses large ones
		s.calls.out.ping(padding[:])
	}
	// This limit is longer than that of the pings, because a receiver may wait for its disk.
	limit := max(stalledTicks, k.patience.limit()+1)
	for i, out := range s.senders() {
		watch, name := &s.silence[i], [...]purpose{forControl, forData, forCalls}[i]
		switch silent := int(watch.ticks.Add(1)); {
		case silent > limit && !watch.answered.Load(): // it has never answered, not even its first ping
			return fmt.Errorf("its %s connection opens, but does not carry %d bytes; check the node's disk, and the MTU of the path", name, probeSize)
		case silent > limit:
			return fmt.Errorf("its %s connection made no progress for %s", name, interval*time.Duration(limit))
		case name == forControl || silent%pingsPerTimeout == 0:
			out.ping(nil)
		}
	}
	return nil
}

// ping queues a PING. A payload makes it a large ping, which tests whether the path carries full-sized packets.
func (s *sender) ping(payload []byte) {
	s.padded(protocol.MagicPing, payload)
}

// padded queues a PING or PONG with a payload.
func (s *sender) padded(class protocol.Magic, payload []byte) {
	var h protocol.Header
	h.PutPing(class, 0, 0)
	h.SetSizes(0, uint32(len(payload)))
	s.put(h, Message{Body: payload}) // a full queue has earlier pings
}

// updateUp marks the node as up once all three connections have answered and the node reports that its own session
// works. If it reports otherwise, the link works in one direction only, and the node is down.
func (k *nodeLink) updateUp(s *session) {
	if !s.works() {
		return
	}
	k.answers.setConnected(true)
	switch {
	case !s.mutual.Load():
		k.probeDue.Store(true) // this direction may lose large packets too, so the next ping tests that
		k.down(s, errOneWay)
	case k.session.Load() == nil:
		k.publish(s)
		k.net.options.Log.Info("node is up", "node", k.node.String(), "addr", s.addr)
		if s.route.via != 0 {
			k.net.options.Log.Warn("the direct link to a node is cut, and another node relays", "node", k.node.String(), "relay", s.route.via.String(), "error", s.route.cause)
		}
	}
}

// down records why the node is down. If the node was up, it also tells the watchers, and counts and logs the failure.
// That is left out if the link is being closed, or only changes from a tunnel back to the direct path.
func (k *nodeLink) down(s *session, why error) {
	k.fail(s.addr, why)
	if k.session.Load() == nil {
		return
	}
	k.publish(nil)
	if k.life.Err() == nil && why != errDirectAgain {
		k.net.counts.downs.Add(1)
		k.net.options.Log.Warn("node is down", "node", k.node.String(), "addr", s.addr, "error", why)
	}
}

// publish makes s the node's session, or marks the node as down if s is nil, and tells the watchers.
func (k *nodeLink) publish(s *session) {
	k.session.Store(s)
	for _, f := range k.net.watchers {
		f(k.node, s != nil)
	}
}

// read receives what comes back on one of the session's three connections, until it fails: the replies to calls, and
// the answers to pings. connection is the index in senders. Only answers on the control connection feed the failure
// detector pings, and they also say whether the other node's own session works. read wakes serve when that changes, and
// at a connection's first answer.
func (s *session) read(connection int, pings *patience) error {
	watch := &s.silence[connection]
	r := reader{from: watch, limit: MaxMessage}
	for {
		f, err := r.next()
		switch {
		case err != nil:
			return err
		case f.Magic() == protocol.MagicPong:
			first, changed := !watch.answered.Swap(true), false
			if connection == int(Control) {
				mutual := f.Correlation() != notConnected
				changed = s.mutual.Swap(mutual) != mutual
				// A pong that reports a change is sent unasked, so it does not show that pings arrive.
				if first || !changed {
					pings.pong()
				}
			}
			if first || changed {
				concurrent.Wake(s.changed)
			}
		case f.Magic() == protocol.MagicResponse:
			s.calls.complete(f)
		default:
			return fmt.Errorf("unexpected frame of class 0x%02x", uint8(f.Magic()))
		}
	}
}
