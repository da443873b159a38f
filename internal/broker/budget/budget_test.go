package budget

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestAccountsAddUpAndCloseReturnsTheirBytes(t *testing.T) {
	b := New(Unlimited)
	first, second := b.Open(1, "a"), b.Open(1, "a")
	first.Set(IDs, 100)
	first.Set(IDs, 70)
	second.Add(Leases, 20)
	second.Add(Leases, -5)
	require.EqualValues(t, 85, b.Used())

	first.Close()
	first.Close()
	first.Set(Delays, 1000)
	require.EqualValues(t, 15, b.Used())
	second.Close()
	require.Zero(t, b.Used())
	require.Empty(t, b.topics)
}

func TestOneTopicLeavesRoomForTheNext(t *testing.T) {
	b := New(1600)
	first, sibling, other := b.Open(1, "a"), b.Open(1, "a"), b.Open(2, "b")
	require.EqualValues(t, 1200, first.Room())
	require.NoError(t, first.Admit(IDs, 1200))
	first.Set(IDs, 1200)

	err := sibling.Admit(Delays, 1)
	require.ErrorIs(t, err, protocol.Quota)
	require.ErrorContains(t, err, Setting)
	require.EqualValues(t, 1, b.Refusals(Delays))
	require.NoError(t, sibling.Admit(IDs, 0), "duplicates add nothing")
	require.EqualValues(t, 300, other.Room())

	first.Set(IDs, 5000) // replay is never refused
	require.Zero(t, other.Room())
	first.Set(IDs, 0)
	require.NoError(t, sibling.Admit(Delays, 1))
}
