package crash

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// The environment sets the number of kills, and the seed of the first round.
const (
	livesVariable = "MILLRACE_TORTURE_LIVES"
	seedVariable  = "MILLRACE_TORTURE_SEED"
)

// A round has a new broker. Its length is limited, because the work of the model grows with the square of the history.
const mostKillsPerRound = 20

// TestNothingIsLostByABrokerThatIsTortured kills a broker at random instants while segments roll, retention and
// compaction run, messages wait for their time, workers settle and groups commit. make torture runs many rounds.
func TestNothingIsLostByABrokerThatIsTortured(t *testing.T) {
	t.Parallel()
	kills, first := setting(t, livesVariable, 6), setting(t, seedVariable, 1)
	rounds := max(2, (kills+mostKillsPerRound-1)/mostKillsPerRound) // one for retention, and one for compaction
	for round := range rounds {
		t.Run(fmt.Sprint("seed ", first+round), func(t *testing.T) {
			t.Parallel()
			torture(t, uint64(first+round), (kills+round)/rounds)
		})
	}
}

func torture(t *testing.T, seed uint64, kills int) {
	with := []string{"work.visibility=1s", "work.backoff_min=0", "work.concurrency=4", "work.prefetch",
		"work.settle_NACKED", "work.settle_RELEASED", "work.settle_DYING", "streams.batches", "groups.short_sessions"}
	if seed%2 == 0 {
		with = append(with, "states.retention_bytes")
	} else {
		with = append(with, "states.cleanup=compact", "cleanup.compactions")
	}
	n := startNode(t, "")
	load := workload.StartTest(t, workload.TestOptions{
		Seed: seed,
		Brokers: workload.Brokers{Addrs: []string{n.addr}, Dial: new(net.Dialer).DialContext, Standalone: true,
			Options: []client.Option{client.Backoff(2*time.Millisecond, 50*time.Millisecond)}},
		Workloads: []string{"jobs", "streams", "groups", "cleanup"},
		With:      with,
		Speedup:   50,
		Stalls:    true,
	})
	restart := func() {
		load.Note("the broker is killed")
		n.kill()
		n.live("")
	}
	require.True(t, eventually(n.usesLoop), "no publish loop serves the producers")
	rng := rand.New(rand.NewPCG(seed, 0))
	for kill := range kills {
		if kill%4 != 2 { // the other lives may end before any client is back
			enough := load.Confirmed() + 300
			load.Await("publishes", func() bool { return load.Confirmed() > enough })
		}
		<-time.After(workload.Between(rng, 0, 100*time.Millisecond))
		restart()
	}
	load.Must(load.Drain())
	restart() // retention runs at the start, and otherwise only every 10 s
	load.FinishDrained()
}

// usesLoop reports whether the broker has acknowledged runs from a publish loop, on the platform that has one.
func (n *node) usesLoop() bool {
	var stats protocol.Stats
	payload, err := n.ask(protocol.OpStats, "", nil)
	return runtime.GOOS != "linux" || err == nil && stats.Decode(payload) == nil && stats.Get("loop_runs") >= 10
}

// setting reads a number from the environment.
func setting(t *testing.T, name string, otherwise int) int {
	text := os.Getenv(name)
	if text == "" {
		return otherwise
	}
	n, err := strconv.Atoi(text)
	require.NoError(t, err, name)
	return n
}
