package queue

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// TestPrioritySpansAreBounded: what finds no room is of the normal lane, nothing is lost, and when others are
// settled there is room again. A machine that is restored in between and replays has the same account.
func TestPrioritySpansAreBounded(t *testing.T) {
	c := Config{Visibility: 1e9, MaxInFlight: 1 << 30, ConsumerInFlight: 1 << 30}
	q := New(1, 0, c)
	end := uint64(0)
	for range MaxSpans {
		require.True(t, q.Lane(end, end+1, protocol.LaneHigh))
		end += 2 // high, normal, high, …
	}
	require.LessOrEqual(t, cap(q.spans), MaxSpans+MaxSpans/4)
	q.Extend(end)
	require.True(t, q.Lane(end, end+5, protocol.LaneNormal))
	for range 3 {
		require.False(t, q.Lane(end, end+1, protocol.LaneHigh))
		end += 2
		q.Extend(end)
	}
	require.Len(t, q.spans, MaxSpans)
	shadow, err := Restore(q.AppendSnapshot(nil), c)
	require.NoError(t, err)

	var settled protocol.SettleRecord
	got := make(map[uint64]bool)
	high := 0
	for len(got) < 20_000 { // the rest in one piece
		rec := protocol.LeaseRecord{Generation: 1}
		q.Lease(LeaseRequest{Consumer: 7, Holder: "w", Credit: 100_000}, 5, &rec, &settled)
		require.NotEmpty(t, rec.Grants)
		shadow.ApplyLease(&rec, 5)
		done := protocol.SettleRecord{Generation: 1}
		for _, g := range rec.Grants {
			for o := g.Base; o < g.End(); o++ {
				require.False(t, got[o])
				got[o] = true
				if o%2 == 0 && o < 2*MaxSpans {
					high++
				}
			}
			require.NoError(t, q.Settle(7, &protocol.SettleItem{Verb: protocol.SettleAck, Lease: g.Lease, Base: g.Base, Records: g.Records}, 6, &done))
		}
		shadow.ApplySettle(&done, 6)
		require.Equal(t, q.Counts(), shadow.Counts())
	}
	require.Greater(t, high, len(got)/2, "higher lanes still come first")
	counts := q.Counts()
	require.True(t, counts.Balanced())
	q.Trim(end)
	for range q.pruneBackoff + 1 {
		q.Lane(end, end+1, protocol.LaneHigh)
		end += 2
		q.Extend(end)
	}
	require.True(t, q.Lane(end, end+1, protocol.LaneHigh), "there is room again")
	counts = q.Counts()
	require.True(t, counts.Balanced())
}
