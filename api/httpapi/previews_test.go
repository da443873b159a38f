package httpapi_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestAChangeWithoutTheContentOfAQueueCountsFromItsFloor(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","match":"type=a,b"}`)
		a.publishTypes("", "a", "c", "c")
		testenv.Sleep(time.Minute)
		cl := a.broker.Client()
		topic, err := cl.DescribeTopic(t.Context(), "t")
		require.NoError(t, err)
		queue, err := cl.DescribeSubscription(t.Context(), "t", "q")
		require.NoError(t, err)
		// This is its description while a replay has reached no job.
		queue.Counts, queue.Partitions[0].Counts = protocol.QueueCounts{}, protocol.QueueCounts{}

		for _, refusal := range []protocol.Code{protocol.Unsupported, protocol.Internal} {
			a.broker.Fail("QUEUE_CONTENT", 100, refusal)
			warnings := manage.PreviewQueueChange(t.Context(), cl, "t", &queue, &protocol.SubscriptionSpec{Match: "type=b"})
			require.Len(t, warnings, 1)
			require.Contains(t, warnings[0], "at most 3 unfinished jobs")
			ttl := protocol.TopicSettings{{ID: protocol.SettingTTL, Value: 1000}}
			require.EqualValues(t, 3, manage.PreviewSettingsChange(t.Context(), cl, &topic, ttl).ExpiredJobs)
		}
	})
}

func TestThePreviewOfADiscardFailsWithoutTheContent(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.createQueueOfNewTopic("")
		a.fill("t", 2)
		begin(t, a.broker.Client(), "x", 0)
		a.broker.Fail("QUEUE_CONTENT", 100, protocol.Internal)
		require.Equal(t, 500, a.do("GET"+q+"/deletion").StatusCode)
		require.Equal(t, 500, a.do("POST"+q+"/purge?preview=true").StatusCode)
	})
}

// requestsDuring counts by name the requests about queues that the broker gets during f.
func (a *api) requestsDuring(f func()) map[string]uint64 {
	count := func() map[string]uint64 {
		counts := map[string]uint64{}
		a.broker.Broker.Meters().EachRequest(func(name, _ string, n uint64) {
			if strings.HasPrefix(name, "SUBSCRIPTION_") || strings.HasPrefix(name, "QUEUE_") {
				counts[name] += n
			}
		})
		return counts
	}
	before, during := count(), map[string]uint64{}
	f()
	for name, n := range count() {
		if n > before[name] {
			during[name] = n - before[name]
		}
	}
	return during
}

func TestOutcomesTakeOneRequestForAllQueuesAndPartitions(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const queues = 20
		a.topic("t", 64)
		a.ok("POST /v1/topics/t/messages?partition=63", "job")
		for i := range queues {
			a.createQueue("t", fmt.Sprint("q", i), "")
			a.ok(fmt.Sprintf("POST /v1/topics/t/queues/q%d/messages/cancel", i), `{"messages":["t/63@0"]}`)
		}
		listing := a.requestsDuring(func() {
			require.Equal(t, strings.Fields(strings.Repeat("1 ", queues)),
				a.fields("GET /v1/topics/t/queues", "queues.*.counts.cancelled"))
		})
		require.Equal(t, map[string]uint64{"SUBSCRIPTION_LIST": 1, "QUEUE_OUTCOMES": 1}, listing)
		showing := a.requestsDuring(func() {
			a.ok("GET /v1/topics/t/queues/q0").has("counts.cancelled", "1").has("counts.expired", "0")
		})
		require.Equal(t, map[string]uint64{"SUBSCRIPTION_SHOW": 1, "SUBSCRIPTION_ACTIVITY": 1, "QUEUE_OUTCOMES": 1}, showing)
	})
}

func TestOutcomesAreAddedUpOverTheLeaders(t *testing.T) {
	runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) {
		on[0].createQueue("t", "q", "")
		for partition := range 6 {
			on[0].ok(fmt.Sprint("POST /v1/topics/t/messages?partition=", partition), "job")
		}
		on[0].ok("POST" + q + "/purge")
		on[1].ok("GET /v1/topics/t/queues").has("queues.*.counts.purged", "6").has("queues.*.counts.expired", "0")
		require.Equal(t, strings.Fields("1 1 1 1 1 1"), on[2].fields("GET"+q, "partitions.*.counts.purged"))
	})
}
