package faultnet_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/faultnet"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/system"
	"github.com/millrace-mq/millrace/protocol"
)

// Numbered producers and readers over connections of which each is bad in a way of its own: every message is
// acknowledged, once in the log, where its Ack says, in its producer's order, and readers leave nothing out.
func TestProducersAndReadersOverABadNetworkAgreeWithOneLog(t *testing.T) {
	testenv.Run(t, func(t *testing.T) { agreeWithOneLog(t, inMemory, testenv.Start(t), dice) })
}

// On real sockets the faults are those that end a connection at once, so that no timeout has to pass.
func TestABadTCPNetworkLosesNothingAndLeaksNoDescriptor(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		tcp.echo(t) // starts the runtime's poller, which has descriptors of its own
		before := files(t)
		t.Run("run", func(t *testing.T) {
			agreeWithOneLog(t, tcp, brokertest.Start(t), func(n int, r *rand.Rand) faultnet.Faults {
				f := dice(n, r)
				for _, s := range []*faultnet.Stream{&f.Up, &f.Down} {
					if s.End == faultnet.Hole || s.End == faultnet.Stall {
						s.End = faultnet.Reset
					}
				}
				return f
			})
		})
		require.Equal(t, before, files(t))
	})
}

func agreeWithOneLog(t *testing.T, tr transport, b *brokertest.Broker, plan faultnet.Plan) {
	good := tr.open(t, b.Addr())
	topic(t, b, 2)
	net := tr.proxy(t, b.Addr(), plan)
	l := newLedger()
	enough := func() bool { return net.Ended() > 40 || t.Failed() }
	var readers, senders sync.WaitGroup
	reading, done := context.WithCancel(within(t))
	for i := range 2 {
		c := tr.open(t, net.Addr())
		name := fmt.Sprint("reader-", i)
		readers.Go(func() {
			for r, err := range c.Read(reading, "t", client.From(protocol.Start), client.CreditBytes(64<<10)) {
				if reading.Err() == nil && assert.NoError(t, err) {
					l.read(name, r)
					continue
				}
				return
			}
		})
	}
	for i := range 3 {
		p, err := tr.open(t, net.Addr()).NewProducer(client.BatchRecords(9), client.MaxBuffered(60, 1<<20), client.DeliveryTimeout(patience))
		require.NoError(t, err)
		senders.Go(func() {
			l.sends(t, p, fmt.Sprint("p", i), 2, enough)
			assert.NoError(t, p.Close(within(t)))
		})
	}
	senders.Wait()
	n := l.acked(t)
	heal(net)
	l.awaitReads(t, 2*n)
	done()
	readers.Wait()
	l.whole(t, good)
	require.Equal(t, 3*n, len(l.log.Reads))
	for value, n := range l.calls {
		require.Equal(t, 1, n, value)
	}
	if runtime.GOOS == "linux" {
		stats := protocol.Stats{Items: b.Server.Stats()}
		require.NotZero(t, stats.Get("loop_runs"), "the faults must meet a publish loop")
	}
}

// What a network that swallows everything, or one direction, leaves hanging ends by itself: both sides notice within
// 2.5 pings, or the time of a write.
func TestBothSidesNoticeAPeerThatIsSilent(t *testing.T) {
	for name, f := range map[string]faultnet.Faults{
		"both ways":   {Up: faultnet.Stream{End: faultnet.Hole}, Down: faultnet.Stream{End: faultnet.Hole}},
		"to broker":   {Up: faultnet.Stream{End: faultnet.Hole}},
		"to client":   {Down: faultnet.Stream{End: faultnet.Hole}},
		"zero window": {Up: faultnet.Stream{End: faultnet.Stall}, Down: faultnet.Stream{End: faultnet.Stall}},
	} {
		runSubtest(t, name, func(t *testing.T) {
			b := testenv.Start(t)
			net := inMemory.proxy(t, b.Addr(), nil)
			var lost atomic.Bool
			c := inMemory.open(t, net.Addr(), client.WithHooks(client.Hooks{Disconnected: func(string, error, time.Duration) { lost.Store(true) }}))
			p, err := c.NewProducer()
			require.NoError(t, err)
			_, err = p.Send(within(t), client.Message{Topic: "t", Value: []byte("a")})
			require.NoError(t, err)
			net.Set(f)
			testenv.Sleep(time.Minute) // one direction times out, and then the other
			require.True(t, lost.Load(), "the client keeps a dead peer")
			net.Use(faultnet.Always(faultnet.Faults{Refuse: true}))
			testenv.Sleep(time.Minute) // for the last attempt to reconnect
			require.Zero(t, connections(b), "the broker keeps a dead peer")
			ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
			defer cancel()
			began := time.Now()
			_, err = p.Send(ctx, client.Message{Topic: "t", Value: []byte("b")})
			require.Error(t, err)
			_, err = c.DescribeTopic(ctx, "t")
			require.Error(t, err)
			require.Equal(t, 300*time.Millisecond, time.Since(began), "calls end with their context")
			net.Set(faultnet.Faults{})
			net.Cut()
			_, err = p.Send(within(t), client.Message{Topic: "t", Value: []byte("c")})
			require.NoError(t, err, "and it comes back by itself")
		})
	}
}

// A send whose context ends while the network holds everything says whether the message may be there: one that was not
// sent never comes, one of unknown outcome is there once or not at all, and what follows is taken.
func TestASendIntoAStalledNetworkIsThereOnceOrNot(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		net := inMemory.proxy(t, b.Addr(), nil)
		good, c := inMemory.open(t, b.Addr()), inMemory.open(t, net.Addr())
		p, err := c.NewProducer()
		require.NoError(t, err)
		_, err = p.Send(within(t), client.Message{Topic: "t", Value: []byte("first")})
		require.NoError(t, err)
		sent := map[string]error{"first": nil}
		for round := range 6 {
			stall := faultnet.Stream{End: faultnet.Stall}
			switch round % 3 {
			case 0:
				net.Set(faultnet.Faults{Up: stall, Down: stall})
			case 1:
				net.Set(faultnet.Faults{Down: stall}) // it is appended, and nobody is told
			case 2:
				net.Set(faultnet.Faults{Up: stall, Refuse: true})
			}
			for i := range 5 {
				value := fmt.Sprintf("%d-%d", round, i)
				ctx, cancel := context.WithTimeout(context.Background(), 20*time.Millisecond)
				_, err := p.Send(ctx, client.Message{Topic: "t", Value: []byte(value)})
				cancel()
				require.Error(t, err)
				sent[value] = err
			}
			net.Set(faultnet.Faults{})
			value := fmt.Sprint("after-", round)
			_, err = p.Send(within(t), client.Message{Topic: "t", Value: []byte(value)})
			require.NoError(t, err)
			sent[value] = nil
		}
		seen := map[string]int{}
		for r, err := range good.Read(within(t), "t", client.Until(protocol.End)) {
			require.NoError(t, err)
			seen[string(r.Value)]++
		}
		for value, err := range sent {
			switch {
			case err == nil:
				require.Equal(t, 1, seen[value], value)
			case errors.Is(err, protocol.UnknownOutcome):
				require.LessOrEqual(t, seen[value], 1, value)
			default:
				require.Zero(t, seen[value], "%s was not sent: %v", value, err)
			}
		}
	})
}
