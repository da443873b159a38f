package server_test

import (
	"fmt"
	"io"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// sendStamped produces one message with the given timestamp and returns the frame that a consumer must get.
func (c *hermit) sendStamped(timestamp uint64, key, payload string) []byte {
	c.t.Helper()
	f := legacyFrame(key, payload, 1)
	protocol.HeaderOf(f).SetTimestamp(timestamp)
	_, err := c.nc.Write(f)
	require.NoError(c.t, err)
	status, offset := c.ack()
	require.Zero(c.t, status)
	protocol.HeaderOf(f).SetOffset(offset)
	return f
}

// expect reads exactly the given frames.
func (c *hermit) expect(frames ...[]byte) {
	c.t.Helper()
	for _, want := range frames {
		got := make([]byte, len(want))
		_, err := io.ReadFull(c.nc, got)
		require.NoError(c.t, err)
		require.Equal(c.t, want[:protocol.HeaderSize], got[:protocol.HeaderSize])
		require.True(c.t, string(want) == string(got), "the message at offset %d is altered", protocol.HeaderOf(want).Offset())
	}
}

func TestHermitConsumersGetTheProducersTimestampAndNativeOnesTheAppendTime(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := dialHermit(t, b.Addr(), produceHello("t", 0))
		var sent [][]byte
		var appended []uint64
		for i, timestamp := range []uint64{1234567890123456789, 0, math.MaxUint64, 1, uint64(b.Now().Add(time.Hour).UnixNano())} {
			testenv.Sleep(time.Second)
			sent = append(sent, p.sendStamped(timestamp, strings.Repeat("k", i*16_370), strings.Repeat("v", 1+i*100_000)))
			appended = append(appended, uint64(b.Now().UnixNano()))
		}
		require.NoError(t, commitHermit(t, b.Addr(), "g", "t", 3))
		for _, clean := range []bool{false, true} {
			b.Restart(clean)
			dialHermit(t, b.Addr(), consumeHello("all", "t")).expect(sent...)
			dialHermit(t, b.Addr(), consumeHello("g", "t")).expect(sent[3:]...)

			native := connect(t, b)
			native.subscribe(native.open("t", 0).Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 30})
			_, runs := native.collect(0, len(sent))
			var times []uint64
			for _, run := range runs {
				for _, f := range run.frames {
					require.Zero(t, f.Prelude().Flags&^protocol.FlagDeliverAt, "released clients refuse flags that they do not know")
					for it := protocol.Records(f); it.Next(); {
						r := &it.Record
						require.True(t, string(r.Key)+string(r.Value) == string(sent[r.Offset][protocol.HeaderSize:]))
						require.Nil(t, r.Headers)
						times = append(times, r.Timestamp)
					}
				}
			}
			require.Equal(t, appended, times)
			offset, err := partition(t, b, "t", 0).Reader().Stretch(false).Resolve(protocol.Position{Kind: protocol.PositionTime, Value: appended[2]})
			require.NoError(t, err)
			require.Equal(t, uint64(2), offset)
		}
	})
}

func TestHermitTimestampsSurviveCompaction(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		connect(t, b).create("t", protocol.Setting{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)},
			protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10})
		p := dialHermit(t, b.Addr(), produceHello("t", 0))
		var kept [][]byte
		for i := range uint64(20) {
			p.sendStamped(i, "replaced", strings.Repeat("x", 20_000))
			kept = append(kept, p.sendStamped(1000+i, fmt.Sprint(i), "kept"))
		}
		kept = append(kept, p.sendStamped(7, "replaced", "latest"), p.sendStamped(8, "seal", strings.Repeat("x", 70_000)))
		b.Broker.Tend(t.Context())
		require.NoError(t, partition(t, b, "t", 0).Compaction().Soon())
		testenv.Sleep(time.Second) // compaction is paced
		b.Restart(true)
		dialHermit(t, b.Addr(), consumeHello("g", "t")).expect(kept...)
	})
}

// Opaque frames of earlier versions have no timestamp, and the deliverAt of a delayed message is none.
func TestHermitConsumersGetTheAppendTimeOfOtherOpaqueFrames(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		handle := p.open("t", 0).Handle
		plain, err := protocol.AppendOpaque(nil, nil, []byte("v"), 1)
		require.NoError(t, err)
		overdue := legacyFrame("", "v", 1)
		protocol.HeaderOf(overdue).SetTimestamp(5)
		delayed, err := protocol.AppendLegacy(nil, overdue) // from a native client it is a delayed message
		require.NoError(t, err)
		c := dialHermit(t, b.Addr(), consumeHello("g", "t"))
		for _, f := range [][]byte{plain, delayed} {
			before := uint64(b.Now().UnixNano())
			p.write(run(protocol.LevelTopic, handle, 0, f))
			_, refused := p.ack(handle)
			require.Nil(t, refused)
			got := make([]byte, protocol.HeaderSize+1)
			_, err := io.ReadFull(c.nc, got)
			require.NoError(t, err)
			require.GreaterOrEqual(t, protocol.HeaderOf(got).Timestamp(), before)
		}
	})
}
