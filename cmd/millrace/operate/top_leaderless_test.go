package operate

import (
	"bytes"
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// countingConn counts the requests of client.GroupsIncomplete, which ask for the page after the last possible name.
type countingConn struct {
	net.Conn
	asked *atomic.Int32
}

func (c countingConn) Write(b []byte) (int, error) {
	c.asked.Add(int32(bytes.Count(b, []byte(string(utf8.MaxRune)))))
	return c.Conn.Write(b)
}

func TestTopDoesNotWaitForALeaderThatItKnowsIsMissing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.Options{Nodes: 5})
		var asked atomic.Int32
		cl := c.Client(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := c.Dial(ctx, network, addr)
			return countingConn{conn, &asked}, err
		}))
		_, err := cl.CreateTopic(t.Context(), "t", nil, false)
		require.NoError(t, err)
		c.Settle()
		sample := func() TopFrame {
			_, f, err := frame(t.Context(), &cli.Call{World: cli.World{Now: time.Now}}, cl, sample{})
			require.NoError(t, err)
			return f
		}
		require.False(t, sample().GroupsIncomplete)
		require.EqualValues(t, 1, asked.Swap(0))

		for range 2 { // of three replicas
			c.Leader("t", 0).Kill()
			testenv.Sleep(10 * time.Second)
		}
		f := sample()
		require.Equal(t, []string{"t"}, f.TopicsSkipped)
		require.True(t, f.GroupsIncomplete)
		require.Zero(t, asked.Load())
	})
}

func TestTopShowsProblemsWithoutAQuorum(t *testing.T) {
	for _, noticed := range []time.Duration{0, 10 * time.Second} {
		testenv.Run(t, func(t *testing.T) {
			c := clustertest.Start(t)
			_, err := c.Client().CreateTopic(t.Context(), "t", nil, false)
			require.NoError(t, err)
			c.Settle()
			alone := c.Others(c.Leader("", 0))[0]
			cl := alone.Client()
			alone.Isolate()
			testenv.Sleep(noticed)
			_, f, err := frame(t.Context(), &cli.Call{World: cli.World{Now: time.Now}}, cl, sample{})
			require.NoError(t, err)
			require.True(t, f.NoQuorum)
			require.Contains(t, f.lines("a", batchLines), "groups and queues are not shown, because this node reaches no metadata leader")
			require.NotEmpty(t, f.Problems)

			var out bytes.Buffer
			err = watch(t.Context(), &cli.Call{World: cli.World{Now: time.Now, Stdout: &out}}, cl, time.Second, 1, true)
			require.ErrorIs(t, err, protocol.NoQuorum)
			require.Equal(t, cli.ExitTimeout, cli.CodeOf(err))
			require.Contains(t, out.String(), "PROBLEM")
		})
	}
}

func TestTopNamesTheNodeOfItsRates(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		c.Settle()
		_, f, err := frame(t.Context(), &cli.Call{World: cli.World{Now: time.Now}}, c.Client(), sample{})
		require.NoError(t, err)
		require.Regexp(t, `^millrace, node [0-9a-f]{16} only \(1 of 3\)`, f.lines("a,b,c", batchLines)[0])
	})
}
