package budget

import (
	"encoding/binary"
	"math"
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

func TestTheBacklogsOfATopicTogetherLeaveAQuarterOfItsRoom(t *testing.T) {
	b := New(1600)
	first, second := b.Open(1, "a"), b.Open(1, "a")
	require.EqualValues(t, 900, first.BacklogRoom())
	first.Set(Keys, 600)
	require.EqualValues(t, 300, second.BacklogRoom())
	second.Set(Priorities, 300)
	require.Zero(t, first.BacklogRoom())
	require.NoError(t, first.Admit(IDs, 300))
	first.Set(IDs, 300)
	require.Zero(t, second.BacklogRoom())
}

func TestDefaultIsHalfOfWhatTheLogsLeave(t *testing.T) {
	require.EqualValues(t, 400, Default(800, 0))
	require.EqualValues(t, 300, Default(800, 200))
	require.EqualValues(t, 100, Default(800, 900))
}

func TestOverdrawnNeedsAFullTopicAndAQuarterOfTheBudget(t *testing.T) {
	const mib = 1 << 20
	b := New(16 * mib)
	large, small := b.Open(1, "a"), b.Open(1, "a")
	small.Set(Leases, OverdraftFloor)
	large.Set(Leases, 5*mib)
	require.False(t, large.Overdrawn(Leases), "the topic has room")
	large.Set(IDs, 20*mib)
	require.True(t, large.Overdrawn(Leases))
	require.False(t, small.Overdrawn(Leases), "every partition makes progress")
	large.Set(Leases, 3*mib)
	require.False(t, large.Overdrawn(Leases), "other state has filled the budget")
}

func TestLargestAndPercent(t *testing.T) {
	b := New(1000)
	first, second := b.Open(1, "a"), b.OpenReserve(2, "b")
	first.SetSizes(Sizes{IDs: 100, Keys: 10})
	second.SetSizes(Sizes{Delays: 250, IDs: 50})
	require.Equal(t, []User{{"b", Delays, 250}, {"a", IDs, 100}}, b.Largest(2))
	require.Equal(t, TopicUsage{Name: "b", Bytes: 300, Limit: (1000 - 110) / 4 * 3}, b.LargestTopic())
	require.EqualValues(t, 300, b.Reserved())
	require.Equal(t, 51, b.Percent())
	second.Add(Delays, second.Room())
	require.InDelta(t, 100, b.Percent(), 1)
	second.Add(Delays, 100)
	require.Equal(t, 100, b.Percent())
}

func TestReportRoundTrip(t *testing.T) {
	sent := Report{Free: -5, Coordinator: 7, Led: []Led{{Topic: math.MaxUint64, Partition: 3, Sizes: Sizes{IDs: 1 << 40, Partitions: 9}}}}
	encoded := sent.AppendTo(nil)
	var got Report
	require.NoError(t, got.Decode(encoded))
	require.Equal(t, sent, got)
	require.ErrorIs(t, got.Decode(encoded[:len(encoded)-1]), ErrReport)

	binary.PutVarint(encoded[2:], int64(Kinds)+1) // as a later release with one more kind would send it
	require.NoError(t, got.Decode(binary.AppendVarint(encoded, 100)))
	require.EqualValues(t, 109, got.Led[0].Sizes[Partitions])
}

func TestAFullTopicGetsConsumersBesideAnotherTopic(t *testing.T) {
	const mib = 1 << 20
	b := New(400 * mib)
	full, other := b.Open(1, "a"), b.Open(2, "b")
	full.Set(IDs, 300*mib)
	other.Set(IDs, 75*mib)
	for _, kind := range []Kind{Groups, Queues, Partitions} {
		require.True(t, full.Fits(kind, 3<<10))
		require.NoError(t, full.Admit(kind, 3<<10))
		require.NoError(t, b.Admit(1, "a", kind, 3<<10))
	}
	require.False(t, full.Fits(IDs, 1))

	const third = 25 * mib / 8 * 7 / 3 // of seven eighths of what was free
	full.SetSizes(Sizes{IDs: 300 * mib, Groups: third, Queues: third, Partitions: third})
	require.ErrorContains(t, full.Admit(Groups, 3<<10), "partitions, queues and groups")
	require.True(t, other.Fits(Groups, 3<<10))
}

func TestExpectedStateCountsUntilItIsReported(t *testing.T) {
	b := New(1600)
	loading, other := b.Open(1, "a"), b.Open(2, "b")
	loading.Expect(Sizes{IDs: 700, Priorities: 100})
	require.EqualValues(t, 600, other.Room())
	require.EqualValues(t, 1200, loading.Room(), "its own reserve does not keep it from loading priorities")
	require.EqualValues(t, 900, loading.BacklogRoom())

	loading.Add(Priorities, 60)
	require.EqualValues(t, 800, b.Used())
	require.EqualValues(t, 740, b.Reserved())
	loading.Set(IDs, 750)
	require.EqualValues(t, 850, b.Used())
	loading.Expect(Sizes{})
	require.EqualValues(t, 810, b.Used())

	loading.Expect(Sizes{Delays: 5})
	loading.Close()
	require.Zero(t, b.Used())
	require.Zero(t, b.Reserved())
	require.Equal(t, Sizes{IDs: 750, Priorities: 60, Delays: 5}, loading.LastSizes())
}
