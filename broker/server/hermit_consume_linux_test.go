package server_test

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestHermitHalfClosedConsumerGetsNewMessagesUntilItLeaves(t *testing.T) {
	system.Test(t)
	b := brokertest.Start(t)
	frames := hermitBacklog(t, b, 30, 100_000)
	p := dialHermit(t, b.Addr(), produceHello("t", 0))
	leaves, stays := dialHermit(t, b.Addr(), consumeHello("g", "t")), dialHermit(t, b.Addr(), consumeHello("g", "t"))
	for _, c := range []*hermit{leaves, stays} {
		c.halfClose()
		c.expect(frames...)
	}
	f := p.sendStamped(1, "", "new")
	leaves.expect(f)
	stays.expect(f)

	require.NoError(t, leaves.nc.Close())
	stays.expect(p.sendStamped(2, "", "answered by a reset"))
	requireSettled(t, func() bool { return stat(b, "subscriptions") == 1 && stat(b, "bytes_buffered") == 0 })

	b.Stop() // fails the test when the drain times out
	_, err := stays.nc.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
}

func TestHermitClosedConsumersTakeAtMostAQuarterOfTheConnections(t *testing.T) {
	system.Test(t)
	b := brokertest.Start(t, brokertest.Options{Server: func(o *server.Options) { o.Connections = 20 }})
	frames := hermitBacklog(t, b, 1, 10)
	p := dialHermit(t, b.Addr(), produceHello("t", 0))
	for range 2 { // the second round needs the places that the first gave back
		for range 10 {
			c := dialHermit(t, b.Addr(), consumeHello("g", "t"))
			c.expect(frames...)
			require.NoError(t, c.nc.Close())
		}
		requireSettled(t, func() bool { return stat(b, "subscriptions") == 5 })
		frames = append(frames, p.sendStamped(1, "", "answered by resets"))
		requireSettled(t, func() bool { return stat(b, "connections") == 3 })
	}
}

func TestHermitStalledConsumerOutlastsANativeOne(t *testing.T) {
	system.Test(t)
	b := brokertest.Start(t, brokertest.Options{Server: func(o *server.Options) { o.Write = 100 * time.Millisecond }})
	frames := hermitBacklog(t, b, 10, 100_000)
	c := narrowHermit(t, b, "g", "t")
	c.expect(frames[0])
	native := newPeer(t, dialNarrow(t, b.Addr()))
	native.must(native.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
	native.subscribe(native.open("t", 0).Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40})
	requireSettled(t, func() bool { return stat(b, "connections_cut_stalled") > 0 })
	c.expect(frames[1:]...)
}
