//go:build !skiplong

package server

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

func TestQuietConnectionsArePingedAndTimedOut(t *testing.T) {
	for name, c := range map[string]struct {
		features uint64
		opens    bool
		interval time.Duration
	}{
		"old client":    {0, false, 10 * time.Second},
		"at rest":       {protocol.FeatureRest, false, 40 * time.Second},
		"with a handle": {protocol.FeatureRest, true, 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b, err := broker.Open(broker.Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }})
				require.NoError(t, err)
				defer func() { require.NoError(t, b.Close()) }()
				s := New(b, Options{})
				defer s.Close()
				l, err := memnet.Listen("127.0.0.1:0")
				require.NoError(t, err)
				go s.Serve(l)
				nc, err := memnet.Dial(t.Context(), "tcp", l.Addr().String())
				require.NoError(t, err)
				frames := protocol.NewReader(nc)
				exchange := func(out []byte, want protocol.Magic) {
					_, err := nc.Write(out)
					require.NoError(t, err)
					f, err := frames.Next()
					require.NoError(t, err)
					require.Equal(t, want, protocol.HeaderOf(f).Magic())
					synctest.Wait()
				}
				call := func(op protocol.Opcode, key string, args []byte) {
					var h protocol.Header
					h.PutRequest(op, 0, 0, 1, 0, len(key), len(args))
					exchange(append(append(h[:], key...), args...), protocol.MagicResponse)
				}
				call(protocol.OpHello, "", (&protocol.Hello{MinVersion: 1, MaxVersion: 1, Features: c.features}).AppendTo(nil))
				if c.opens {
					call(protocol.OpOpen, "t", new(protocol.Open).AppendTo(nil))
				}

				var pong protocol.Header
				pong.PutPing(protocol.MagicPong, 0, 0)
				for range 3 {
					began := time.Now()
					exchange(pong[:], protocol.MagicPing)
					require.Equal(t, c.interval, time.Since(began))
				}
				var ping protocol.Header
				ping.PutPing(protocol.MagicPing, 0, 0)
				exchange(ping[:], protocol.MagicPong)
				require.Empty(t, s.appendConns(nil, s.active))
				call(protocol.OpStats, "", nil)
				require.Len(t, s.appendConns(nil, s.active), 1)

				began := time.Now()
				exchange(nil, protocol.MagicPing)
				_, err = frames.Next()
				require.Error(t, err)
				require.Equal(t, c.interval*5/2+maxCheckInterval, time.Since(began))
			})
		})
	}
}
