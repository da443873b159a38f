package overload

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// eachSize runs a benchmark at a tenth of a size, and at that size.
func eachSize(b *testing.B, size int, run func(b *testing.B, size int)) {
	for _, n := range []int{size / 10, size} {
		b.Run(fmt.Sprint(n), func(b *testing.B) { run(b, n) })
	}
}

func ensureQueue(b *testing.B, c *client.Client, name string, options ...client.QueueOption) *client.Queue {
	q, err := c.Queue("jobs", name, options...)
	require.NoError(b, err)
	_, err = q.Ensure(b.Context())
	require.NoError(b, err)
	return q
}

func publishJobs(b *testing.B, c *client.Client, n int, job func(i int) client.Message) {
	p, err := c.NewProducer()
	require.NoError(b, err)
	value := []byte("x")
	for i := range n {
		m := job(i)
		m.Topic, m.Value = "jobs", value
		if err := p.Async(m, nil); err != nil {
			b.Fatal(err)
		}
	}
	require.NoError(b, p.Close(b.Context()))
}

// workUntil acks jobs until last accepts one, and returns how many have run by then.
func workUntil(b *testing.B, q *client.Queue, workers int, last func(*client.Delivery) bool) int64 {
	ctx, stop := context.WithTimeout(b.Context(), 10*time.Minute)
	defer stop()
	var ran, place atomic.Int64
	require.NoError(b, q.Work(ctx, workers, func(_ context.Context, d *client.Delivery) error {
		if n := ran.Add(1); last(d) && place.CompareAndSwap(0, n) {
			stop()
		}
		return nil
	}))
	require.NotZero(b, place.Load(), "the job has not run")
	return place.Load()
}

// reportPeakMemory reports the most resident memory that a node has had.
func reportPeakMemory(b *testing.B, n *system.Node) {
	b.ReportMetric(float64(memoryOf(b, n, "VmHWM"))/(1<<20), "peak-MiB")
}

// BenchmarkScaleLatest publishes each key twice before a worker comes. Exactly one job of each should run.
func BenchmarkScaleLatest(b *testing.B) {
	eachSize(b, 2_000_000, func(b *testing.B, keys int) {
		nodes := startBrokers(b, 1)
		c := nodes.client(b, 0)
		q := ensureQueue(b, c, "q", client.Latest())
		publishJobs(b, c, 2*keys, func(i int) client.Message { return client.Message{Key: strconv.AppendInt(nil, int64(i%keys), 10)} })
		cost := nodes.cost(b, "work", func() {
			workUntil(b, q, 64, func(d *client.Delivery) bool { return d.Offset == uint64(2*keys-1) })
		})
		info, err := c.DescribeSubscription(b.Context(), "jobs", "q")
		require.NoError(b, err)
		b.ReportMetric(float64(info.Counts.Accepted-info.Counts.Expired)/float64(keys), "jobs/key")
		b.ReportMetric(float64(cost.Microseconds())/float64(keys), "cpu-µs/key")
		reportPeakMemory(b, nodes[0])
	})
}

// BenchmarkScaleFlood reports the place in which one job runs that was published behind a flood.
func BenchmarkScaleFlood(b *testing.B) {
	for _, flood := range []struct {
		name    string
		setting client.QueueOption
		lanes   []client.Lane
		urgent  client.Lane
	}{
		{"tenant", client.Fair(), []client.Lane{client.Normal}, client.Normal},
		{"critical", client.StrictLanes(), []client.Lane{client.Normal, client.Background}, client.Critical},
	} {
		b.Run(flood.name, func(b *testing.B) {
			eachSize(b, 20_000_000, func(b *testing.B, size int) {
				nodes := startBrokers(b, 1)
				c, key := nodes.client(b, 0), []byte("flood")
				q := ensureQueue(b, c, "q", flood.setting)
				publishJobs(b, c, size, func(i int) client.Message { return client.Message{Key: key, Lane: flood.lanes[i%len(flood.lanes)]} })
				publishJobs(b, c, 1, func(int) client.Message { return client.Message{Key: []byte("urgent"), Lane: flood.urgent} })
				var place int64
				cost := nodes.cost(b, "work", func() {
					place = workUntil(b, q, 1, func(d *client.Delivery) bool { return d.Offset == uint64(size) })
				})
				b.ReportMetric(float64(place), "place")
				b.ReportMetric(cost.Seconds(), "cpu-s/until-it-runs")
				reportPeakMemory(b, nodes[0])
			})
		})
	}
}

// BenchmarkScalePriorities lets that many queues wait on 100,000 jobs, each in another priority than the one before.
func BenchmarkScalePriorities(b *testing.B) {
	const jobs = 100_000
	lanes := []client.Lane{client.Critical, client.High, client.Normal, client.Low, client.Background}
	eachSize(b, 100, func(b *testing.B, count int) {
		nodes := startBrokers(b, 1)
		c := nodes.client(b, 0)
		var queues []*client.Queue
		for i := range count {
			queues = append(queues, ensureQueue(b, c, fmt.Sprint("q", i)))
		}
		cost := nodes.cost(b, "publish", func() {
			publishJobs(b, c, jobs, func(i int) client.Message { return client.Message{Lane: lanes[i%len(lanes)]} })
		})
		for _, q := range queues {
			workUntil(b, q, 1, func(*client.Delivery) bool { return true })
		}
		time.Sleep(12 * time.Second) // maintenance writes a checkpoint
		b.ReportMetric(float64(cost.Microseconds())/jobs, "cpu-µs/publish")
		reportPeakMemory(b, nodes[0])
	})
}

// BenchmarkScaleFairFailover kills the leader of a fair queue whose jobs have IDs, and waits for the next job.
func BenchmarkScaleFairFailover(b *testing.B) {
	const tenants = 25
	eachSize(b, 1_000_000, func(b *testing.B, jobs int) {
		nodes := startBrokers(b, 3)
		c := nodes.client(b, 0)
		q := ensureQueue(b, c, "q", client.Fair())
		publishJobs(b, c, jobs, func(i int) client.Message {
			return client.Message{Key: fmt.Append(nil, i%tenants), ID: strconv.Itoa(i)}
		})
		workUntil(b, q, 8, func(d *client.Delivery) bool { return d.Offset >= 4*tenants })
		nodes.awaitInSync(b)

		status, err := adminwire.AskStatus(b.Context(), raw.Of(c), "jobs")
		require.NoError(b, err)
		leader := system.Cluster(nodes).Index(status.Partitions[0].Leader)
		require.GreaterOrEqual(b, leader, 0)
		others := slices.Delete(slices.Clone(nodes), leader, leader+1)
		q = ensureQueue(b, others.client(b, 0), "q", client.Fair())
		began, before := time.Now(), others.cpuTime(b)
		nodes[leader].Kill()
		var first atomic.Bool
		workUntil(b, q, 8, func(d *client.Delivery) bool {
			if !first.Swap(true) {
				b.ReportMetric(time.Since(began).Seconds(), "s/first-job")
				b.ReportMetric((others.cpuTime(b) - before).Seconds(), "cpu-s/first-job")
			}
			return d.Offset >= 40*tenants
		})
		b.ReportMetric(time.Since(began).Seconds(), "s/1000-jobs")
	})
}
