//go:build linux

package server_test

import (
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// The appender serves followers only on a TCP socket of Linux, so these tests use real sockets. Those that are
// not marked as system tests also run with -short, for the race detector.

// followed is a written topic with one producer and one follower that waits at its end.
func followed(t *testing.T, m protocol.Subscribe) (b *brokertest.Broker, publish func(string), follower *peer) {
	b = brokertest.Start(t)
	p, c := connect(t, b), connect(t, b)
	p.create("t", floor(protocol.LevelWritten))
	handle := p.open("t", 0).Handle
	c.subscribe(c.open("t", 0).Handle, 1, m)
	requireSettled(t, func() bool { return partition(t, b, "t", 0).PartLog().Waiters() == 1 })
	return b, func(value string) { p.publish(handle, protocol.LevelTopic, value) }, c
}

func TestTailLoneConsumerIsServedByTheAppender(t *testing.T) {
	b, publish, c := followed(t, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40})
	started := stat(b, "pumps_started")
	for i := range uint64(200) {
		publish(fmt.Sprint(i))
		got, _ := c.collect(i, 1)
		require.Len(t, got, 1)
	}
	require.Less(t, stat(b, "pumps_started")-started, uint64(10), "but for a PING, perhaps")
}

// The socket fills up amid a run that the appender began, or the run is too long for him from the start.
func TestTailStalledConsumerBlocksNoProducer(t *testing.T) {
	system.Test(t)
	for _, size := range []int{11_111, 100_000} {
		b, publish, c := followed(t, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40})
		require.NoError(t, c.nc.(*net.TCPConn).SetReadBuffer(256<<10)) // the kernel does not raise it any more
		n, filling := 4<<20/size, strings.Repeat("x", size)
		for i := range n {
			publish(fmt.Sprint(filling, i))
		}
		require.Less(t, stat(b, "bytes_out"), uint64(n*size), "the socket is full")
		got, _ := c.collect(0, n)
		for i, record := range got {
			require.True(t, strings.HasSuffix(record, fmt.Sprint(filling, i)), "record %d", i)
		}
	}
}

func TestTailLastRunEndsTheSubscriptionFromAppenderOrWriteLoop(t *testing.T) {
	for _, size := range []int{10, 100_000} {
		b, publish, c := followed(t, protocol.Subscribe{From: protocol.Start, HasTo: true, To: protocol.At(1), Credit: 1 << 40})
		publish(strings.Repeat("x", size))
		c.collect(0, 1)
		requireSettled(t, func() bool { return stat(b, "subscriptions") == 0 })
		require.Zero(t, partition(t, b, "t", 0).PartLog().Waiters())
	}
}

func TestTailReadForSeveralPartitionsLeavesDeliveriesToWriteLoops(t *testing.T) {
	system.Test(t)
	b, _, c := followed(t, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40})
	p := connect(t, b)
	p.create("u", floor(protocol.LevelWritten))
	first, second := p.open("t", 0).Handle, p.open("u", 0).Handle
	started := stat(b, "pumps_started")
	for i := range uint64(50) {
		p.write(append(run(protocol.LevelTopic, first, 0, batch("a")), run(protocol.LevelTopic, second, 0, batch("b"))...))
		p.ack(first)
		p.ack(second)
		c.collect(i, 1)
		requireSettled(t, func() bool { return partition(t, b, "t", 0).PartLog().Waiters() == 1 })
	}
	require.Greater(t, stat(b, "pumps_started")-started, uint64(10))
}

func TestTailConsumersLeaveWhileSeveralProducersServeThem(t *testing.T) {
	b := brokertest.Start(t)
	producers := []*peer{connect(t, b), connect(t, b), connect(t, b)}
	producers[0].create("t", floor(protocol.LevelWritten))
	var handles []uint32
	for _, p := range producers {
		handles = append(handles, p.open("t", 0).Handle)
	}
	sizes := []int{5, 5, 500, 11_111, 5, 14_000, 5}
	each := len(producers) * len(sizes)
	for round := range 2 * each { // each number of records, ended by a close and by a reset
		c, from := connect(t, b), uint64(round*each)
		c.subscribe(c.open("t", 0).Handle, 1, protocol.Subscribe{From: protocol.At(from), Credit: 1 << 40})
		var publishing sync.WaitGroup
		for i, p := range producers {
			publishing.Go(func() {
				for _, size := range sizes {
					p.publish(handles[i], protocol.LevelTopic, strings.Repeat("x", size))
				}
			})
		}
		got, _ := c.collect(from, 1+round%each)
		if round%2 == 0 {
			require.NoError(t, c.nc.Close())
		} else {
			c.reset()
		}
		publishing.Wait()
		for i, record := range got {
			require.True(t, strings.HasPrefix(record, fmt.Sprint(from+uint64(i), ":")), "record %d of round %d", i, round)
		}
	}
	requireSettled(t, func() bool { return stat(b, "subscriptions") == 0 && partition(t, b, "t", 0).PartLog().Waiters() == 0 })
}
