package service

import (
	"cmp"
	"errors"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

var _ = serve(protocol.OpRehearse, func(c *call, m *rpc.Rehearsal) (Reply, error) {
	reply, err := c.preflight(&m.Request)
	if err == nil {
		err = cmp.Or(c.checkGrowth(m), c.checkHiddenQueues(&m.Request), c.checkOwnCertificate(&m.Request))
	}
	if err != nil {
		return nil, err
	}
	return reply, nil
})

// checkGrowth checks only the limits that the request itself can meet.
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
		return cmp.Or(overQuota, c.hideFigures(cmp.Or(overLimit, b.ForeseeMemory(c.key, budget.Partitions, m))))
	case protocol.OpTopicAlter:
		return c.hideFigures(cmp.Or(b.ForeseePartitions(m), b.ForeseeMemory(c.key, budget.Partitions, m)))
	case protocol.OpSubscriptionCreate:
		return c.hideFigures(b.ForeseeMemory(c.key, budget.Queues, m))
	case protocol.OpSchemaPut:
		return c.hideFigures(b.ForeseeSchemas(m))
	}
	return nil
}

// hideFigures removes the broker's totals from a refusal, unless the caller may describe the cluster. Any caller can
// get a refusal by stating a large growth.
func (c *call) hideFigures(err error) error {
	refusal, isRefusal := errors.AsType[*protocol.Error](err)
	if !isRefusal || c.may(protocol.RightDescribe, access.ResourceCluster, "") {
		return err
	}
	hidden := *refusal
	hidden.Actual, hidden.Limit = 0, 0
	if refusal.Limit != 0 { // an error names its setting only beside its limit
		hidden.Detail += " would exceed " + hidden.Setting
	}
	return &hidden
}

// checkHiddenQueues checks a new ttl against the queues that the caller may not describe. The caller checks the others
// itself, because its earlier requests may change them.
func (c *call) checkHiddenQueues(m *rpc.Preflight) error {
	if c.gate == nil || m.Opcode != protocol.OpTopicAlter || m.Args == "" {
		return nil
	}
	var changes protocol.TopicSettings
	if err := changes.Decode([]byte(m.Args)); err != nil {
		return err
	}
	return c.Broker.ForeseeTTL(c.key, changes, c.visible(access.ResourceGroup))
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
