package cluster_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestRoutesNameNodesLeadersAndReplicas(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		cl := c.Nodes[0].Client()
		hello, err := cl.Broker(t.Context())
		require.NoError(t, err)
		require.NotZero(t, hello.Features&protocol.FeatureRoutes)
		_, err = cl.CreateTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}}, false)
		require.NoError(t, err)
		c.Settle()

		var routes adminwire.Routes
		require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpRoutes, "t", nil, &routes))
		require.EqualValues(t, c.Nodes[0].Member.Self(), routes.Self)
		require.Len(t, routes.Partitions, 3)
		for i, p := range c.Nodes[0].Status("t").Partitions {
			route := routes.Partitions[i]
			require.Equal(t, adminwire.RouteNode{ID: route.Leader, Client: p.Leader, Up: true}, routes.Node(route.Leader))
			require.Equal(t, p.Term, route.Term)
			require.Len(t, route.Replicas, 3)
		}

		require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpRoutes, "", nil, &routes))
		require.Len(t, routes.Nodes, 3)
		require.Empty(t, routes.Partitions)
		require.ErrorIs(t, raw.Of(cl).Ask(t.Context(), protocol.OpRoutes, "missing", nil, &routes),
			protocol.UnknownTopic)
	})
}
