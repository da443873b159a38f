package clustertest

import (
	"testing"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// WithAuth requires clients to authenticate. The first administrator is root, with the password "secret".
func WithAuth(t *testing.T) Options {
	return Options{
		Server:  func(o *server.Options) { o.Auth = true },
		Cluster: func(_ *Node, o *cluster.Options) { o.Auth = true },
		Prepare: func(disk vfs.FS) {
			if err := addRoot(disk); err != nil {
				t.Fatal(err)
			}
		},
	}
}

func addRoot(disk vfs.FS) error {
	g, err := guard.Open(disk, func() int64 { return 1 }, nil)
	if err != nil {
		return err
	}
	root := access.UserChange{New: true, Roles: new(access.RoleAdmin), Password: new("secret")}
	put, err := root.Request(make([]byte, 16))
	if err != nil {
		return err
	}
	return g.Change(func(table *auth.Table) (*auth.Table, error) {
		next, _, err := table.PutUser("root", &put, 1)
		return next, err
	})
}
