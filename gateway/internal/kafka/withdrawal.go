package kafka

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/netutil"
)

// A gateway that cannot serve withdraws while another one can: it resets its connections and all new ones. Clients and
// the other gateways then treat it like one that has stopped. If no gateway can serve, all stay in the metadata.

// withdrawalDelay covers the time by which gateways differ in noticing the start or the end of an outage of all brokers.
const withdrawalDelay = probeInterval + probeTimeout

var errWithdrawn = errors.New("this gateway cannot serve, and another one can")

// watchBroker checks regularly whether this gateway can serve, until it drains. It withdraws once it has been unable
// for withdrawalDelay while another gateway is able, and rejoins when either changes.
func (s *Server) watchBroker() {
	var behindSince time.Time // zero unless this gateway cannot serve and another one can
	for concurrent.Sleep(s.draining, probeInterval) == nil {
		err := s.checkBroker()
		if s.draining.Err() != nil {
			return
		}
		s.cannotServe.Store(err != nil)
		switch {
		case err == nil || !s.gateways.anotherCanServe():
			behindSince = time.Time{}
			s.rejoin()
		case behindSince.IsZero():
			behindSince = time.Now()
		case time.Since(behindSince) >= withdrawalDelay:
			s.withdraw(err)
		}
	}
}

// checkBroker returns why this gateway cannot serve, or nil.
func (s *Server) checkBroker() error {
	ctx, cancel := context.WithTimeout(s.draining, probeTimeout)
	defer cancel()
	return s.config.Broker.Check(ctx)
}

// withdraw takes this gateway out of service: its connections are reset and new ones refused, so that clients move to a
// gateway that can reach the broker. It does nothing if the gateway has withdrawn already.
func (s *Server) withdraw(reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inService.Err() == nil {
		s.log.Warn("sending Kafka clients to the other gateways", "reason", reason)
		s.leaveService()
	}
}

// rejoin makes a gateway that has withdrawn accept clients again. It does nothing if the gateway is in service.
func (s *Server) rejoin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inService.Err() != nil {
		s.log.Info("accepting Kafka clients again")
		s.inService, s.leaveService = context.WithCancel(context.Background())
	}
}

// dismiss ends a client's connection because the gateway has withdrawn. It uses a TCP reset, which clients take for a
// stopped broker and retry, while some take an orderly close for a wrong setting.
func (c *conn) dismiss() {
	c.setResetOnClose(true)
	c.end(errWithdrawn)
}

// resetSoon refuses a new connection of a gateway that has withdrawn, after resetDelay if it can; mu is held.
func (s *Server) resetSoon(nc net.Conn) {
	netutil.ResetOnClose(nc)
	s.closeAfter(nc, func() {
		_ = concurrent.Sleep(s.draining, resetDelay) // a gateway that drains does not wait
	})
}
