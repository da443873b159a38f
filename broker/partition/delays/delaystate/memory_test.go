package delaystate

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestShrinkKeepsTheTicketsAndReleasesThePeak(t *testing.T) {
	const peak, second = 3 * releaseCap, int64(1e9)
	var b Book
	for i := uint64(1); i <= peak; i++ {
		b.Add(Ticket{Index: i, Carried: peak + i, Due: int64(i) * second, Size: 10})
	}
	for i := uint64(1); i <= peak; i++ {
		if i%1000 != 0 {
			b.Cancel(i)
		}
	}
	firing := b.Take(1000*second, 1, nil)
	require.Len(t, firing, 1)
	tickets := b.List(0, 0, peak, nil)
	require.Greater(t, b.Memory(), int64(releaseCap*entryMemory), "the free entries count")

	b.Shrink()
	require.Len(t, b.wheel.chunks, 2)
	require.EqualValues(t, emptyWheelMemory+len(tickets)*TicketMemory, b.Memory())
	b.Return(firing[0].Index)
	require.Equal(t, tickets, b.Take(peak*second, peak, nil))
}
