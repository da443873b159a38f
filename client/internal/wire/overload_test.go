package wire

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestOverloadedClusterGetsOneAttemptAtATimeWithLongPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		overloaded := &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			time.Sleep(time.Second)
			return nil, errors.New("no turn")
		}}
		var dials atomic.Int32
		config := Config{DialTimeout: 5 * time.Second, BackoffHigh: 2 * time.Second}
		config.TLS = new(tls.Config)
		config.Dial = func(context.Context, string, string) (net.Conn, error) {
			dials.Add(1)
			client, server := net.Pipe()
			go tls.Server(server, overloaded).Handshake()
			return client, nil
		}
		peer := NewPeer(t.Context(), config, "a:1", "b:1", "c:1")
		_, err := peer.Connect(t.Context(), nil)
		require.ErrorIs(t, err, protocol.Throttled)
		require.EqualValues(t, 3, dials.Swap(0), "another node might have had time")

		attempts := 0
		for began := time.Now(); time.Since(began) < time.Minute; {
			attempts++
			_, err = peer.Connect(t.Context(), nil)
			require.ErrorContains(t, err, "TLS to "+peer.nodes.given[attempts%3])
		}
		require.EqualValues(t, attempts, dials.Load())
		require.LessOrEqual(t, attempts, 8)
	})
}
