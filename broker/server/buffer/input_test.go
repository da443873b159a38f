package buffer

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestInputAdaptsItsSizeToReads(t *testing.T) {
	var in Input
	pool := New(64<<20, 0)
	in.Init(pool)
	after := func(reads, bytes int) int {
		for range reads {
			in.Filled(min(bytes, len(in.Space())))
			in.Discard(len(in.Bytes()))
			require.True(t, in.Room())
		}
		return len(in.Space())
	}
	require.Equal(t, Small, after(3, Small), "until it is allowed more")
	in.Allow(1 << 20)
	require.Equal(t, Small, after(2*shrinkAfter, 64))
	require.Equal(t, Busy, after(1, Small))
	require.Equal(t, Small, after(2*shrinkAfter, 64))
	require.Equal(t, 1<<20, after(10, 8<<20))
	in.Drop()
	require.Zero(t, pool.Used())
}
