package httpapi_test

import (
	"fmt"
	"net"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	widePartitions = 32
	activeReceives = 8 // those of a queue that wait for all of its partitions; the others are parked
)

func (a *api) clients() *clientmem.Budget { return a.broker.Broker.Clients() }

// postToQueue sends a request on a new connection, and returns once it is answered or waits.
func (a *api) postToQueue(verb, body string) net.Conn {
	defer synctest.Wait()
	return a.raw(fmt.Sprintf("POST%s/%s HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s", q, verb, len(body), body))
}

// waitingWorkers starts n receives on a topic with widePartitions.
func (a *api) waitingWorkers(n int, wait string) (list []net.Conn) {
	_, err := a.broker.Client().EnsureTopic(a.t.Context(), "t", client.TopicPartitions(widePartitions))
	require.NoError(a.t, err)
	for i := range n {
		list = append(list, a.postToQueue(fmt.Sprintf("receive?wait=%s&consumer=w%d", wait, i), ""))
	}
	return list
}

func (a *api) requireSubscriptions(n uint64) {
	a.t.Helper()
	synctest.Wait()
	require.Contains(a.t, a.broker.Server.Stats(), protocol.Stat{Name: "subscriptions", Value: n})
}

func TestMostWaitingWorkersHoldOneSubscription(t *testing.T) {
	for _, wait := range []string{"1m", "900ms"} { // a short wait looks for messages before it is parked
		run(t, func(t *testing.T, a *api) {
			workers := a.waitingWorkers(activeReceives+12, wait)
			a.requireSubscriptions(uint64(2*widePartitions + len(workers) - 1)) // the status cache and the first receive have all partitions
			a.lines().ok("POST /v1/topics/t/messages", slices.Repeat([]string{`{"value":"x"}`}, len(workers))...)
			for _, w := range workers {
				a.readReply(w).has("messages.*.attempt", "1")
			}
			testenv.Sleep(6 * time.Second) // until the status cache has ended
			a.requireSubscriptions(0)
		})
	}
}

func TestWaitingWorkersReplaceThoseThatLeave(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.waitingWorkers(activeReceives, "10s")
		brief, patient := a.waitingWorkers(1, "2s")[0], a.waitingWorkers(1, "1m")[0]
		a.readReply(brief).has("visibility_seconds", "30")
		testenv.Sleep(10 * time.Second)
		a.ok("POST /v1/topics/t/messages", "x")
		a.readReply(patient).has("messages.*.attempt", "1")
	})
}

func TestActiveReceivesAreServedWhileTheyWaitForALeader(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		a := on[1]
		a.ok("POST" + q + "/receive")
		for range 8 * activeReceives {
			a.postToQueue("receive?wait=1m", "")
		}
		testenv.Sleep(time.Second)
		c.Cut(c.Nodes[0], c.Nodes[1])
		c.Cut(c.Nodes[1], c.Nodes[0])
		testenv.Sleep(4 * time.Second)
		for n := range 3 {
			testenv.Sleep(37 * time.Millisecond) // between the moments at which active receives give up and are replaced
			a.ok("POST /v1/topics/t/messages?partition=1", "x")
			testenv.Sleep(150 * time.Millisecond)
			on[2].ok("GET"+q).has("counts.leased", strconv.Itoa(n+1))
		}

		subscriptions := func() uint64 {
			testenv.Sleep(37 * time.Millisecond)
			stats := c.Nodes[1].Server.Stats()
			return stats[slices.IndexFunc(stats, func(s protocol.Stat) bool { return s.Name == "subscriptions" })].Value
		}
		before := subscriptions()
		a.postToQueue("receive?wait=1m", "")
		require.LessOrEqual(t, subscriptions(), before+1, "one that finds nothing is parked")
	})
}

func TestAllWaitingWorkersAreListedAndLearnOfADeletion(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		workers := a.waitingWorkers(activeReceives+4, "1m")
		require.Len(t, strings.Fields(a.ok("GET"+q+"/activity").get("workers.*.name")), len(workers))
		a.ok("DELETE" + q)
		for _, w := range workers {
			a.readReply(w).problem(404, "UNKNOWN_SUBSCRIPTION", "")
		}
	})
}

// The memory limit is a twenty-fifth of that in a container of 256 MiB, plus what does not grow with the workers.
func TestFiveThousandWaitingWorkersFitASmallContainer(t *testing.T) {
	const scale = 25
	run(t, func(t *testing.T, a *api) {
		a.waitingWorkers(activeReceives, "1m")
		fixed := a.clients().Used() + a.broker.Broker.Runtime().Memory.Used()
		a.clients().SetMemoryLimit(192<<20/scale + fixed/3*4)
		a.waitingWorkers(5000/scale, "1m")
		require.Zero(t, a.clients().Refusals())
		refused := a.waitingWorkers(2000/scale, "1m")
		r := a.readReply(refused[len(refused)-1]).problem(429, "THROTTLED", "no memory for more clients")
		r.has("retriable", "true")
		require.True(t, r.Close)
		require.Positive(t, a.clients().Room(clientmem.NewClient), "one client leaves room for others")
	})
}

func TestWorkersContinueWhileTheMemoryForClientsIsFull(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.ok("POST /v1/topics/t/messages", "x")
		filled := a.clients().Room(clientmem.Connected) + 1<<20
		a.clients().Add(filled)
		held := a.ok("POST" + q + "/receive").receipts()
		a.readReply(a.postToQueue("receive", "")).problem(429, "THROTTLED", clientmem.Setting)
		a.with("X-Padding", strings.Repeat("x", 10_000)).do("POST"+q+"/receive").problem(429, "THROTTLED", clientmem.Setting)

		oldest := a.raw("P")
		for range 200 {
			a.raw("P")
		}
		synctest.Wait()
		require.NoError(t, oldest.SetReadDeadline(time.Now().Add(time.Second)))
		_, err := oldest.Read(make([]byte, 1))
		require.NotErrorIs(t, err, os.ErrDeadlineExceeded, "connections without a request are limited too")
		require.Less(t, a.readReply(a.postToQueue("ack", held)).StatusCode, 300)

		a.http.CloseIdleConnections()
		testenv.Sleep(time.Minute)
		require.Equal(t, filled, a.clients().Used())
	})
}

func TestAWaitingWorkerTakesAboutWhatItCounts(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		run(t, func(t *testing.T, a *api) {
			const workers = 300
			measure := func() (taken, counted float64) {
				for range 3 { // each halves the stacks that are too large
					runtime.GC()
				}
				var stats runtime.MemStats
				runtime.ReadMemStats(&stats)
				return float64(stats.HeapAlloc + stats.StackInuse), float64(a.clients().Used())
			}
			a.waitingWorkers(2*activeReceives, "1m")
			takenBefore, countedBefore := measure()
			a.waitingWorkers(workers, "1m")
			taken, counted := measure()
			t.Logf("%.0f bytes for each worker, with both ends of its connection", (taken-takenBefore)/workers)
			require.InEpsilon(t, counted-countedBefore, taken-takenBefore, 0.35)
		})
	})
}
