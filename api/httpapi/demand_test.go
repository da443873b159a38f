package httpapi_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func (a *api) requireDemand(want string) {
	a.ok("GET"+q).has("demand", want)
	a.ok("GET"+q+"/activity").has("demand", want)
}

func TestDemandCountsRunningJobsAndNoPausedOnes(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 3)
		a.do("GET"+q).problem(404, "UNKNOWN_SUBSCRIPTION", "")
		a.createQueue("t", "q", "")
		a.requireDemand("0")
		a.fill("t", 10)
		a.requireDemand("10")
		running := a.ok("POST" + q + "/receive?max=4")
		a.requireDemand("10")
		a.ok("POST" + q + "/pause")
		a.requireDemand("4")
		a.ok("POST"+q+"/ack", running.receipts())
		a.requireDemand("0")
		a.ok("POST" + q + "/resume")
		a.requireDemand("6")
	})
}

// No worker asks for these jobs while they wait, as when all have been stopped.
func TestDemandCountsAJobOnceItIsDue(t *testing.T) {
	for name, postpone := range map[string]func(*api){
		"delay": func(a *api) { a.ok("POST /v1/topics/t/messages?delay=1m", "job") },
		"retry": func(a *api) {
			a.fill("t", 1)
			a.ok("POST"+q+"/nack", a.ok("POST"+q+"/receive").receipts())
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, a *api) {
				a.createQueueOfNewTopic(`"backoff_min":"1m"`)
				postpone(a)
				a.requireDemand("0")
				testenv.Sleep(61 * time.Second)
				a.requireDemand("1")
			})
		})
	}
}

func TestDemandLeavesOutJobsThatMoreWorkersCouldNotStart(t *testing.T) {
	for _, c := range []struct{ settings, idle, working string }{
		{`"ordered":true`, "20", "1"}, // the keys are known once a worker has looked at the jobs
		{`"max_in_flight":3`, "3", "3"},
		{`"rate":"2/m"`, "1", "1"},
		{`"latest":true,"quiet":"1h"`, "20", "1"},
		{`"key_in_flight":2`, "20", "2"},
	} {
		t.Run(c.settings, func(t *testing.T) {
			run(t, func(t *testing.T, a *api) {
				a.createQueueOfNewTopic(c.settings)
				for range 20 {
					a.ok("POST /v1/topics/t/messages?key=k", "job")
				}
				testenv.Sleep(time.Second)
				a.requireDemand(c.idle)
				a.ok("POST" + q + "/receive?max=10")
				a.requireDemand(c.working)
			})
		})
	}
}

func TestDemandOfAFilteredQueueNeedsNoWorker(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","match":"type=wanted"}`)
		a.lines().ok("POST /v1/topics/t/messages", `{"value":"a","headers":{"type":"wanted"}}`+"\n"+`{"value":"b","headers":{"type":"other"}}`)
		testenv.Sleep(time.Second)
		a.requireDemand("1")
	})
}

// exportedDemand returns the samples of millrace_queue_demand that a scrape of the nodes finds.
func exportedDemand(t *testing.T, on []*api, nodes []*clustertest.Node) (values []float64) {
	for _, n := range nodes {
		text := scrape(t, on[n.Index], n)
		if len(text["millrace_queue_demand"].Samples) > 0 {
			values = append(values, text.Value("millrace_queue_demand", "topic", "s", "subscription", "q"))
		}
	}
	return values
}

func TestOneNodeExportsTheDemandOfTheWholeQueue(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		const queue = "POST /v1/topics/s/queues/q"
		exported := func(nodes []*clustertest.Node) []float64 {
			testenv.Sleep(15 * time.Second) // scrapes share their figures for a while
			return exportedDemand(t, on, nodes)
		}
		on[0].ok("POST /v1/topics", `{"name":"s","settings":{"partitions":3,"replicas":1}}`)
		on[0].createQueue("s", "q", "")
		c.Settle()
		require.Equal(t, []float64{0}, exported(c.Nodes))
		on[0].fill("s", 30)
		require.Equal(t, []float64{30}, exported(c.Nodes))
		on[0].ok(queue + "/receive?max=1&visibility=1h")
		on[0].ok(queue + "/pause")
		require.Equal(t, []float64{1}, exported(c.Nodes))

		dead := c.Leader("s", 1)
		dead.Kill()
		require.Empty(t, exported(c.Others(dead)), "a part of the demand would stop busy workers")
	})
}

func TestDemandIsNeverThatOfSomePartitions(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		const queue = "GET /v1/topics/s/queues/q"
		on[0].ok("POST /v1/topics", `{"name":"s","settings":{"partitions":3,"replicas":1}}`)
		on[0].createQueue("s", "q", "")
		c.Settle()
		on[0].fill("s", 30)
		for _, a := range on {
			a.ok(queue).has("demand", "30")
		}
		dead := c.Leader("s", 0)
		a := on[c.Others(dead)[0].Index]
		dead.Kill()
		a.ok(queue+"/activity").has("demand", "")
		testenv.Sleep(15 * time.Second)
		a.do(queue).problem(503, "NO_QUORUM", "")
		a.ok(queue+"?partial=true").has("demand", "")
	})
}
