package peer

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestAbandonedCallDoesNotArriveWhenTheLinkReturns(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		m := startMesh(t, 2, nil)
		m.Cut(1, 2)
		_, err := m.nodes[1].Call(t.Context(), 2, opEcho, []byte("abandoned"))
		require.Error(t, err)
		testenv.Sleep(rerouted)
		m.Heal()
		testenv.Sleep(rerouted)
		require.False(t, m.late.Load())
	})
}

func TestAbandonedStreamThroughATunnelDoesNotArriveWhenTheLinkReturns(t *testing.T) {
	for name, link := range map[string][2]int{"to the relay": {1, 3}, "from the relay": {3, 2}} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				m := startMesh(t, 3, nil)
				m.Cut(1, 2)
				testenv.Sleep(rerouted)
				stream, err := m.nodes[1].Stream(t.Context(), 2)
				require.NoError(t, err)
				defer stream.Close()
				m.Cut(link[0], link[1])
				_, err = stream.Write([]byte("abandoned"))
				require.NoError(t, err)
				testenv.Sleep(rerouted)
				m.Heal()
				testenv.Sleep(rerouted)
				require.False(t, m.late.Load())
			})
		})
	}
}

func TestResetOfAStreamPassesThroughATunnel(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		m := startMesh(t, 3, nil)
		m.Cut(1, 2)
		testenv.Sleep(rerouted)
		stream, err := m.nodes[1].Stream(t.Context(), 2)
		require.NoError(t, err)
		m.Cut(1, 3) // too briefly for the relay to notice
		_, err = stream.Write([]byte("abandoned"))
		require.NoError(t, err)
		netutil.ResetOnClose(stream)
		require.NoError(t, stream.Close())
		m.Heal()
		testenv.Sleep(rerouted)
		require.False(t, m.late.Load())
	})
}
