package httpapi_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol/scram"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestAPasswordOfKafkasToolsLogsInUntilItIsChanged(t *testing.T) {
	runLoginCluster(t, clustertest.Options{}, func(t *testing.T, c *loginCluster) {
		setPassword := func(password string) {
			keys := scram.Keys{Mechanism: scram.Mechanism512, Iterations: 4096, Salt: "salt of " + password}
			require.NoError(t, keys.SetPassword(password))
			users := c.Nodes[0].Process.Options.Server.Guard
			require.NoError(t, users.Change(func(t *auth.Table) (*auth.Table, error) { return t.PutKeys("shop", keys, 1) }))
			c.Settle()
		}
		setPassword("first")
		cookie := c.logIn(0, `{"user":"shop","password":"first"}`)
		c.expect(cookie, 200, 200, 200)
		setPassword("second")
		c.expect(cookie, 401, 401, 401)
		c.logIn(1, `{"user":"shop","password":"second"}`)
	})
}
