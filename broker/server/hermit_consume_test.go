package server_test

import (
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// hermitBacklog fills topic t with n messages of the given size and returns the frames that a consumer must get.
func hermitBacklog(t *testing.T, b *brokertest.Broker, n, size int) (frames [][]byte) {
	connect(t, b).create("t", floor(protocol.LevelWritten))
	p := dialHermit(t, b.Addr(), produceHello("t", 0))
	for i := range n {
		frames = append(frames, p.sendStamped(uint64(i), "", strings.Repeat("m", size)))
	}
	return frames
}

func (c *hermit) halfClose() {
	c.t.Helper()
	require.NoError(c.t, c.nc.(interface{ CloseWrite() error }).CloseWrite())
}

func TestHermitConsumerIsServedHoweverSlowlyItReads(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		frames := hermitBacklog(t, b, 2000, 10)
		c := narrowHermit(t, b, "g", "t")
		require.NoError(t, c.nc.SetDeadline(time.Time{}))
		for _, f := range frames[:1000] {
			c.expect(f)
			testenv.Sleep(100 * time.Millisecond)
		}
		testenv.Sleep(5 * time.Minute)
		require.Zero(t, stat(b, "bytes_buffered"))
		c.expect(frames[1000:]...)
	})
}

// The in-memory network cannot tell when a half-closed peer leaves, so the connection ends behind the backlog.
func TestHermitHalfClosedConsumerGetsItsBacklog(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		frames := hermitBacklog(t, b, 30, 100_000)
		c := narrowHermit(t, b, "g", "t")
		c.halfClose()
		testenv.Sleep(time.Minute)
		c.expect(frames...)
		_, err := c.nc.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF)
		requireSettled(t, func() bool { return stat(b, "subscriptions") == 0 })
	})
}

func TestHermitStalledConsumerDoesNotBlockShutdown(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		hermitBacklog(t, b, 3, 100_000)
		narrowHermit(t, b, "g", "t")
		testenv.Sleep(time.Minute)
		require.Equal(t, uint64(1), stat(b, "subscriptions"))
		b.Stop() // fails the test when the drain times out
	})
}
