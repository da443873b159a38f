package cluster_test

import (
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

func TestANodeThatIsCutOffDoesNotCallANewPasswordWrong(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		admin, absent := c.Nodes[0].Client(asRoot), c.Nodes[2]
		absent.Isolate()
		_, err := admin.PutUser(t.Context(), "ann", access.UserChange{New: true, Password: new("new")})
		require.NoError(t, err)

		ann := client.User("ann", "new")
		_, err = client.Open(t.Context(), absent.Addr, client.Dialer(c.Dial), ann)
		require.ErrorIs(t, err, protocol.NoQuorum)
		moved, err := client.Open(t.Context(), absent.Addr+","+c.Nodes[0].Addr, client.Dialer(c.Dial), ann)
		require.NoError(t, err)
		require.NoError(t, moved.Close())
	}, clustertest.WithAuth(t))
}

func TestANodeThatIsCutOffDoesNotCallTheCertificateOfANewUserWrong(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		authority := tlstest.NewAuthority(t, "authority")
		as := func(user string) client.Option { return client.TLS(authority.Issue(user).Trusting(authority)) }
		options := clustertest.WithAuth(t)
		options.Server = func(o *server.Options) { o.Auth, o.TLS = true, authority.Issue("node").Trusting(authority) }
		c := clustertest.Start(t, options)
		absent := c.Nodes[2]
		_, err := client.Open(t.Context(), absent.Addr, client.Dialer(c.Dial), as("ann"))
		require.ErrorIs(t, err, protocol.Unauthenticated)

		absent.Isolate()
		_, err = c.Nodes[0].Client(as("root")).PutUser(t.Context(), "ann", access.UserChange{New: true})
		require.NoError(t, err)
		_, err = client.Open(t.Context(), absent.Addr, client.Dialer(c.Dial), as("ann"))
		require.ErrorIs(t, err, protocol.NoQuorum)
		absent.Client(as("laptop"), asRoot) // an operator can still log in with a password
	})
}

// Such a node cannot store the metadata, but still forwards its clients' requests.
func TestAPasswordChangeReachesANodeWhoseDiskIsFull(t *testing.T) {
	var full atomic.Bool
	options := clustertest.WithAuth(t)
	options.Fault = func(n *clustertest.Node, op vfs.Op) error {
		if full.Load() && n.Index == 2 && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev) {
			return syscall.ENOSPC
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		ctx, admin, node := t.Context(), c.Nodes[0].Client(asRoot), c.Nodes[2]
		create(t, admin, "orders", 1)
		c.Transfer("orders", 0, c.Nodes[0])
		setPassword := func(password string, isNew bool) {
			_, err := admin.PutUser(ctx, "ann", access.UserChange{New: isNew, Roles: new(access.RoleProducer), Password: &password})
			require.NoError(t, err)
		}
		publisher := func(password string) func() error {
			producer, err := node.Client(client.User("ann", password), client.Routing(false)).NewProducer()
			require.NoError(t, err)
			return func() error {
				_, err := producer.Send(ctx, client.Message{Topic: "orders", Value: []byte(password)})
				return err
			}
		}
		setPassword("old", true)
		running := publisher("old")
		require.NoError(t, running())

		full.Store(true)
		setPassword("new", false)
		testenv.Sleep(2 * time.Second)
		require.Error(t, running())
		require.NoError(t, publisher("new")())
		node.Kill() // its logs have failed
	}, options)
}
