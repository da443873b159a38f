package service

import (
	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

var _ = serve(protocol.OpRuleChange, func(c *call, m *access.RuleChange) (Reply, error) {
	return nil, c.changeAccess(func(t *auth.Table) (*auth.Table, error) {
		rules, err := access.ApplyEdits(t.Rules(), m.Action, access.Rules(m.Items))
		if err != nil {
			return nil, err
		}
		return t.WithRules(rules), nil
	})
})

var _ = serve(protocol.OpRuleList, func(c *call, m *access.RuleList) (Reply, error) {
	if err := c.requireAuth(); err != nil {
		return nil, err
	}
	all := c.Guard.Table().Rules()
	rest := all[min(uint64(m.Skip), uint64(len(all))):]
	items := access.Batch(rest)
	return Counted{&access.RulePage{More: len(items) < len(rest), Items: items}, len(items)}, nil
})

var _ = serve(protocol.OpRuleCheck, func(c *call, m *access.HostCheck) (Reply, error) {
	if err := c.requireAuth(); err != nil {
		return nil, err
	}
	m.Check.Host = m.Host
	reply, err := c.Guard.Table().Explain(c.key, &m.Check)
	if err != nil {
		return nil, err
	}
	return &reply, nil
})

// auditedActions has the names under which the changes of rules are audited.
var auditedActions = map[access.Action]string{
	access.Add:        "ACL_ADD",
	access.Remove:     "ACL_REMOVE",
	access.RemoveACLs: "ACL_REMOVE",
	access.Replace:    "ACL_PUT",
	access.Delete:     "ACL_DELETE",
}

// auditRules writes one record for each rule of a successful RULE_CHANGE.
func (s Session) auditRules(args []byte, peer string) {
	var m access.RuleChange
	if m.Decode(args) != nil {
		return
	}
	for _, r := range access.Rules(m.Items) {
		s.Guard.Audit(guard.Event{Kind: guard.AuditChanged, User: s.user(), Peer: peer, What: auditedActions[m.Action], On: r.String()})
	}
}

// auditedSubject shortens the subject of an audit record, except a user. That has been validated, and two
// distinguished names may differ only at their ends.
func auditedSubject(op protocol.Opcode, subject string) string {
	switch op {
	case protocol.OpUserPut, protocol.OpUserDefine, protocol.OpUserDelete, protocol.OpTokenPut, protocol.OpScramPut:
		return subject
	}
	return Printable(subject)
}
