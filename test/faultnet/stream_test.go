package faultnet_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/faultnet"
	"github.com/millrace-mq/millrace/test/testenv"
)

// What a network that swallows everything, or one direction, leaves hanging ends by itself: both sides notice within
// 2.5 pings, or the time of a write.
//
// Reported elsewhere (sarama#1528): a silent connection hangs the client.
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
