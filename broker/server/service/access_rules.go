package service

import (
	"slices"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// changeRules applies one action to several access rules, and commits the result as one change.
func (c *call) changeRules(action access.Action, changes ...access.Rule) error {
	return c.changeAccess(func(t *auth.Table) (*auth.Table, error) {
		rules, err := access.ApplyEdits(t.Rules(), action, changes)
		if err != nil {
			return nil, err
		}
		return t.WithRules(rules), nil
	})
}

var _ = serve(protocol.OpRuleChange, func(c *call, m *access.RuleChange) (Reply, error) {
	return nil, c.changeRules(m.Action, access.Rules(m.Items)...)
})

var _ = serve(protocol.OpACLPut, func(c *call, m *access.Rule) (Reply, error) {
	return nil, c.changeRules(access.Replace, *m)
})

var _ = serve(protocol.OpACLDelete, func(c *call, m *access.Rule) (Reply, error) {
	return nil, c.changeRules(access.Delete, *m)
})

var _ = serve(protocol.OpACLEdit, func(c *call, m *access.RuleEdit) (Reply, error) {
	if err := c.requireAuth(); err != nil {
		return nil, err
	}
	if err := access.RequireACL(m.Rule.Rights); err != nil {
		return nil, err
	}
	if m.Remove {
		return nil, c.changeRules(access.RemoveACLs, m.Rule)
	}
	return nil, c.changeRules(access.Add, m.Rule)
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

var _ = serve(protocol.OpACLList, func(c *call, m *access.RuleList) (Reply, error) {
	if err := c.requireAuth(); err != nil {
		return nil, err
	}
	// The reply has no hosts, and a client that stored such a rule again would apply it to every address.
	rules := c.Guard.Table().Rules()
	hasHost := func(r access.Rule) bool { return r.Host != "" }
	if slices.ContainsFunc(rules, hasHost) {
		rules = slices.DeleteFunc(slices.Clone(rules), hasHost)
	}
	reply := &access.RuleListReply{}
	reply.Page(rules, m.Skip)
	return Counted{reply, len(reply.Items)}, nil
})

var _ = serve(protocol.OpACLCheck, explainAccess)

var _ = serve(protocol.OpRuleCheck, func(c *call, m *access.HostCheck) (Reply, error) {
	m.Check.Host = m.Host
	return explainAccess(c, &m.Check)
})

// explainAccess answers whether a user has a right on a resource, and which rule decides that.
func explainAccess(c *call, m *access.RuleCheck) (Reply, error) {
	if err := c.requireAuth(); err != nil {
		return nil, err
	}
	reply, err := c.Guard.Table().Explain(c.key, m)
	if err != nil {
		return nil, err
	}
	return &reply, nil
}

// auditedActions has the names under which the requests for a single rule are audited.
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

// auditedSubject shortens the subject of an audit record, except a user or a rule. Those have been validated, and two
// distinguished names may differ only at their ends.
func auditedSubject(op protocol.Opcode, subject string) string {
	switch op {
	case protocol.OpUserPut, protocol.OpUserDefine, protocol.OpUserDelete, protocol.OpTokenPut, protocol.OpScramPut,
		protocol.OpACLPut, protocol.OpACLDelete, protocol.OpACLEdit:
		return subject
	}
	return Printable(subject)
}
