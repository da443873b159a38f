package server

import (
	"math"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// commandLine is the name in HELLO of the millrace command.
const commandLine = "millrace"

// unlessMemoryIsKnown returns limit if the process has no known memory limit. Otherwise the memory budget for clients
// does the limiting, and the count is unlimited.
func unlessMemoryIsKnown(limit int) int {
	if memlimit.Current() == memlimit.None {
		return limit
	}
	return math.MaxInt
}

// clientBytes returns the memory that the server holds for its clients. It leaves out those that have not logged in,
// which have a limit of their own and must not keep others out.
func (s *Server) clientBytes() int64 {
	bytes := s.counts.connBytes.Load()
	bytes += s.counts.handles.Load() * clientmem.Handle
	bytes += s.counts.subscriptions.Load() * clientmem.Subscription
	if s.router != nil {
		bytes += int64(s.router.Links()) * clientmem.ForwardLink
	}
	return bytes
}

// idleBytes returns the memory of an established connection, without its handles and subscriptions.
func (c *conn) idleBytes() int64 {
	return clientmem.Connection + clientmem.OfTransport(c.sock.Net())
}

// admitClient refuses the handshake of a client for which there is no memory. name is the client's name from HELLO. The
// command line may use a reserve, so that an operator can still ask what is wrong. In-process connections are treated
// as clients that are already connected.
func (c *conn) admitClient(name string) error {
	if c.admitOperator(name) {
		return nil
	}
	if c.InProcess() || name == commandLine {
		return c.admitGrowth()
	}
	return c.server.clients.Admit(clientmem.NewClient)
}

// admitOperator reports whether a connection may bypass the memory budget for clients. A few connections of the command
// line and the console may, so that an operator can still connect when other clients have used up all of it.
func (c *conn) admitOperator(name string) bool {
	// The HTTP API has marked this connection as an operator's, and limits their number itself.
	if from := c.origin(); from != nil && from.Operator {
		return true
	}
	// A reserved slot is taken only once, and only if the normal budget has no room.
	if name != commandLine || c.reserved || c.server.clients.Room(clientmem.Connected) > 0 {
		return c.reserved
	}
	c.reserved = c.server.operators.Add(1) <= clientmem.OperatorConnections
	if !c.reserved {
		c.server.operators.Add(-1)
	}
	return c.reserved
}

// confirmOperator is called after the login of a connection that admitOperator has let in by its client name. Workers
// that run the command line have that name too. So a user who may not describe the cluster gives up the reserved slot,
// and must fit in the normal budget.
func (c *conn) confirmOperator() error {
	if !c.reserved || c.gate.View().Allows(access.ResourceCluster, "", protocol.RightDescribe) {
		return nil
	}
	if err := c.admitGrowth(); err != nil {
		c.gate.Close()
		return err
	}
	c.reserved = false
	c.server.operators.Add(-1)
	return nil
}

// admitGrowth is called before a connected client takes more memory, for example for a handle, and refuses if the
// memory budget for clients has no room. An in-process connection gets a higher priority in that budget: the HTTP API
// has admitted its clients itself, and may need a connection and a handle to settle a job.
func (c *conn) admitGrowth() error {
	if c.InProcess() {
		return c.server.clients.Admit(clientmem.Settling)
	}
	return c.server.clients.Admit(clientmem.Connected)
}

// admitSubscription refuses a subscription for which there is no memory. A detached one serves a request of an HTTP or
// SQS worker. The first one of any other connection counts as a new client: otherwise many consumers that connect at
// once would use up the reserve.
func (c *conn) admitSubscription(detached bool) error {
	priority := clientmem.NewClient
	switch {
	case detached:
		priority = clientmem.Settling
	case c.hasSubscribed:
		priority = clientmem.Connected
	}
	if err := c.server.clients.Admit(priority); err != nil {
		return err
	}
	c.hasSubscribed = true
	return nil
}
