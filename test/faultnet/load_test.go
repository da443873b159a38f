package faultnet_test

import (
	"math/rand/v2"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/faultnet"
	"github.com/millrace-mq/millrace/test/sim/workload"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// Each connection is bad in a way of its own. Every publish must be confirmed, and the model judges the rest.
func TestWorkloadsOverABadNetwork(t *testing.T) {
	for name, with := range map[string][]string{
		"streams": {"streams.batches", "streams.reader-0.credit"},
		"jobs":    {"jobs.producers", "work.prefetch", "work.settle_NACKED", "work.settle_DYING"},
		"groups":  {"groups.commits=manual"},
	} {
		runSubtest(t, name, func(t *testing.T) {
			runOverBadNetwork(t, inMemory, testenv.Start(t), dice, workload.TestOptions{Workloads: []string{name}, With: with})
		})
	}
}

// On real sockets the faults are those that end a connection at once, so that no timeout has to pass.
func TestABadTCPNetworkLosesNothingAndLeaksNoDescriptor(t *testing.T) {
	withoutSilence := func(n int, r *rand.Rand) faultnet.Faults {
		f := dice(n, r)
		for _, s := range []*faultnet.Stream{&f.Up, &f.Down} {
			if s.End == faultnet.Hole || s.End == faultnet.Stall {
				s.End = faultnet.Reset
			}
		}
		return f
	}
	system.Isolated(t, func(t *testing.T) {
		tcp.echo(t) // starts the runtime's poller, which has descriptors of its own
		before := files(t)
		t.Run("run", func(t *testing.T) {
			o := workload.TestOptions{Workloads: []string{"streams"}, With: []string{"streams.batches", "events.durability=written"}, Speedup: 200, Stalls: true}
			runOverBadNetwork(t, tcp, brokertest.Start(t), withoutSilence, o)
		})
		require.Equal(t, before, files(t))
	})
}

// runOverBadNetwork runs a load until the plan has ended enough connections.
func runOverBadNetwork(t *testing.T, tr transport, b *brokertest.Broker, plan faultnet.Plan, o workload.TestOptions) {
	const enough = 40
	net := tr.proxy(t, b.Addr(), nil)
	o.Brokers = workload.Brokers{Addrs: []string{net.Addr()}, Dial: tr.connect, Options: tr.options, Standalone: true}
	load := workload.StartTest(t, o)

	load.Note("the network turns bad")
	net.Use(plan)
	net.Cut()
	for ctx := within(t); net.Ended() < enough; {
		require.True(t, workload.Sleep(ctx, 20*time.Millisecond), "only %d connections have ended", net.Ended())
	}
	load.Note("the network is healed")
	net.Use(faultnet.Always(faultnet.Faults{}))
	net.Cut()
	load.Finish()

	if runtime.GOOS == "linux" {
		stats := protocol.Stats{Items: b.Server.Stats()}
		require.NotZero(t, stats.Get("loop_runs"), "the faults must meet a publish loop")
	}
}

// dice are the faults of a network that is bad in every way, each connection in another one. None lives long.
func dice(_ int, r *rand.Rand) faultnet.Faults {
	one := func(mortal bool) (s faultnet.Stream) {
		switch r.IntN(6) {
		case 0:
			s.Pieces = 1 + r.IntN(7)
		case 1:
			s.Delay = time.Duration(r.IntN(3)) * time.Millisecond
		case 2:
			s.Rate = 100_000 + r.IntN(1_000_000)
		}
		if mortal {
			s.End = []faultnet.End{faultnet.Reset, faultnet.Reset, faultnet.Close, faultnet.HalfClose, faultnet.Hole, faultnet.Stall}[r.IntN(6)]
			s.After = 50 + r.Int64N(1<<(8+r.IntN(7)))
		}
		return s
	}
	up := r.IntN(2) == 0
	return faultnet.Faults{Up: one(up), Down: one(!up), Refuse: r.IntN(10) == 0}
}
