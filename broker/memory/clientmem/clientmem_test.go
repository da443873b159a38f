package clientmem

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestEachPriorityHasAReserve(t *testing.T) {
	b := New(6400, func() int64 { return 0 })
	for _, p := range []Priority{NewClient, Connected, Settling} {
		require.NoError(t, b.Admit(p))
		b.Add(b.Room(p))
		require.ErrorIs(t, b.Admit(p), protocol.Throttled)
	}
	require.EqualValues(t, 5400, b.Used())
	require.EqualValues(t, 3, b.Refusals())
	require.NoError(t, Unlimited().Admit(Settling))
}

func TestClientsAndStateShareTheMemoryLimit(t *testing.T) {
	for state, limit := range map[int64]int64{0: 600, 300: 300, 700: 200} {
		require.Equal(t, limit, New(800, func() int64 { return state }).Limit())
	}
	for used, borrowed := range map[int64]int64{300: 0, 400: 100, 700: 300} {
		b := New(800, func() int64 { return 0 })
		b.Add(used)
		require.Equal(t, borrowed, b.Borrowed())
	}
}

func TestBuffersTakeOnlyMemoryThatClientsDoNotNeed(t *testing.T) {
	b := New(64<<20, func() int64 { return 0 })
	share := int(b.Limit() / bufferDivisor)
	require.True(t, b.Reserve(share))
	require.False(t, b.Reserve(1))
	require.EqualValues(t, share, b.Used())
	b.Release(share)
	require.Zero(t, b.Used())

	b.Add(b.Limit() / 2)
	require.False(t, b.Reserve(1))
	require.False(t, Unlimited().Reserve(maxBufferBytes+1))
}
