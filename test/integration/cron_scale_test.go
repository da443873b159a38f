package integration

import (
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func userSchedule(n int) client.Cron {
	return client.Cron{Topic: "jobs", Name: fmt.Sprintf("user-%07d", n), Expression: "@yearly", Value: []byte(`{"digest":true}`)}
}

// putUsers creates the topic jobs with a schedule for each of n users.
func putUsers(t testing.TB, c *client.Client, n int) {
	_, err := c.EnsureTopic(t.Context(), "jobs")
	require.NoError(t, err)
	const clients = 16
	var done sync.WaitGroup
	for first := range clients {
		done.Go(func() {
			for i := first; i < n; i += clients {
				_, err := c.PutCron(t.Context(), userSchedule(i))
				assert.NoError(t, err)
			}
		})
	}
	done.Wait()
}

func countSchedules(t testing.TB, c *client.Client) (n int) {
	for _, err := range c.Crons(t.Context(), "jobs") {
		require.NoError(t, err)
		n++
	}
	return n
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestSchedulesCountAgainstTheMemoryBudget(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		putUsers(t, c, 100)
		topic, err := b.Broker.Topic("jobs")
		require.NoError(t, err)
		core := topic.Partitions()[0].Core
		held := core.Memory().Bytes(budget.Schedules)
		require.InDelta(t, 80_000, held, 20_000)

		core.Inspect().Budget().SetLimit(held)
		_, err = c.PutCron(t.Context(), userSchedule(100))
		require.ErrorIs(t, err, protocol.Quota)
		require.ErrorContains(t, err, "delete unused schedules")
		put(t, c, client.Cron{Name: userSchedule(0).Name, Expression: "@daily"}) // it is smaller
		require.NoError(t, c.DeleteCron(t.Context(), "jobs", userSchedule(1).Name))
		require.Less(t, core.Memory().Bytes(budget.Schedules), held-500)
	})
}

// BenchmarkScaleSchedules measures the CPU time of client and broker for one schedule beside many.
func BenchmarkScaleSchedules(b *testing.B) {
	for _, n := range []int{10_000, 100_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			node := brokertest.Start(b)
			c := node.Client()
			empty := liveHeap()
			putUsers(b, c, n)
			b.ReportMetric((liveHeap()-empty)/float64(n), "heap-B/schedule") // with the log, which is in memory
			const rounds = 500
			measure := func(what string, calls int, f func(i int)) {
				runtime.GC()
				before := processTime(b)
				for i := range calls {
					f(i)
				}
				b.ReportMetric(float64((processTime(b)-before).Microseconds())/float64(calls), "cpu-µs/"+what)
			}
			added := func(i int) client.Cron {
				s := userSchedule(i * (n / rounds))
				s.Name += "-more"
				return s
			}
			measure("set", rounds, func(i int) {
				_, err := c.PutCron(b.Context(), added(i))
				require.NoError(b, err)
			})
			measure("read", rounds, func(i int) {
				_, err := c.DescribeCron(b.Context(), "jobs", added(i).Name, 1)
				require.NoError(b, err)
			})
			measure("remove", rounds, func(i int) { require.NoError(b, c.DeleteCron(b.Context(), "jobs", added(i).Name)) })
			_, err := c.PutCron(b.Context(), client.Cron{Topic: "jobs", Name: "often", Expression: "@every 1s"})
			require.NoError(b, err)
			node.Advance(time.Second) // includes maintenance, which writes the checkpoint that is due
			measure("1000-fires", 1, func(int) { node.Advance(1000 * time.Second) })
			require.NoError(b, c.DeleteCron(b.Context(), "jobs", "often"))
			measure("listing", 1, func(int) { require.Equal(b, n, countSchedules(b, c)) })
			measure("firing-all", 1, func(int) { node.Advance(366 * 24 * time.Hour) })
			info, err := c.DescribeTopic(b.Context(), "jobs")
			require.NoError(b, err)
			require.GreaterOrEqual(b, info.Partitions[0].End, uint64(n+1000))
		})
	}
}

func processTime(t testing.TB) time.Duration {
	user, system, err := platform.CPUTime()
	require.NoError(t, err)
	return user + system
}
