package server_test

import (
	"math"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// taken is all memory that was ever allocated.
func taken() uint64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.TotalAlloc
}

// TestLimitsAnnouncedFrameSizesReserveNoMemory sends headers that announce the largest sizes there are, allowed and not,
// in both protocols, and not a byte of what they announce: all of them together take less than 8 MiB, also for a moment.
func TestLimitsAnnouncedFrameSizesReserveNoMemory(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		b := brokertest.Start(t)
		p := connect(t, b)
		p.create("t", protocol.Setting{ID: protocol.SettingMaxMessageBytes, Value: protocol.MaxMessageBytes})
		p.open("t", 0)
		var native, legacy [][]byte
		for _, size := range []uint32{protocol.MaxMessageBytes, protocol.MaxMessageBytes + 1, math.MaxUint32} {
			var h protocol.Header
			h.PutProduce(protocol.LevelTopic, 1, 0, size)
			native = append(native, h[:])
			for _, key := range []uint32{0, protocol.MaxKey, math.MaxUint32} {
				var l protocol.Header
				l.PutLegacy(0, 0, key, size, math.MaxUint32)
				legacy = append(legacy, l[:])
				l.PutLegacy(0, 0, key, size, 1)
				legacy = append(legacy, append([]byte(nil), l[:]...))
			}
		}
		var peers []*peer
		for range native {
			c := connect(t, b)
			c.open("t", 0)
			peers = append(peers, c)
		}
		var old []*hermit
		for range legacy {
			c := dialHermit(t, b.Addr(), produceHello("t", 0))
			_, err := c.nc.Write(legacyFrame("", "v", 1))
			require.NoError(t, err)
			c.ack() // it is served
			old = append(old, c)
		}
		before, read := taken(), stat(b, "bytes_in")
		for i, h := range native {
			peers[i].write(h)
		}
		for i, h := range legacy {
			_, err := old[i].nc.Write(h)
			require.NoError(t, err)
		}
		requireSettled(t, func() bool { return stat(b, "bytes_in") >= read+uint64((len(native)+len(legacy))*protocol.HeaderSize) })
		require.Less(t, taken()-before, uint64(8<<20))
		require.Equal(t, uint64(len(legacy)), partition(t, b, "t", 0).PartLog().Visible().Offset)
	})
}
