package outbox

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
var steadyTime = flag.Duration("steady", 0, "how long the measurement of a steady load runs")

// startMeasurement runs PostgreSQL and a broker with default settings, and returns what starts a relay.
func startMeasurement(t *testing.T) (f *fixture, broker *system.Process, startRelay func() *system.Process) {
	server, db := startPostgres(t)
	served := system.Serve(t, system.Binary(t), "server", "--data-dir", t.TempDir(), "--listen", "127.0.0.1:0", "--http", "off", "--api", "off")
	c, err := client.Open(t.Context(), served.Client)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	f = &fixture{T: t, db: db, client: c}
	f.createTable()
	f.topic("sales")
	system.Gateway(t) // builds it
	return f, served.Process, func() *system.Process {
		return startOutbox(t, "relay", "--addr", served.Client, "--database-url-file", writeFile(t, connectionString(server)), "--http", "127.0.0.1:0")
	}
}

// addNumberedRows inserts rows with different keys and IDs.
func (f *fixture) addNumberedRows(first, last int) {
	f.exec(`INSERT INTO millrace_outbox (topic, message)
		SELECT 'sales', format('{"id":"%s","key":"%s","value":"%s"}', md5(n::text), n, repeat('x', 100)) FROM generate_series($1::int, $2::int) AS n`, first, last)
}

// published counts the messages of the measured topic.
func (f *fixture) published() (n int) {
	info, err := f.client.DescribeTopic(f.Context(), "sales")
	require.NoError(f, err)
	for _, p := range info.Partitions {
		n += int(p.End)
	}
	return n
}

func peakMemory(t *testing.T, p *system.Process) string {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Cmd.Process.Pid))
	require.NoError(t, err)
	return string(regexp.MustCompile(`VmHWM:\s+(.+)`).FindSubmatch(status)[1])
}

// TestMeasureSteadyLoad adds 20,000 rows a second for a topic with default settings. It logs for each minute how many
// rows waited at most, and the memory of the broker and the relay.
func TestMeasureSteadyLoad(t *testing.T) {
	if *steadyTime == 0 {
		t.Skip("needs -steady")
	}
	f, broker, startRelay := startMeasurement(t)
	relay := startRelay()
	const step, rowsPerStep = 100 * time.Millisecond, 2000
	started := time.Now()
	added, mostWaiting := 0, 0
	for due := step; due <= *steadyTime; due += step {
		time.Sleep(due - time.Since(started))
		mostWaiting = max(mostWaiting, added-f.published())
		f.addNumberedRows(added+1, added+rowsPerStep)
		added += rowsPerStep
		if due%time.Minute == 0 {
			t.Logf("%v: %d rows, at most %d waiting, peak memory %s in the broker and %s in the relay",
				time.Since(started).Round(time.Second), added, mostWaiting, peakMemory(t, broker), peakMemory(t, relay))
			mostWaiting = 0
		}
	}
	for f.published() < added {
		require.False(t, relay.Exited())
		time.Sleep(step)
	}
	t.Logf("%.0f rows/s", float64(added)/time.Since(started).Seconds())
	require.Equal(t, added, f.published())
}

// TestMeasureDrain logs the rate and the relay's memory for each tenth of a backlog with different keys.
func TestMeasureDrain(t *testing.T) {
	rows := *measuredRows
	if rows == 0 {
		t.Skip("needs -rows")
	}
	f, _, startRelay := startMeasurement(t)
	f.addNumberedRows(1, rows)
	relay := startRelay()
	started := time.Now()
	for tenth := 1; tenth <= 10; tenth++ {
		from, began := f.published(), time.Now()
		for f.published() < rows*tenth/10 {
			require.False(t, relay.Exited())
			time.Sleep(100 * time.Millisecond)
		}
		t.Logf("%3d%%: %6.0f rows/s, peak memory %s", 10*tenth, float64(f.published()-from)/time.Since(began).Seconds(), peakMemory(t, relay))
	}
	elapsed := time.Since(started)
	relay.Stop(t)
	require.Equal(t, rows, f.published())
	cpu := relay.Cmd.ProcessState.UserTime() + relay.Cmd.ProcessState.SystemTime()
	t.Logf("%.0f rows/s, and %v of the relay's CPU for each row", float64(rows)/elapsed.Seconds(), cpu/time.Duration(rows))
}

// TestMeasureLatency logs the time from a commit to a worker, with one row in flight.
func TestMeasureLatency(t *testing.T) {
	if *measuredRows == 0 {
		t.Skip("needs -rows")
	}
	f, _, startRelay := startMeasurement(t)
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
