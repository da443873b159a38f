package kafka

import (
	"net"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
)

func (s *Server) clients() *clientmem.Budget { return s.config.Broker.Clients() }

// connectionBytes returns the memory of an idle client. Its connections to the broker count for themselves.
func connectionBytes(nc net.Conn) int64 { return clientmem.KafkaConnection + clientmem.OfTransport(nc) }

// admitMemory refuses a connection that would leave too little memory to other hosts; mu is held.
func (s *Server) admitMemory(nc net.Conn, from *origin) error {
	if !s.hasMemory(nc, from) {
		return s.clients().Refuse()
	}
	return nil
}

// hasMemory reports whether the host from may open another connection like nc. The host's connections are limited to
// heldPerFree times the number that would still fit in memory, so that one host cannot use up the memory and lock out
// the others. The caller holds mu.
func (s *Server) hasMemory(nc net.Conn, from *origin) bool {
	fitting := s.clients().Room(clientmem.NewClient) / (connectionBytes(nc) + clientmem.Link)
	return int64(from.conns) < heldPerFree*fitting
}
