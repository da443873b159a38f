package backup

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestARestoredTopicStillFindsTheIDsFromBeforeItsGrowth(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		publish := func(cl *client.Client, repeats bool) {
			p, err := cl.NewProducer()
			require.NoError(t, err)
			for i := range 10 {
				ack, err := p.Send(t.Context(), client.Message{Topic: "t", ID: fmt.Sprint(i)})
				require.NoError(t, err)
				require.Equal(t, repeats, ack.Duplicate)
			}
			require.NoError(t, p.Close(t.Context()))
		}
		c, file := clustertest.Start(t), filepath.Join(t.TempDir(), "cluster.tar")
		cl := c.Client()
		made(t, cl, "t", partitions(1))
		publish(cl, false)
		_, err := cl.EnsureTopic(t.Context(), "t", client.TopicPartitions(4))
		require.NoError(t, err)
		c.Settle()
		_, err = backUpCluster(t, cl, file, Options{}, func() {})
		require.NoError(t, err)
		publish(clusterFrom(t, file).Client(), true)
	})
}
