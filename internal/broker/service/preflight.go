package service

import (
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/internal/message/preflight"
	"github.com/millrace-mq/millrace/internal/protocol/operation"
	"github.com/millrace-mq/millrace/protocol"
)

var _ = serve(protocol.OpPreflight, func(c *call, m *preflight.Request) (Reply, error) {
	reply := &preflight.Reply{Level: preflight.Level(c.Level())}
	if m.Opcode == 0 {
		return reply, nil
	}
	// The rights of these requests depend on the state of a connection.
	if row := operation.Of(m.Opcode); row.Name == "" || row.Scope == operation.HandleTopic || m.Opcode == protocol.OpTransact {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "PREFLIGHT cannot check " + m.Opcode.String()}
	}
	if _, err := c.Authorize(Request{Opcode: m.Opcode, Flags: m.Flags, Key: []byte(c.key), Args: []byte(m.Args)}); err != nil {
		return nil, err
	}
	return reply, nil
})

// Level returns the lowest metadata level among the nodes, or this version's on a standalone broker.
func (s *Service) Level() meta.Level {
	if cluster, ok := s.Cluster.(seam.Leveler); ok {
		return cluster.Level()
	}
	return meta.CurrentLevel
}
