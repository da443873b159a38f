package server_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
)

// stuckInside has a consumer take the beginning of a message of 3 MiB and no more, while retention removes its
// segment and those behind it. It returns where the topic begins then.
func stuckInside(t *testing.T, begin func(b *brokertest.Broker, h uint32)) (b *brokertest.Broker, start uint64) {
	t.Helper()
	b = startBroker(t, brokertest.Options{Broker: func(o *broker.Options) { o.Upkeep = time.Hour }})
	p := connect(t, b)
	p.create("t", floor(protocol.LevelWritten), protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 1 << 20},
		protocol.Setting{ID: protocol.SettingRetentionBytes, Value: 2 << 20}, protocol.Setting{ID: protocol.SettingMaxMessageBytes, Value: 16 << 20})
	h := p.open("t", 0).Handle
	p.publish(h, protocol.LevelTopic, letters(0))
	begin(b, h)
	requireSettled(t, func() bool { return partition(t, b, "t", 0).Flow().SentBytes.Load() > 0 }, "the message is being sent")
	for i := uint64(1); i < 12; i++ {
		p.publish(h, protocol.LevelTopic, letters(i))
	}
	for range 4 { // checkpoints first, then what they have made superfluous
		b.Broker.Tend(t.Context())
	}
	require.Less(t, stat(b, "bytes_out"), uint64(len(letters(0))))
	start = partition(t, b, "t", 0).PartLog().Start()
	require.Greater(t, start, uint64(4))
	return b, start
}

// letters is the message of an offset.
func letters(offset uint64) string {
	size := 600 << 10
	if offset == 0 {
		size = 3 << 20
	}
	return strings.Repeat(string(rune('a'+offset)), size)
}

// TestRetentionDuringASendLeavesTheMessageWhole: a subscriber receives the whole message and then a valid
// frame, even if retention removes the segment during the send.
func TestRetentionDuringASendLeavesTheMessageWhole(t *testing.T) {
	t.Run("stream", func(t *testing.T) {
		onEachNetwork(t, func(t *testing.T) {
			var c *peer
			_, start := stuckInside(t, func(b *brokertest.Broker, _ uint32) {
				c = tiny(t, b)
				c.subscribe(c.open("t", 0).Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40})
			})
			next := uint64(0)
			for {
				head, body := c.frame()
				if head.Magic() == protocol.MagicResponse {
					e := c.refused(head, body)
					require.Equal(t, protocol.OffsetOutOfRange, e.Code)
					require.Equal(t, start, e.From, "it is told where the topic goes on")
					break
				}
				d := c.runOf(head)
				for _, f := range d.frames {
					for it := protocol.Records(f); it.Next(); next++ {
						require.Equal(t, next, it.Record.Offset)
						require.True(t, letters(next) == string(it.Record.Value), "message %d is altered", next)
					}
				}
			}
			require.Positive(t, next)
			require.Less(t, next, start)
		})
	})
	t.Run("legacy", func(t *testing.T) {
		onEachNetwork(t, func(t *testing.T) {
			var c *hermit
			b, start := stuckInside(t, func(b *brokertest.Broker, _ uint32) { c = narrowHermit(t, b, "g", "t") })
			for _, want := range []uint64{0, start, start + 1} { // it skips what was removed
				offset, _, payload, _ := c.frame()
				require.Equal(t, want, offset)
				require.True(t, letters(want) == payload, "message %d is altered", want)
			}
			offset, _, payload, _ := dialHermit(t, b.Addr(), consumeHello("g", "t")).frame()
			require.Equal(t, start, offset, "the next connection goes on with the first that is there")
			require.True(t, letters(start) == payload)
		})
	})
}
