package client_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// answerLosingConn discards what it receives while lossy is set.
type answerLosingConn struct {
	net.Conn
	lossy *atomic.Bool
}

func (c answerLosingConn) Read(b []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(b); err != nil || !c.lossy.Load() {
			return n, err
		}
	}
}

func TestFencedCommitWhoseFirstAnswerWasLostHasAnUnknownOutcome(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t, clustertest.Options{Nodes: 1})
		p := pressedTopic(t, cluster.Client())
		p.mustSend(0, "a")
		var lossy atomic.Bool
		member := cluster.Client(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := cluster.Dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			return answerLosingConn{conn, &lossy}, nil
		}))
		g, err := member.JoinGroup("g", []string{"t"}, client.ManualCommit())
		require.NoError(t, err)
		for batch, err := range g.Batches(t.Context()) {
			require.NoError(t, err)
			lossy.Store(true)
			result := make(chan error, 1)
			go func() { result <- batch.Commit(t.Context()) }()
			testenv.Sleep(100 * time.Millisecond)
			moved, err := p.c.SeekGroup(t.Context(), "g", "t", []protocol.OffsetsItem{{Position: protocol.End}}, false)
			require.NoError(t, err)
			require.EqualValues(t, 1, moved[0].Before, "the commit took effect")
			cluster.Nodes[0].Disconnect()
			lossy.Store(false)

			err = <-result
			require.ErrorIs(t, err, client.ErrFenced)
			require.ErrorIs(t, err, protocol.UnknownOutcome)
			break
		}
	})
}
