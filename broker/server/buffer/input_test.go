package buffer

import (
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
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

func TestTheDefaultBudgetOfASmallContainerReadsTheLargestFrame(t *testing.T) {
	const memoryLimit = 96 << 20
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(memoryLimit))
	read := func(in *Input, size int) bool {
		for len(in.Bytes()) < size && in.Room() {
			in.Filled(len(in.Space()))
		}
		return len(in.Bytes()) >= size
	}
	pool := New(memoryLimit/4, 0)
	first, second := &Input{pool: pool}, &Input{pool: pool}
	first.Space()[0] = 7
	require.True(t, read(first, protocol.MaxDataFrame))
	require.EqualValues(t, 7, first.Bytes()[0])
	require.Zero(t, pool.Used(), "the other connections keep the budget")
	require.False(t, read(second, 20<<20), "one at a time")
	first.Drop()
	require.True(t, read(second, 20<<20))
	second.Drop()
	require.Zero(t, pool.Used())
	require.False(t, read(&Input{pool: New(1<<20, 0)}, 2<<20), "a budget that was set lower")
}

func TestASmallContainerKeepsTheDefaultRoomForDeliveries(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(192 << 20))
	require.EqualValues(t, 32<<20, New(48<<20, 0).OutLimit())
	require.EqualValues(t, 2<<20, New(16<<20, 0).OutLimit(), "an operator has chosen less")
}
