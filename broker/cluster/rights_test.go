package cluster_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func topicRule(user, topic string, right protocol.Right) access.Rule {
	return access.Rule{Name: user, Resource: access.ResourceTopic, Pattern: topic, Rights: access.RightsOf(right)}
}

// A node refreshes its access table before it denies a transaction. A table that has changed need not allow it.
func TestTransactionIsCheckedAgainstTheRefreshedRights(t *testing.T) {
	var admin *client.Client
	var grant atomic.Pointer[access.Rule] // is added while the next transaction is being authorized
	options := clustertest.WithAuth(t)
	options.Server = func(o *server.Options) {
		o.Auth = true
		o.Refuse = func(verb string) error {
			if verb != protocol.OpTransact.String() || grant.Load() == nil {
				return nil
			}
			return admin.PutRule(context.Background(), *grant.Swap(nil))
		}
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		admin = c.Client(asRoot)
		create(t, admin, "t", 1)
		login := tokenUser(t, admin, "app")
		require.NoError(t, admin.PutRule(t.Context(), topicRule("app", "t", protocol.RightRead)))
		c.Settle()
		p := producerOf(t, c.Leader("t", 0).Client(login))

		grant.Store(new(topicRule("app", "other", protocol.RightWrite)))
		require.ErrorIs(t, p.SendAtomic(t.Context(), client.Message{Topic: "t"}), protocol.Denied)
		grant.Store(new(topicRule("app", "t", protocol.RightWrite)))
		require.NoError(t, p.SendAtomic(t.Context(), client.Message{Topic: "t"}))
	}, options)
}
