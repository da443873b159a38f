package httpapi_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// runElsewhere runs a test standalone and in a cluster. other has nothing in common with a but the topics.
func runElsewhere(t *testing.T, test func(t *testing.T, a, other *api)) {
	t.Run("standalone", func(t *testing.T) {
		run(t, func(t *testing.T, a *api) { test(t, a, serve(t, a.broker)) })
	})
	t.Run("cluster", func(t *testing.T) {
		soak.FurtherLayout(t)
		runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) { test(t, on[0], on[1]) })
	})
}

func TestKeysFollowPartitionsThatWereChangedElsewhere(t *testing.T) {
	runElsewhere(t, func(t *testing.T, a, other *api) {
		check := func(partitions uint32) {
			t.Helper()
			synctest.Wait()
			a.ok("POST /v1/topics/k/messages?key=0", "v").has("partition", fmt.Sprint(protocol.KeyHashMurmur2.Partition([]byte("0"), partitions)))
			a.fill("k", 20).has("count", "20")
		}
		other.topic("k", 2)
		check(2)
		other.ok("PATCH /v1/topics/k", `{"settings":{"partitions":6}}`)
		check(6)
		for _, partitions := range []uint32{2, 6} {
			other.ok("DELETE /v1/topics/k")
			other.topic("k", int(partitions))
			check(partitions)
		}
	})
}

func TestWaitingRequestsFollowTheirTopic(t *testing.T) {
	runElsewhere(t, func(t *testing.T, a, other *api) {
		const poll, receive = "GET /v1/topics/k/messages?from=end&wait=35s", "POST /v1/topics/k/queues/q/receive?wait=35s"
		wait := func() []<-chan reply {
			waiting := []<-chan reply{a.start(poll), a.start(receive)}
			testenv.Sleep(time.Second)
			return waiting
		}
		other.topic("k", 2)
		stream, waiting, began := a.follow("GET /v1/topics/k/messages"), wait(), time.Now()
		other.ok("PATCH /v1/topics/k", `{"settings":{"partitions":4}}`)
		other.ok("POST /v1/topics/k/messages?partition=3", "new")
		require.Equal(t, "0.0.0.1", (<-waiting[0]).has("*.value", "new").offsets())
		a.ok("POST /v1/topics/k/queues/q/ack", (<-waiting[1]).has("messages.*.value", "new").receipts())
		require.Contains(t, stream.next(), `"value":"new"`)

		waiting = wait()
		other.ok("DELETE /v1/topics/k")
		other.topic("k", 6)
		for _, w := range waiting {
			require.Equal(t, 404, (<-w).StatusCode)
		}
		stream.expect("problem", "UNKNOWN_TOPIC")
		require.Less(t, time.Since(began), 10*time.Second, "in virtual time, before any heartbeat or timeout")
	})
}

func TestACursorNoticesARecreatedTopic(t *testing.T) {
	runElsewhere(t, func(t *testing.T, a, other *api) {
		const read = "GET /v1/topics/k/messages?limit=1&cursor="
		next := func(r reply) string { return read + r.Header.Get("Millrace-Cursor") }
		other.fill("k", 3)
		third := next(other.ok(next(a.ok(read).has("*.value", "0"))).has("*.value", "1"))
		first := a.ok(read)
		second := next(first)
		require.Equal(t, []string{""}, first.Header.Values("Millrace-Cursor-Suffix"), "a program may append it")
		other.ok("DELETE /v1/topics/k")
		other.fill("k", 3)
		for _, line := range []string{second, third} {
			a.do(line).problem(416, "OFFSET_OUT_OF_RANGE", "created again")
		}
	})
}
