package server

import (
	"net"

	"github.com/millrace-mq/millrace/protocol"
)

// Limits are the server options that can change while it runs. Lowering one below current use closes nothing, and
// only refuses more.
type Limits struct {
	Connections   int // as Options.Connections
	Handles       int // as Options.Handles
	Subscriptions int // as Options.Subscriptions
}

// Reconfigure replaces the limits; 0 is the default of the option.
func (s *Server) Reconfigure(l Limits) {
	l.Connections = orDefault(l.Connections, 10_000)
	l.Handles = orDefault(l.Handles, protocol.MaxHandles)
	l.Subscriptions = orDefault(l.Subscriptions, protocol.MaxSubscriptions)
	s.limits.Store(&l)
}

// tooManyConnections returns the error for a new connection beyond limits.connections, or nil. Connections that other
// nodes or the HTTP API opened do not count, since their clients are limited elsewhere, nor do those that are only open
// to be refused. mu is held.
func (s *Server) tooManyConnections(nc net.Conn) *protocol.Error {
	n, limit := len(s.conns)-s.forwarded-s.refusing, s.limits.Load().Connections
	if n < limit || httpOrigin(nc) != nil {
		return nil
	}
	return &protocol.Error{Code: protocol.Quota, Detail: "connections", Actual: uint64(n) + 1, Limit: uint64(limit), Setting: "limits.connections"}
}

// maxRefusing is how many connections beyond the limit may be open. They take descriptors that are reserved for storage.
const maxRefusing = 16

// mayRefuseAfterHandshake reports whether a connection beyond the limit gets a TLS handshake, without which its client
// cannot read the error. mu is held.
func (s *Server) mayRefuseAfterHandshake(nc net.Conn) bool {
	return s.encrypts(nc) && s.refusing < maxRefusing
}

// This file limits the resources of each connection and of all connections together.

// Limits for all connections of a server together. They apply only if the process has no memory limit.
const (
	defaultAllHandles       = 1 << 18
	defaultAllSubscriptions = 1 << 17
)

// checkQuota refuses one more resource if the connection's count, held, has reached the limit each, or the total, all, has
// reached the limit most. Concurrent callers may each exceed most by one.
//
// Errors: protocol.Quota.
func checkQuota(what string, held, each int, all, most int64) error {
	if held >= each {
		return &protocol.Error{Code: protocol.Quota, Detail: what + " of the connection", Actual: uint64(each) + 1, Limit: uint64(each), Setting: "limits." + what}
	}
	if all >= most {
		return &protocol.Error{Code: protocol.Quota, Detail: what + " of all connections", Actual: uint64(most) + 1, Limit: uint64(most), Setting: "all_" + what,
			Hint: "connect fewer clients to this node, or use fewer partitions"}
	}
	return nil
}
