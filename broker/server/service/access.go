package service

import (
	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// changeAccess replaces the table of users and rules with the result of f, and then ends the work that the new table no
// longer allows. It refuses a change that revokes the caller's own certificate, and one that protectAdmins forbids. In
// a cluster the change goes through the metadata.
func (c *call) changeAccess(f func(*auth.Table) (*auth.Table, error)) error {
	if err := c.requireAuth(); err != nil {
		return err
	}
	checked := func(t *auth.Table) (*auth.Table, error) {
		next, err := f(t)
		if err != nil {
			return nil, err
		}
		if err := c.gate.KeepsCertificate(next); err != nil {
			return nil, err
		}
		if err := c.protectAdmins(t, next); err != nil {
			return nil, err
		}
		return next, nil
	}
	var err error
	if c.Cluster != nil {
		err = c.Cluster.ChangeAccess(c.ctx, checked)
	} else {
		err = c.Guard.Change(checked)
	}
	if err == nil {
		c.AccessChanged()
	}
	return err
}

// requireAuth refuses user management with auth = off: any client could add an admin, who would become valid when
// authentication is turned on.
func (c *call) requireAuth() error {
	if c.gate != nil {
		return nil
	}
	return &protocol.Error{Code: protocol.Unsupported, Detail: "auth = off: users cannot be managed over the network, because any client could become an admin", Setting: "auth",
		Hint: "stop the broker, create the first admin with millrace user add --data-dir DIR, and start it with auth = on"}
}

var _ = serve(protocol.OpUserPut, func(c *call, m *access.UserPut) (Reply, error) {
	var info access.UserInfo
	err := c.changeAccess(func(t *auth.Table) (*auth.Table, error) {
		next, u, err := t.PutUser(c.key, m, c.now())
		if err == nil {
			info = u.Info()
		}
		return next, err
	})
	if err != nil {
		return nil, err
	}
	return &info, nil
})

var _ = serve(protocol.OpUserList, func(c *call, m *protocol.TopicList) (Reply, error) {
	if err := c.requireAuth(); err != nil {
		return nil, err
	}
	var all []access.UserInfo
	for _, u := range c.Guard.Table().Users() {
		all = append(all, u.Info())
	}
	reply := &access.UserListReply{}
	reply.Page(all, m)
	return Counted{reply, len(reply.Items)}, nil
})

var _ = serveKey(protocol.OpUserDelete, func(c *call) (Reply, error) {
	return nil, c.changeAccess(func(t *auth.Table) (*auth.Table, error) { return t.DeleteUser(c.key) })
})

var _ = serve(protocol.OpTokenPut, func(c *call, m *access.TokenPut) (Reply, error) {
	return nil, c.changeAccess(func(t *auth.Table) (*auth.Table, error) { return t.PutToken(c.key, m, c.now()) })
})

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

var _ = serve(protocol.OpUserDefine, func(c *call, m *access.UserDefine) (Reply, error) {
	var info access.UserInfo
	err := c.changeAccess(func(t *auth.Table) (*auth.Table, error) {
		next, _, err := t.PutUser(c.key, &m.User, c.now())
		if err != nil {
			return nil, err
		}
		if next, err = next.PutKeys(c.key, scram.Keys(m.Keys), c.now()); err != nil {
			return nil, err
		}
		info = next.User(c.key).Info()
		return next, nil
	})
	if err != nil {
		return nil, err
	}
	return &info, nil
})

var _ = serve(protocol.OpScramPut, func(c *call, m *access.ScramPut) (Reply, error) {
	return nil, c.changeAccess(func(t *auth.Table) (*auth.Table, error) { return t.PutKeys(c.key, scram.Keys(*m), c.now()) })
})

var _ = serve(protocol.OpScramList, func(c *call, m *protocol.TopicList) (Reply, error) {
	if err := c.requireAuth(); err != nil {
		return nil, err
	}
	reply := &access.ScramListReply{}
	for _, u := range c.Guard.Table().Users() {
		if u.Name <= m.After || !u.Info().Password {
			continue
		}
		if n := len(reply.Items); n == access.ScramPage || m.Limit > 0 && n == int(m.Limit) {
			reply.More = true
			break
		}
		reply.Items = append(reply.Items, access.ScramUser{Name: u.Name,
			SHA256: u.Keys(scram.Mechanism).Iterations, SHA512: u.Keys(scram.Mechanism512).Iterations})
	}
	return Counted{reply, len(reply.Items)}, nil
})
