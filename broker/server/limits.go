package server

import "github.com/millrace-mq/millrace/protocol"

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
