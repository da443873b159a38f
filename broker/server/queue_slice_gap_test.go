package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestDistantSlicesOfABatchAreReadSeparately(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const size = 1000
		_, p, h := queueOn(t)
		p.publishTexts(h, 100, 100, size)
		p.queueSubscribe(h, 1, "q", 100)
		_, runs := p.collectHandouts(100)
		var want []string
		for _, offset := range []int{1, 5, 90} {
			release := protocol.SettleItem{Verb: protocol.SettleRelease, Lease: runs[0].grants[0].Lease, Base: uint64(offset), Records: 1}
			require.Empty(t, p.settle(1, release))
			want = append(want, listed(offset, 1, size)...)
		}
		p.credit(1, 100)
		list, runs := p.collectHandouts(len(want))
		require.Equal(t, want, list)
		require.Len(t, runs, 2)
		require.Len(t, runs[0].grants, 2)
	})
}

func TestCompactedBatchIsSentOnceForDistantGrants(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, _ := queueOn(t, protocol.Setting{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)},
			protocol.Setting{ID: protocol.SettingSegmentAge, Value: 1000})
		var keyed protocol.Batch
		for i, text := range texts(0, 100, 1000) {
			require.NoError(t, keyed.Add([]byte{byte(i % 90)}, []byte(text), nil))
		}
		require.Nil(t, p.sendFrames(keyed.Seal()))
		testenv.Sleep(time.Minute) // the segment is sealed and compacted
		p = connect(t, b)
		p.queueSubscribe(p.open("t", 0).Handle, 1, "q", 90)
		_, runs := p.collectHandouts(90)
		for _, offset := range []uint64{20, 50, 80} {
			release := protocol.SettleItem{Verb: protocol.SettleRelease, Lease: runs[0].grants[0].Lease, Base: offset, Records: 1}
			require.Empty(t, p.settle(1, release))
		}
		p.credit(1, 100)
		d := p.handout()
		require.Equal(t, protocol.LayoutSparse, d.frames[0].Prelude().Layout)
		require.Len(t, d.grants, 3)
	})
}
