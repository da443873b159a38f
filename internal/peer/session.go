package peer

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// session is the three connections that this node dialed to another.
type session struct {
	addr  string
	life  context.Context
	end   context.CancelCauseFunc
	lanes [2]*sender
	calls caller
}

// serve runs a session until a connection fails or the node is silent.
func (k *link) serve(s *session) {
	n := k.net
	var running sync.WaitGroup
	k.patience.connected()
	senders := []*sender{s.lanes[Control], s.lanes[Data], s.calls.out}
	for _, out := range senders {
		running.Go(func() { s.end(out.run(s.life)) })
		running.Go(func() { s.end(s.read(out.nc, &k.patience)) })
	}
	k.publish(s)
	n.options.Log.Info("node is up", "node", k.node.String(), "addr", s.addr)

	ticker := time.NewTicker(n.options.Timeout / pingsPerTimeout)
	defer ticker.Stop()
	var ping protocol.Header
	ping.PutPing(protocol.MagicPing, 0, 0)
	for s.life.Err() == nil {
		if unanswered, down := k.patience.ping(); down {
			s.end(fmt.Errorf("no answer for %s", n.options.Timeout*time.Duration(unanswered)/pingsPerTimeout))
		}
		s.lanes[Control].put(ping, Message{})
		select {
		case <-ticker.C:
		case <-s.life.Done():
		}
	}

	k.fail(s.addr, context.Cause(s.life))
	k.publish(nil)
	if k.life.Err() == nil {
		n.counts.downs.Add(1)
		n.options.Log.Warn("node is down", "node", k.node.String(), "addr", s.addr, "error", context.Cause(s.life))
	}
	for _, out := range senders {
		hangUp(out.nc)
	}
	running.Wait()
}

func (k *link) publish(s *session) {
	k.session.Store(s)
	for _, f := range k.net.watchers {
		f(k.node, s != nil)
	}
}

// read takes what comes back on a dialed connection: answers to pings and replies to calls.
func (s *session) read(nc net.Conn, pings *patience) error {
	r := reader{from: nc, limit: MaxMessage}
	for {
		f, err := r.next()
		switch {
		case err != nil:
			return err
		case f.Magic() == protocol.MagicPong:
			pings.pong()
		case f.Magic() == protocol.MagicResponse:
			s.calls.complete(f)
		default:
			return fmt.Errorf("unexpected frame of class 0x%02x", uint8(f.Magic()))
		}
	}
}
