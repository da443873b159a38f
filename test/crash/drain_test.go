package crash

import (
	"context"
	"math/rand/v2"
	"net"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/sim/workload"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// drainsVariable says how often the broker is drained on TCP and real files.
const drainsVariable = "MILLRACE_DRAINS"

// TestNobodySeesThatABrokerIsDrainedAndStartedAgain drains a broker again and again under producers, readers,
// members of a group, workers of two queues and delayed messages, and starts it on the same address. No client gets an
// error, and every message is delivered once to each of those who were to have it.
func TestNobodySeesThatABrokerIsDrainedAndStartedAgain(t *testing.T) {
	t.Run("memory", func(t *testing.T) {
		testenv.Run(t, func(t *testing.T) {
			// Without latency, requests take no virtual time, and a drain would never meet one.
			network := new(slowNetwork)
			network.Latency = func() time.Duration { return rand.N(20 * time.Millisecond) }
			withJournal := func(o *broker.Options) { o.JournalBytes = 0 }
			b := brokertest.Start(t, brokertest.Options{Memory: true, Network: network, Broker: withJournal})
			drainUnderLoad(t, b, workload.TestOptions{Speedup: 20}, 10)
		})
	})
	t.Run("tcp", func(t *testing.T) {
		system.Test(t)
		drains := 3
		if text := os.Getenv(drainsVariable); text != "" {
			n, err := strconv.Atoi(text)
			require.NoError(t, err)
			drains = n
		}
		drainUnderLoad(t, brokertest.Start(t), workload.TestOptions{Speedup: 50}, drains)
	})
}

func drainUnderLoad(t *testing.T, b *brokertest.Broker, o workload.TestOptions, drains int) {
	o.Brokers = workload.Brokers{Addrs: []string{b.Addr()}, Dial: b.Dial, Options: []client.Option{quickBackoff()}, Standalone: true}
	o.Workloads = []string{"jobs", "streams", "groups"}
	o.With = []string{
		"streams.unnumbered", // nothing removes what this producer sends twice
		"work.visibility=30s", "work.concurrency=4", "work.prefetch", "work.job_time=20ms",
		"jobs.second_queue", "audit.visibility=30s", "audit.workers=3", "audit.prefetch",
	}
	o.Stalls, o.Unnoticed = true, true
	load := workload.StartTest(t, o)
	rng := rand.New(rand.NewPCG(3, 4))
	for range drains {
		<-time.After(workload.Between(rng, 20*time.Millisecond, 150*time.Millisecond))
		load.Note("the broker is drained")
		b.Restart(true)
	}
	reached := load.Finish()

	const queues = 2
	runs := queues * reached["publish done"]
	require.Positive(t, runs)
	require.Equal(t, runs, reached["job started"], "every job runs once in each queue")
	require.Equal(t, runs, reached["settlement done"], "every ack is confirmed")
	require.Zero(t, reached["event LEASE_LOST"])
}

// slowNetwork is a network in memory whose writes can take time.
type slowNetwork struct{ memnet.Fabric }

func (n *slowNetwork) Listen(addr string) (net.Listener, error) { return n.Fabric.Listen(0, addr) }

func (n *slowNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return n.Fabric.Dial(ctx, 1, addr)
}
