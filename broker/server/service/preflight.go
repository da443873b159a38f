package service

import (
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/operation"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

var _ = serve(protocol.OpPreflight, (*call).preflight)

func (c *call) preflight(m *rpc.Preflight) (Reply, error) {
	reply := &rpc.PreflightReply{Level: rpc.PreflightLevel(c.Broker.Level()), TopicRights: c.rights(access.ResourceTopic, c.key),
		GroupRights: c.rights(access.ResourceGroup, c.key), ClusterRights: c.rights(access.ResourceCluster, "")}
	if c.gate != nil && c.gate.View().OnlyACLs() {
		reply.ClusterRights |= access.OnlyACLs
	}
	if err := c.Broker.RequireLevel(meta.CurrentLevel); err != nil {
		reply.Obstacle = protocol.AsError(err).Text()
	}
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
	if err := c.checkQuotas(m); err != nil {
		return nil, err
	}
	return reply, nil
}

// checkQuotas tells a client in advance whether a TOPIC_CREATE or TOPIC_ALTER would exceed a limit of the broker or the
// user. It reserves nothing, and cannot check a request that comes without its arguments.
func (c *call) checkQuotas(m *rpc.Preflight) error {
	creates := m.Opcode == protocol.OpTopicCreate
	// Only a TOPIC_CREATE or TOPIC_ALTER with its arguments can be checked.
	if m.Args == "" || !creates && m.Opcode != protocol.OpTopicAlter {
		return nil
	}
	var settings protocol.TopicSettings
	if err := settings.Decode([]byte(m.Args)); err != nil {
		return err
	}
	// The user's quota applies only to a new topic, and only with authentication.
	if err := c.Broker.CheckRoom(c.key, settings, settingrules.Reordering(m.Flags)); err != nil || !creates || c.gate == nil {
		return err
	}
	return c.checkTopicQuota(c.key, c.Guard.Table(), 0)
}

// checkLevel refuses a request that a newer release has introduced, until every node has been upgraded to its metadata
// level.
func (s *Service) checkLevel(op protocol.Opcode) error {
	if level := meta.Level(operation.Of(op).Level); level != 0 {
		return s.Broker.RequireLevel(level)
	}
	return nil
}
