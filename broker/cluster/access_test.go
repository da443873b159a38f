package cluster_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestAUserIsRemovedOnANodeThatCannotWriteItsAccessFile(t *testing.T) {
	var full atomic.Bool
	options := clustertest.WithAuth(t)
	options.Fault = func(n *clustertest.Node, op vfs.Op) error {
		if full.Load() && n.Index == 2 && (op.Kind == vfs.OpCreate || op.Kind == vfs.OpWrite) && strings.Contains(op.Name, guard.File) {
			return syscall.ENOSPC
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		admin, node := c.Nodes[0].Client(asRoot), c.Nodes[2]
		stored := func() bool {
			g, err := guard.Open(node.Disk, func() int64 { return 1 }, nil)
			require.NoError(t, err)
			return g.Table().User("ann") != nil
		}
		tokenUser(t, admin, "ann")
		full.Store(true)
		require.NoError(t, admin.DeleteUser(t.Context(), "ann"))
		for user, err := range node.Client(asRoot).Users(t.Context()) {
			require.NoError(t, err)
			require.Equal(t, "root", user.Name)
		}
		require.True(t, stored())

		full.Store(false)
		c.Await("the file to be written", func() bool { return !stored() })
	}, options)
}

// missRevocations stops node 2, changes a password, revokes a token and a rule, and starts the node again without a link
// to the others. It returns the old password, the revoked token, and the login of the user who lost the rule.
func missRevocations(t *testing.T, c *clustertest.Cluster) (password, token, ann client.Option) {
	ctx, admin, absent := t.Context(), c.Nodes[0].Client(asRoot), c.Nodes[2]
	create(t, admin, "orders", 1)
	ann = tokenUser(t, admin, "ann")
	rule := access.Rule{Name: "ann", Resource: access.ResourceCluster, Rights: access.RightsOf(protocol.RightAdmin)}
	require.NoError(t, admin.PutRule(ctx, rule))
	secret, id, err := admin.NewToken(ctx, "root", time.Time{})
	require.NoError(t, err)
	absent.Stop()
	c.Settle()
	require.NoError(t, admin.DeleteRule(ctx, rule))
	require.NoError(t, admin.DeleteToken(ctx, "root", id))
	_, err = c.Nodes[0].Client(tokenAdmin(t, admin)).PutUser(ctx, "root", access.UserChange{Password: new("changed")})
	require.NoError(t, err)
	absent.Isolate()
	absent.Start()
	testenv.Sleep(time.Second) // a node closes its connections once when it notices that it is cut off
	return asRoot, client.Token(secret), ann
}

func tokenAdmin(t *testing.T, admin *client.Client) client.Option {
	token, _, err := admin.NewToken(t.Context(), "root", time.Time{})
	require.NoError(t, err)
	return client.Token(token)
}

func TestARestartedNodeRefusesWhatWasRevokedWhileItWasDown(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		password, token, ann := missRevocations(t, c)
		var logins sync.WaitGroup
		for _, login := range []client.Option{password, token} {
			logins.Go(func() {
				cl, err := client.Open(t.Context(), c.Nodes[2].Addr, client.Dialer(c.Dial), login)
				if !assert.ErrorIs(t, err, protocol.Unauthenticated) && err == nil {
					assert.NoError(t, cl.Close())
				}
			})
		}
		time.AfterFunc(600*time.Millisecond, c.Heal) // after the delay of HELLO on a node that is cut off
		_, err := c.Nodes[2].Client(ann).PutUser(t.Context(), "eve", newUser(access.RoleAdmin))
		logins.Wait()
		require.ErrorIs(t, err, protocol.Denied)
	}, clustertest.WithAuth(t))
}

func TestARestartedNodeWithoutAQuorumUsesItsStoredUsersUntilItCatchesUp(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		password, _, _ := missRevocations(t, c)
		operator := c.Nodes[2].Client(password)
		_, err := adminwire.AskStatus(t.Context(), raw.Of(operator), "")
		require.NoError(t, err)
		c.Heal()
		c.Settle()
		c.Await("the old password to be refused", func() bool {
			_, err := adminwire.AskStatus(t.Context(), raw.Of(operator), "")
			return errors.Is(err, protocol.Unauthenticated)
		})
	}, clustertest.WithAuth(t))
}

func TestARestartedNodeWithAFullDiskAcceptsLoginsAfterAWhile(t *testing.T) {
	var full atomic.Bool
	options := clustertest.WithAuth(t)
	options.Fault = func(n *clustertest.Node, op vfs.Op) error {
		if full.Load() && n.Index == 2 && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev) {
			return syscall.ENOSPC
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		missRevocations(t, c)
		full.Store(true)
		defer full.Store(false)
		c.Heal()
		testenv.Sleep(5 * time.Second)
		_, err := client.Open(t.Context(), c.Nodes[2].Addr, client.Dialer(c.Dial), asRoot)
		require.ErrorIs(t, err, protocol.NoQuorum)
		testenv.Sleep(30 * time.Second)
		_, err = c.Nodes[2].Client(client.User("root", "changed")).Ping(t.Context())
		require.NoError(t, err)
		_, err = client.Open(t.Context(), c.Nodes[2].Addr, client.Dialer(c.Dial), asRoot)
		require.ErrorContains(t, err, "does not know these credentials")
	}, options)
}

func TestAChangeOfTheOwnPasswordIsAnsweredBeforeTheConnectionCloses(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		for i, node := range c.Nodes {
			name := fmt.Sprint("admin", i)
			user := newUser(access.RoleAdmin)
			user.Password = new("the old password")
			_, err := node.Client(asRoot).PutUser(t.Context(), name, user)
			require.NoError(t, err)
			own := node.Client(client.User(name, "the old password"))
			_, err = own.PutUser(t.Context(), name, access.UserChange{Password: new("the new password")})
			require.NoError(t, err)
			c.Settle()
			_, err = own.Ping(t.Context())
			require.ErrorIs(t, err, protocol.Unauthenticated)
		}
	}, clustertest.WithAuth(t))
}
