package clientmem

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// twoAccounts returns a budget of 6400 bytes, two accounts and what each holds.
func twoAccounts(state int64) (b *Budget, first, second *Account, held *[2]int64) {
	b, held = New(0, func() int64 { return state }), new([2]int64)
	b.SetMemoryLimit(6400)
	first = b.Open(1, func() int64 { return held[0] }, nil)
	second = b.Open(1, func() int64 { return held[1] }, nil)
	return b, first, second, held
}

func TestBuffersGetWhatStateClientsAndOtherBuffersLeave(t *testing.T) {
	b, first, _, held := twoAccounts(3000)
	b.Add(1000)
	held[1] = 600
	require.True(t, first.Fits(1000))
	require.False(t, first.Fits(1001))
	require.True(t, first.FitsLarge(1800))
	require.False(t, first.FitsLarge(1801))
	require.False(t, first.FitsDelivery(1801))

	held[1] = 0
	require.False(t, first.FitsLarge(5000))
	require.True(t, first.FitsDelivery(5000), "alone, any stored message can be delivered")
}

func TestOneAccountCannotStopAnother(t *testing.T) {
	_, first, second, held := twoAccounts(3000)
	held[0] = 9000
	require.False(t, first.Fits(1))
	require.True(t, second.Fits(100))
	require.False(t, second.Fits(101))
}

func TestBuffersThatCameFirstLeaveLessToClientsAndState(t *testing.T) {
	b, _, _, held := twoAccounts(0)
	held[0] = 4000
	require.EqualValues(t, 2400, b.Limit())
	require.EqualValues(t, 800, b.Borrowed())
}

func TestALimitAboveTheDefaultIsNotReduced(t *testing.T) {
	b, _, _, _ := twoAccounts(6400)
	require.True(t, b.Open(2*protocol.MaxInflight, func() int64 { return 0 }, nil).Fits(protocol.MaxInflight))
}

func TestRefusalsAreProblemsForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, first, _, _ := twoAccounts(0)
		require.Empty(t, b.Problems())
		require.ErrorIs(t, first.Refuse(), protocol.Throttled)
		require.ErrorIs(t, b.Refuse(), protocol.Throttled)
		require.Len(t, b.Problems(), 2)
		time.Sleep(RefusalReported)
		require.Empty(t, b.Problems())
		b.Add(b.Limit())
		require.Len(t, b.Problems(), 1, "it is full, although no client has asked")
	})
}

func TestLargeDeliveriesAndOtherWorkTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, reader, producers, held := twoAccounts(4400)
		held[1] = 1000
		require.True(t, producers.Fits(200))
		require.False(t, reader.FitsDelivery(1500))
		held[1] = 500
		require.False(t, producers.FitsLarge(200), "what they free is kept for the delivery")
		require.True(t, reader.FitsDelivery(1500))

		time.Sleep(precedenceTime)
		held[1] = 1000
		require.False(t, reader.FitsDelivery(1500))
		require.True(t, producers.Fits(200))
	})
}
