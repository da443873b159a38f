package server_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// requests returns what was counted of an opcode, by code.
func requests(b *brokertest.Broker, op string) map[string]uint64 {
	counts := map[string]uint64{}
	b.Broker.Meters().EachRequest(func(name, code string, n uint64) {
		if name == op {
			counts[code] += n
		}
	})
	return counts
}

func TestMetricsCountRequestsByOpcodeAndCode(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		o := p.open("t", 0)
		p.call(protocol.OpOpen, 0, 0, "..", &protocol.Open{})
		bad := batch("x", "y")
		bad[len(bad)/2] ^= 1
		p.write(append(append(run(protocol.LevelTopic, o.Handle, 1, batch("a")), run(protocol.LevelTopic, o.Handle, 2, bad)...), run(protocol.LevelTopic, 99, 3, batch("a"))...))
		for _, handle := range []uint32{99, o.Handle, o.Handle} {
			p.ack(handle)
		}
		require.Equal(t, map[string]uint64{"OK": 1, "BAD_NAME": 1}, requests(b, "OPEN"))
		require.Equal(t, map[string]uint64{"OK": 1, "BAD_CHECKSUM": 1, "UNKNOWN_HANDLE": 1}, requests(b, "PRODUCE"))
		m := b.Broker.Meters()
		require.Equal(t, uint64(1), m.Refused(metrics.WrongChecksum))
		require.Equal(t, uint64(1), m.Refused(metrics.WrongState))
		timed := map[string]uint64{}
		m.EachDuration(func(op string, s *metrics.Snapshot) { timed[op] = s.Count })
		require.Equal(t, uint64(2), timed["OPEN"])
		require.Equal(t, uint64(1), timed["HELLO"])
	})
}

func TestMetricsCountSettles(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		o := p.open("t", 0)
		p.publish(o.Handle, protocol.LevelTopic, "a", "b")
		p.refused(p.call(protocol.OpSettle, 0, 0, "", &protocol.Settle{Subscription: 7}))
		require.Equal(t, map[string]uint64{"UNKNOWN_SUBSCRIPTION": 1}, requests(b, "SETTLE"))
	})
}

// How a connection ends is counted once, by the first reason.
func TestMetricsCountClosedConnectionsByReason(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		m := b.Broker.Meters()
		requireClosed := func(why metrics.Closing, n uint64) {
			t.Helper()
			synctest.Wait()
			require.EqualValues(t, n, m.Closed(why), "%s", metrics.ClosingNames[why])
		}
		p := connect(t, b)
		require.NoError(t, p.nc.Close())
		requireClosed(metrics.ClosedEOF, 1)

		dial(t, b.Addr())
		testenv.Sleep(handshakeTimeout + watchInterval)
		requireClosed(metrics.ClosedIdle, 1)

		p = dial(t, b.Addr())
		p.write(make([]byte, 100))
		testenv.Sleep(2 * time.Second) // the broker gives the peer a second to hang up
		requireClosed(metrics.ClosedProtocol, 1)
		require.Equal(t, uint64(1), m.Refused(metrics.WrongFrame))

		p = connect(t, b)
		p.load(p.open("t", 0).Handle, 1<<20)
		c := tiny(t, b)
		c.subscribe(c.open("t", 0).Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40})
		keepAlive(writeTimeout+watchInterval, p, c)
		requireClosed(metrics.ClosedSlow, 1)
		synctest.Wait()
		require.EqualValues(t, 1, stat(b, "connections"))
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		require.Error(t, b.Server.Shutdown(ctx))
		requireClosed(metrics.ClosedDrain, 1)
		var all uint64
		for why := range metrics.ClosingNames {
			all += m.Closed(metrics.Closing(why))
		}
		require.Equal(t, uint64(5), all)
		require.Zero(t, m.Closed(metrics.ClosedUnknown))
	})
}

// Bytes and records that leave are those of the partition that they came from.
func TestMetricsCountDeliveriesByPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		o := p.open("t", 0)
		p.publish(o.Handle, protocol.LevelTopic, "a", "b", "c")
		p.publish(o.Handle, protocol.LevelTopic, "d")
		p.subscribe(o.Handle, 1, protocol.Subscribe{From: protocol.Start, HasTo: true, To: protocol.End, Credit: 1 << 20})
		d := p.deliver()
		topic, err := b.Broker.Topic("t")
		require.NoError(t, err)
		f := topic.Partitions()[0].Flow()
		require.Equal(t, uint64(4), f.Records.Load())
		require.Equal(t, uint64(2), f.Batches.Load())
		require.Equal(t, uint64(4), f.SentRecords.Load())
		require.Equal(t, uint64(d.size), f.SentBytes.Load())
		require.Equal(t, uint64(4), stat(b, "records_sent"))
		require.Equal(t, uint64(d.size), stat(b, "bytes_sent"))
	})
}
