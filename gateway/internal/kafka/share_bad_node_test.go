package kafka

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/waits"
)

func TestShareConsumerWorksBesideABadNode(t *testing.T) {
	waits.BesideABadNode(t, 2*time.Second, func(t *testing.T, c *clustertest.Cluster) func(*waits.Load) {
		e := inFrontOf(t, c, 1)
		_, err := e.native.CreateSubscription(t.Context(), waits.Topic, protocol.SubscriptionSpec{Name: "workers"}, false)
		require.NoError(t, err)
		return func(load *waits.Load) {
			member := e.franz(kgo.ShareGroup("workers"), kgo.ConsumeTopics(waits.Topic))
			load.Consume("share consumer", func(ctx context.Context, arrived func(string)) error {
				for ctx.Err() == nil {
					member.PollFetches(ctx).EachRecord(func(r *kgo.Record) { arrived(string(r.Value)) })
					member.MarkAcks(kgo.AckAccept)
				}
				return nil
			})
		}
	})
}

func TestBusyShareConsumerGetsTheRecordsOfADistantLeader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 1).withJobs(1)
		far := e.cluster.Nodes[2]
		e.cluster.Transfer("", 0, e.cluster.Nodes[0])
		e.cluster.Transfer("orders", 0, far)
		far.SetRoundTrip(300 * time.Millisecond)
		k, got := e.taker(), ""
		for range 6 {
			request := k.request(1)
			request.MaxWaitMillis = 0
			got += k.result(k.ask(request))
			testenv.Sleep(2 * time.Second)
		}
		require.Equal(t, "0-0#1", got)
	})
}
