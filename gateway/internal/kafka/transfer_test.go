package kafka

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
)

// contendedConn returns a connection without socket buffers whose gateway has a request that waits for memory, and the
// client's end of it.
func contendedConn(t *testing.T) (*conn, net.Conn) {
	s := start(t).gateways[0].Server
	require.NoError(t, s.memory.take(t.Context(), new(exchange), DefaultMemory))
	for range 2 { // the first may overdraw the budget
		go func() { _ = s.memory.take(t.Context(), new(exchange), DefaultMemory) }() // it waits until the test ends
	}
	nc, peer := net.Pipe()
	c := &conn{server: s, nc: nc, in: bufio.NewReader(nc)}
	c.reading.conn, c.writing.conn = c, c
	c.ctx, c.end = context.WithCancelCause(t.Context())
	context.AfterFunc(c.ctx, c.close)
	t.Cleanup(c.reading.stop)
	return c, peer
}

func TestTransfersLastWhileTheClientMakesProgress(t *testing.T) {
	sent := make([]byte, 8<<20+1)
	_, _ = rand.NewChaCha8([32]byte{}).Read(sent) // it never fails
	parts := func() net.Buffers {
		return net.Buffers{sent[:9], sent[9:transferStep], nil, sent[transferStep : 3<<20+5], sent[3<<20+5:]}
	}
	// Each moves all bytes into got. pace is how the client uses its end.
	type pace func(b []byte, move func([]byte) (int, error))
	receive := func(peer net.Conn, got []byte, client pace, write func() error) error {
		done := make(chan error)
		go func() { done <- write() }()
		client(got, func(b []byte) (int, error) { return io.ReadFull(peer, b) })
		return <-done
	}
	for name, transfer := range map[string]func(c *conn, peer net.Conn, got []byte, client pace) error{
		"a request": func(c *conn, peer net.Conn, got []byte, client pace) error {
			go client(sent, peer.Write)
			return c.readSteps(got, true)
		},
		"a response": func(c *conn, peer net.Conn, got []byte, client pace) error {
			return receive(peer, got, client, func() error { return c.writeSteps(sent, true) })
		},
		"a Fetch response": func(c *conn, peer net.Conn, got []byte, client pace) error {
			return receive(peer, got, client, func() error { return c.writeBuffersInSteps(parts(), true) })
		},
	} {
		t.Run(name+" at 64 KiB/s", func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c, peer := contendedConn(t)
				got := make([]byte, len(sent))
				require.NoError(t, transfer(c, peer, got, func(b []byte, move func([]byte) (int, error)) {
					for piece := range slices.Chunk(b, 64<<10) {
						time.Sleep(time.Second)
						if _, err := move(piece); err != nil {
							return
						}
					}
				}))
				require.True(t, bytes.Equal(sent, got))
			})
		})
		t.Run(name+" that stalls", func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c, peer := contendedConn(t)
				require.Error(t, transfer(c, peer, make([]byte, len(sent)), func(b []byte, move func([]byte) (int, error)) {
					_, _ = move(b[:1<<20]) // the other end reports a failure
				}))
				require.ErrorIs(t, context.Cause(c.ctx), errSlowHolder)
			})
		})
	}
}
