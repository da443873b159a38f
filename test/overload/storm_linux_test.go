package overload

import (
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

var (
	stormWorkers = flag.Int("storm.workers", 2000, "workers that connect")
	stormTimeout = flag.Duration("storm.timeout", 10*time.Minute, "time within which they must attach")
)

func TestStormOfWorkers(t *testing.T) {
	overloadTest(t)
	current := binary("workers", func() string { return buildWorkers(t, "testdata/workers") })
	var paced, storm time.Duration
	t.Run("paced", func(t *testing.T) { paced = attachWorkers(t, 16, current) })
	t.Run("storm", func(t *testing.T) { storm = attachWorkers(t, *stormWorkers, current) })
	t.Run("separate", func(t *testing.T) { attachWorkers(t, *stormWorkers, current, "-separate") })
	if paced > 0 && storm > 0 {
		require.LessOrEqual(t, storm.Seconds()/paced.Seconds(), 1.3, "CPU time of the storm, relative to 16 workers at a time")
	}
}

// attachWorkers connects the workers to a new cluster, so many at a time, and returns the CPU time of the nodes.
func attachWorkers(t *testing.T, atOnce int, program string, flags ...string) time.Duration {
	c := startCluster(t, limits{cores: 0.2})
	admin := c.open(t)
	_, err := admin.EnsureTopic(t.Context(), "jobs", client.TopicPartitions(3))
	require.NoError(t, err)
	q, err := admin.Queue("jobs", "workers")
	require.NoError(t, err)
	_, err = q.Ensure(t.Context())
	require.NoError(t, err)
	c.nodes.AwaitSync(t)

	cmd := exec.Command(program, append(flags, "-addr", c.nodes.Clients(), "-ca", c.caFile, "-password", c.passwordFile)...)
	input, err := cmd.StdinPipe()
	require.NoError(t, err)
	workers := system.Start(t, cmd)
	before, began := c.cpu(), time.Now()
	var started, attached int
	var history []int
	var slowest time.Duration
	for attached < *stormWorkers && time.Since(began) < *stormTimeout {
		more := max(0, min(attached+atOnce, *stormWorkers)-started)
		_, err := fmt.Fprintln(input, more)
		require.NoError(t, err, "%s", &workers.Stderr)
		started += more
		time.Sleep(200 * time.Millisecond)
		asked := time.Now()
		if s, err := admin.DescribeSubscription(t.Context(), "jobs", "workers"); err == nil {
			attached = int(s.Consumers)
		}
		slowest = max(slowest, time.Since(asked))
		if len(history) < int(time.Since(began)/(5*time.Second)) {
			history = append(history, attached)
		}
	}
	used := c.cpu() - before
	t.Logf("%d workers in %.0f s, for %s of the nodes' CPU; every 5 s: %v", attached, time.Since(began).Seconds(), used, history)
	t.Logf("slowest request of a connected client: %.1f s", slowest.Seconds())
	for i, n := range c.nodes {
		t.Logf("node %d: %s of CPU, at most %d MiB, lost another node %d times", i+1, system.CPUTime(n.Process), memoryOf(t, n, "VmHWM")>>20, strings.Count(n.Stderr.String(), "node is down"))
	}
	require.NoError(t, input.Close())
	workers.Wait(t)
	t.Logf("%s\n%s", &workers.Stdout, &workers.Stderr)
	require.GreaterOrEqual(t, attached, *stormWorkers)
	return used
}

func buildWorkers(t *testing.T, source string) string {
	program := filepath.Join(t.TempDir(), "workers")
	run(t, source, "go", "build", "-buildvcs=false", "-o", program, ".")
	return program
}
