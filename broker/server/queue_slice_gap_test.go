package server_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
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
