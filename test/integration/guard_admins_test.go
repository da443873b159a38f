package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const noAdminWouldRemain = "no admin with a password or token would remain"

func TestAnExpiringTokenDoesNotReplaceTheLastAdmin(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		ctx := t.Context()
		c, root := startWithUsers(t, clustertest.Options{}, 0)
		_, err := root.PutUser(ctx, "deputy", access.UserChange{New: true, Roles: new(access.RoleAdmin)})
		require.NoError(t, err)
		for _, lifetime := range []time.Duration{time.Second, time.Hour} {
			_, _, err = root.NewToken(ctx, "deputy", time.Now().Add(lifetime))
			require.NoError(t, err)
			testenv.Sleep(2 * time.Second)
			require.ErrorContains(t, root.DeleteUser(ctx, "root"), noAdminWouldRemain)
			for _, change := range []access.UserChange{{Password: new("")}, {Roles: new(access.RoleConsumer)}} {
				_, err = root.PutUser(ctx, "root", change)
				require.ErrorContains(t, err, noAdminWouldRemain)
			}
		}
		token, id, err := root.NewToken(ctx, "deputy", time.Now().Add(25*time.Hour))
		require.NoError(t, err)
		require.NoError(t, root.DeleteUser(ctx, "root"))
		require.ErrorContains(t, c.Client(client.Token(token)).DeleteToken(ctx, "deputy", id), noAdminWouldRemain)
	})
}

func TestTheOnlyUsableAdminCannotRemoveItsOwnRight(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		rule := access.Rule{Name: "root", Resource: access.ResourceCluster, Rights: access.RightsOf(protocol.RightAdmin)}
		expired, _ := access.NewToken([8 + access.TokenBytes]byte{1}, time.Unix(1, 0))
		options := clustertest.WithAuth(t)
		addRoot := options.Prepare
		options.Prepare = func(disk vfs.FS) {
			addRoot(disk)
			require.NoError(t, openGuard(t, disk).Change(func(table *auth.Table) (*auth.Table, error) {
				table, _, err := table.PutUser("root", &access.UserPut{What: access.UserRoles}, 1)
				require.NoError(t, err)
				table, _, err = table.PutUser("former", &access.UserPut{What: access.UserNew | access.UserRoles, Roles: access.RoleAdmin}, 1)
				require.NoError(t, err)
				table, err = table.PutToken("former", &expired, 1)
				require.NoError(t, err)
				return table.PutRule(rule)
			}))
		}
		root := clustertest.Start(t, options).Client(client.User("root", "secret"))
		require.ErrorContains(t, root.DeleteRule(t.Context(), rule), noAdminWouldRemain)
		require.ErrorContains(t, root.DeleteUser(t.Context(), "root"), noAdminWouldRemain)
		require.NoError(t, root.DeleteUser(t.Context(), "former"))
	})
}
