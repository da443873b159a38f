package queue

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func offsetsOf(grants []protocol.Grant) (offsets []uint64) {
	for _, g := range grants {
		for o := g.Base; o < g.End(); o++ {
			offsets = append(offsets, o)
		}
	}
	return offsets
}

// skipsSnapshot is a stored snapshot of version 3.
const skipsSnapshot = "03010003000602000081808080100000000000010303010100000101010200000000000000000200010102"

func TestSkipAcksMessagesAndSurvivesSnapshot(t *testing.T) {
	q := New(1, 0, plain())
	q.Lane(3, 6, protocol.LaneHigh)
	q.Skip(1, 2)
	q.Skip(2, 4)
	q.Skip(2, 4)
	q.Skip(5, 7)
	q.Extend(3)
	require.Equal(t, protocol.QueueCounts{Accepted: 3, Ready: 1, Acked: 2}, q.Counts())
	require.Equal(t, skipsSnapshot, hex.EncodeToString(q.AppendSnapshot(nil)))

	stored, err := hex.DecodeString(skipsSnapshot)
	require.NoError(t, err)
	restored, err := Restore(stored, plain())
	require.NoError(t, err)
	for _, q := range []*Queue{q, restored} {
		q.Extend(8)
		require.Equal(t, []uint64{4, 0, 7}, offsetsOf(take(q, 1, 10, 0)))
		require.Equal(t, protocol.QueueCounts{Accepted: 8, Leased: 3, Acked: 5}, q.Counts())
	}
}

func TestPauseStopsLeasing(t *testing.T) {
	q := New(1, 0, plain())
	q.Extend(2)
	held := take(q, 1, 1, 0)
	q.SetConfig(ConfigOf("t", &protocol.SubscriptionSpec{Settings: protocol.SubscriptionSettings{}.WithPaused(true)}))
	require.Empty(t, take(q, 1, 1, 0))
	ready, met := q.Leasable(1)
	require.Zero(t, ready)
	require.Equal(t, MetPause, met)
	say(t, q, 1, protocol.SettleAck, held[0], 0, 0)
	q.SetConfig(plain())
	require.Equal(t, []uint64{1}, offsetsOf(take(q, 1, 1, 0)))
}

func TestSkipTakesRangesInAnyOrder(t *testing.T) {
	q := New(1, 0, plain())
	q.Skip(8, 9)
	q.Skip(5, 6)
	q.Skip(1, 2)
	q.Skip(4, 8)
	q.Extend(10)
	require.Equal(t, []uint64{0, 2, 3, 9}, offsetsOf(take(q, 1, 10, 0)))
}
