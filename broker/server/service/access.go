package service

import (
	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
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
