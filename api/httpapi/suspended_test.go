package httpapi_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestEveryNodeNamesASuspendedRule(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[0].createQueue("t", "q", `"fair":true`)
		p, err := c.Client().NewProducer()
		require.NoError(t, err)
		for key := range 20 {
			require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(4), Key: fmt.Append(nil, key)}, nil))
		}
		require.NoError(t, p.Close(t.Context()))
		c.Leader("t", 4).Broker.Runtime().Memory.SetLimit(1)
		on[0].ok("POST" + q + "/receive?wait=10s")
		testenv.Sleep(time.Second)

		exported := 0
		for i, a := range on {
			require.Equal(t, []activity.Rule{activity.RuleFair}, a.activity().Suspended)
			require.Contains(t, a.activity().Diagnosis, "suspends the rule fair")
			text := scrape(t, a, c.Nodes[i])
			if len(text["millrace_queue_state"].Samples) > 0 {
				exported++
				require.EqualValues(t, 1, text.Value("millrace_queue_rule_suspended", "topic", "t", "subscription", "q", "rule", "fair"))
			}
		}
		require.Equal(t, 1, exported)
	})
}
