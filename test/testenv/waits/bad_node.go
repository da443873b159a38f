package waits

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// BesideABadNode checks in virtual time that consumers get the messages of two nodes within limit, while the last node is
// distant or dead. prepare is called before that, and returns the function that starts the consumers.
func BesideABadNode(t *testing.T, limit time.Duration, prepare func(*testing.T, *clustertest.Cluster) func(*Load)) {
	const partitions = 12
	run := func(t *testing.T, dead bool) {
		patient := func(_ *clustertest.Node, o *cluster.Options) { o.ElectionTimeout = 3 * time.Second }
		c := clustertest.Start(t, clustertest.Options{Cluster: patient})
		_, err := c.Client().EnsureTopic(t.Context(), Topic, client.TopicPartitions(partitions), client.TopicReplicas(1))
		require.NoError(t, err)
		c.Settle()
		c.Transfer("", 0, c.Nodes[0])
		consume := prepare(t, c)
		bad := c.Nodes[2]
		others, expected := NotAt(c, bad, partitions), Selection(All)
		if dead {
			bad.Kill()
			expected = others
		} else {
			bad.SetRoundTrip(800 * time.Millisecond)
		}

		load := New(t, partitions)
		consume(load)
		testenv.Sleep(5 * time.Second)
		load.Publish(c.Client(), 200*time.Millisecond)
		testenv.Sleep(15 * time.Second)
		load.Finish(expected)
		load.Check(others, limit)
		load.Check(expected, patience)
	}
	t.Run("distant", func(t *testing.T) { testenv.Run(t, func(t *testing.T) { run(t, false) }) })
	t.Run("dead", func(t *testing.T) { testenv.Run(t, func(t *testing.T) { run(t, true) }) })
}
