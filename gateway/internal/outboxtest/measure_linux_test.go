package outboxtest

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/outbox"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

var measuredRows = flag.Int("rows", 0, "run the measurements, and drain this many rows")

// startMeasurement runs PostgreSQL and a broker with their default durability, and returns what starts a relay.
func startMeasurement(t *testing.T) (f *fixture, startRelay func() *system.Process) {
	if *measuredRows == 0 {
		t.Skip("needs -rows")
	}
	server, db := startPostgres(t)
	broker := system.Serve(t, system.Binary(t), "server", "--data-dir", t.TempDir(), "--listen", "127.0.0.1:0", "--http", "off", "--api", "off")
	c, err := client.Open(t.Context(), broker.Client)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	f = &fixture{T: t, db: db, client: c}
	f.createTable()
	f.topic("sales", client.TopicPartitions(12), client.TopicIDWindow(time.Minute))
	system.Gateway(t) // builds it
	return f, func() *system.Process {
		return startOutbox(t, "relay", "--addr", broker.Client, "--database-url-file", writeFile(t, connectionString(server)), "--http", "127.0.0.1:0")
	}
}

// TestMeasureDrain logs the rate and the relay's memory for each tenth of a backlog with different keys.
func TestMeasureDrain(t *testing.T) {
	f, startRelay := startMeasurement(t)
	rows := *measuredRows
	f.exec(`INSERT INTO millrace_outbox (topic, message)
		SELECT 'sales', format('{"id":"%s","key":"%s","value":"%s"}', md5(n::text), n, repeat('x', 100)) FROM generate_series(1, $1::int) AS n`, rows)

	published := func() (n int) {
		info, err := f.client.DescribeTopic(t.Context(), "sales")
		require.NoError(t, err)
		for _, p := range info.Partitions {
			n += int(p.End)
		}
		return n
	}
	relay := startRelay()
	started := time.Now()
	for tenth := 1; tenth <= 10; tenth++ {
		from, began := published(), time.Now()
		for published() < rows*tenth/10 {
			require.False(t, relay.Exited())
			time.Sleep(100 * time.Millisecond)
		}
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", relay.Cmd.Process.Pid))
		require.NoError(t, err)
		peak := regexp.MustCompile(`VmHWM:\s+(.+)`).FindSubmatch(status)[1]
		t.Logf("%3d%%: %6.0f rows/s, peak memory %s", 10*tenth, float64(published()-from)/time.Since(began).Seconds(), peak)
	}
	elapsed := time.Since(started)
	relay.Stop(t)
	require.Equal(t, rows, published())
	cpu := relay.Cmd.ProcessState.UserTime() + relay.Cmd.ProcessState.SystemTime()
	t.Logf("%.0f rows/s, and %v of the relay's CPU for each row", float64(rows)/elapsed.Seconds(), cpu/time.Duration(rows))
}

// TestMeasureLatency logs the time from a commit to a worker, with one row in flight.
func TestMeasureLatency(t *testing.T) {
	f, startRelay := startMeasurement(t)
	startRelay()
	q, err := f.client.Queue("sales", "workers")
	require.NoError(t, err)
	arrived := make(chan time.Time, 1)
	background(t, 1, func(ctx context.Context, _ int) {
		_ = q.Work(ctx, 1, func(context.Context, *client.Delivery) error { // it ends with the test
			arrived <- time.Now()
			return nil
		})
	})
	const warmUp, samples = 10, 300
	var latencies []time.Duration
	for range warmUp + samples {
		time.Sleep(rand.N(outbox.DefaultPollInterval)) // at any time between two polls
		f.add(message("sales", "", "1"))
		committed := time.Now()
		latencies = append(latencies, (<-arrived).Sub(committed))
	}
	latencies = latencies[warmUp:]
	slices.Sort(latencies)
	t.Logf("p50 %v, p99 %v", latencies[samples/2], latencies[samples*99/100])
}
