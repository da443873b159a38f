package service

import (
	"cmp"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

var _ = serve(protocol.OpRehearse, func(c *call, m *rpc.Rehearsal) (Reply, error) {
	reply, err := c.preflight(&m.Request)
	if err == nil {
		err = cmp.Or(c.checkGrowth(m), c.checkOwnCertificate(&m.Request))
	}
	if err != nil {
		return nil, err
	}
	return reply, nil
})

// checkGrowth checks only the limits that the request itself can meet, because a refusal shows the broker's figures.
func (c *call) checkGrowth(m *rpc.Rehearsal) error {
	if m.Total == (rpc.Growth{}) {
		return nil
	}
	b := c.Broker
	switch m.Request.Opcode {
	case protocol.OpTopicCreate:
		var overQuota error
		if c.gate != nil {
			overQuota = c.checkTopicQuota(c.key, c.Guard.Table(), int(m.Total.Topics)-1)
		}
		overLimit := cmp.Or(b.ForeseeTopics(m), b.ForeseePartitions(m))
		return cmp.Or(overQuota, overLimit, b.ForeseeMemory(c.key, budget.Partitions, m))
	case protocol.OpTopicAlter:
		return cmp.Or(b.ForeseePartitions(m), b.ForeseeMemory(c.key, budget.Partitions, m))
	case protocol.OpSubscriptionCreate:
		return b.ForeseeMemory(c.key, budget.Queues, m)
	case protocol.OpSchemaPut:
		return b.ForeseeSchemas(m)
	}
	return nil
}

// checkOwnCertificate refuses a change of users or rules that would lock out the caller's certificate.
func (c *call) checkOwnCertificate(m *rpc.Preflight) error {
	if c.gate == nil || m.Args == "" {
		return nil
	}
	table := c.Guard.Table()
	switch m.Opcode {
	case protocol.OpUserPut:
		var put access.UserPut
		if err := put.Decode([]byte(m.Args)); err != nil {
			return err
		}
		next, _, err := table.PutUser(c.key, &put, c.now())
		if err != nil {
			return err
		}
		return c.gate.KeepsCertificate(next)
	case protocol.OpRuleChange:
		var change access.RuleChange
		if err := change.Decode([]byte(m.Args)); err != nil {
			return err
		}
		rules, err := access.ApplyEdits(table.Rules(), change.Action, access.Rules(change.Items))
		if err != nil {
			return err
		}
		return c.gate.KeepsCertificate(table.WithRules(rules))
	}
	return nil
}
