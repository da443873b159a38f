package cluster_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestDeletingATopicEndsItsIdleWorkersWhichDoNotRecreateIt(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		admin := c.Client()
		create(t, admin, "jobs", 4)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		ended := make(chan error, len(c.Nodes))
		for _, n := range c.Nodes {
			q, err := n.Client().Queue("jobs", "workers")
			require.NoError(t, err)
			go func() { ended <- q.Work(ctx, 1, func(context.Context, *client.Delivery) error { return nil }) }()
		}
		testenv.Sleep(2 * time.Second)
		require.NoError(t, admin.DeleteTopic(ctx, "jobs"))
		for range c.Nodes {
			require.ErrorIs(t, <-ended, protocol.UnknownTopic)
		}
		_, err := admin.DescribeTopic(t.Context(), "jobs")
		require.ErrorIs(t, err, protocol.UnknownTopic)
	})
}
