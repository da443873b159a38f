package queue

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestALentKeyKeepsItsLimitAndCountsAsLeasable(t *testing.T) {
	for _, limit := range []int{1, 2} {
		q := newKeyed(t, func(c *Config) { c.KeyInFlight = int32(limit) })
		leasable := func() bool {
			ready, _ := q.Leasable(1)
			return ready != [protocol.Lanes]uint64{}
		}
		takePreferred := func() []uint64 {
			offsets, _ := q.takePreferring(5, span{base: 3, end: 5})
			return offsets
		}
		for range 5 {
			q.publish(7)
		}
		require.Len(t, q.take(5), limit)
		q.LendKey(0)
		require.Empty(t, takePreferred(), "a leased message lends nothing")

		lease, consumer := q.LeaseOf(0)
		snooze := protocol.SettleItem{Verb: protocol.SettleSnooze, Lease: lease, Records: 1, Millis: 1000}
		require.NoError(t, q.Settle(consumer, &snooze, q.now, new(protocol.SettleRecord)))
		require.Empty(t, takePreferred(), "nor does an ordinary snooze")
		q.LendKey(0)
		q.LendKey(0)
		require.True(t, leasable())
		require.Equal(t, []uint64{3}, takePreferred())
		require.False(t, leasable())
		q.end(protocol.SettleAck, 3)
		require.True(t, leasable())
		require.Equal(t, []uint64{4}, takePreferred())

		q.now += 2e9
		q.Tick(q.now, 10, nil, new(protocol.SettleRecord))
		require.Nil(t, q.tracker.lenders)
		require.Empty(t, takePreferred(), "the lender waits for the borrower")
		q.end(protocol.SettleAck, 4)
		require.Equal(t, []uint64{0}, takePreferred())
	}
}
