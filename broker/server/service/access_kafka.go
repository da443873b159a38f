package service

import (
	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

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
