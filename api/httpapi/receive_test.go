package httpapi_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// runQueue runs a test on a topic t with one and with six partitions, and on three nodes, where it receives on one node
// and settles on another. disturb kills the third node, which leads partition 0.
func runQueue(t *testing.T, test func(t *testing.T, a, b *api, disturb func())) {
	for _, partitions := range []int{1, 6} {
		t.Run(fmt.Sprint(partitions, " partitions"), func(t *testing.T) {
			run(t, func(t *testing.T, a *api) {
				a.topic("t", partitions)
				test(t, a, a, func() {})
			})
		})
	}
	t.Run("three nodes", func(t *testing.T) {
		soak.FurtherLayout(t)
		runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
			test(t, on[1], on[2], func() {
				testenv.Sleep(100 * time.Millisecond) // a lease is sent before it is replicated
				c.Nodes[0].Kill()
				testenv.Sleep(10 * time.Second)
			})
		})
	})
}

// jobs publishes n messages whose value is the name of their lane.
func (a *api) jobs(partition, n int, lane string) {
	a.t.Helper()
	a.lines().ok(fmt.Sprint("POST /v1/topics/t/messages?partition=", partition), strings.Repeat(fmt.Sprintf(`{"value":%q,"lane":%[1]q}`+"\n", lane), n))
}

// work receives and acks n times, and counts the values at a path of the messages.
func (a *api) work(n int, query, path string) map[string]int {
	a.t.Helper()
	counts := map[string]int{}
	for range n {
		r := a.ok("POST" + q + "/receive" + query)
		for value := range strings.FieldsSeq(r.get("messages.*." + path)) {
			counts[value]++
		}
		a.ok("POST"+q+"/ack", r.receipts())
	}
	return counts
}

func TestALastAttemptComesAloneAndIsNotPassedOver(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","settings":{"max_attempts":2,"backoff_min":"0"}}`)
		a.jobs(1, 1, "normal")
		a.ok("POST"+q+"/nack", a.ok("POST"+q+"/receive").receipts())
		a.jobs(1, 3, "normal")
		a.jobs(0, 1, "normal")
		a.ok("POST"+q+"/receive?max=10").has("messages.*.partition", "0")
		a.jobs(0, 1, "normal")
		a.ok("POST"+q+"/receive?max=10").has("messages.*.attempt", "2")
		a.ok("POST"+q+"/receive?max=10").has("messages.*.attempt", "1 1 1 1")
	})
}

func TestLastAttemptsOfSQSClientsAreOnlySpaced(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 3)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","settings":{"max_attempts":2}}`)
		a.fill("t", 5)
		a.ok("POST" + q + "/receive?max=5")
		var mu sync.Mutex
		var threads sync.WaitGroup
		starts := map[time.Time]bool{}
		for range 5 {
			threads.Go(func() {
				a.ok("POST"+q+"/receive?wait=1m&consumer=sqs+10.0.0.7").has("messages.*.attempt", "2")
				mu.Lock()
				defer mu.Unlock()
				starts[time.Now().Truncate(50*time.Millisecond)] = true
			})
		}
		threads.Wait()
		require.Len(t, starts, 5)
	})
}

func TestStrictLanesHoldAcrossPartitions(t *testing.T) {
	test := func(a, b *api, partitions int) {
		a.ok("POST /v1/topics/t/queues", `{"name":"q","settings":{"strict_lanes":true}}`)
		for p := range partitions {
			a.jobs(p, 3, "background")
		}
		a.ok("POST"+q+"/receive").has("messages.*.value", "background")
		a.jobs(partitions-1, 3, "critical")
		a.jobs(0, 2, "high")
		a.ok("POST"+q+"/receive").has("messages.*.value", "critical")
		b.ok("POST"+q+"/receive?max=5").has("messages.*.value", "critical critical high high background")
	}
	run(t, func(t *testing.T, a *api) { a.topic("t", 20); test(a, a, 20) })
	runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) { test(on[0], on[1], 6) })
}

func TestWeightedLanesHoldAcrossPartitions(t *testing.T) {
	for _, partitions := range []int{1, 4, 20} {
		run(t, func(t *testing.T, a *api) {
			a.topic("t", partitions)
			for p := range partitions {
				a.jobs(p, 300, "low")
			}
			a.work(1, "", "value")
			a.jobs(partitions-1, 300, "critical")
			a.work(3, "", "value") // each receive hears from eight partitions
			high, low := float64(protocol.LaneWeights[protocol.LaneCritical]), float64(protocol.LaneWeights[protocol.LaneLow])
			require.InDelta(t, low, a.work(int(high+low), "", "value")["low"], 2, "%d partitions", partitions)
			require.InDelta(t, 200*low/(high+low), a.work(10, "?max=20", "value")["low"], 7, "%d partitions", partitions)
		})
	}
}

func TestReceivesServeThePartitionsThatHaveMessagesInTurn(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 20)
		for _, p := range []int{0, 1, 2, 19} {
			a.jobs(p, 10, "normal")
		}
		counts := map[string]int{}
		for range 8 {
			counts[a.ok("POST"+q+"/receive").get("messages.0.partition")]++
			a.ok("POST /v1/topics/t/queues/other/receive")
		}
		require.Equal(t, map[string]int{"0": 2, "1": 2, "2": 2, "19": 2}, counts)
	})
}

func TestAWorkerThatHoldsALeaseIsAConsumer(t *testing.T) {
	runQueue(t, func(t *testing.T, a, b *api, disturb func()) {
		a.ok("POST /v1/topics/t/queues", `{"name":"q","settings":{"disconnect_timeout":"25s"}}`)
		a.jobs(0, 2, "normal")
		began := time.Now()
		a.ok("POST" + q + "/receive?visibility=2m")
		short := a.ok("POST" + q + "/receive?visibility=2m")
		disturb()
		testenv.Sleep(time.Minute)
		b.ok("GET"+q).has("consumers", "2")
		b.ok("POST"+q+"/ack", short.receipts())
		synctest.Wait()
		b.ok("GET"+q).has("consumers", "1")
		testenv.Sleep(time.Until(began.Add(2*time.Minute + 20*time.Second)))
		b.ok("GET"+q).has("consumers", "0") // the timeout runs from the end of the lease
		testenv.Sleep(30 * time.Second)
		b.do("GET"+q).problem(404, "UNKNOWN_SUBSCRIPTION", "")
	})
}

func TestARoundedRateIsAcceptedWithAWarning(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		created := a.ok("POST /v1/topics/t/queues", `{"name":"q","settings":{"rate":"13/w"}}`)
		require.Contains(t, created.get("warning"), "rounded down to 1/d")
		require.Contains(t, a.ok("PATCH"+q, `{"settings":{"rate":"1/7h"}}`).get("warning"), "rounded down to 3/d")
	})
}
