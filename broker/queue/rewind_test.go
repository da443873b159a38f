package queue

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestRewindsKeepTheOtherMessagesTheCountsAndTheHistory(t *testing.T) {
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 1))
		var p Priorities
		const start = 3000
		q := p.New(1, start, Config{})
		end, unsettled := uint64(start), map[uint64]bool{}
		grow := func(from, to uint64) {
			for offset := from; offset < to; offset++ {
				unsettled[offset] = true
			}
			q.Extend(to)
			end = to
		}
		for range 5 {
			grow(end, end+rng.Uint64N(3000))
			for range 10 {
				base := rng.Uint64N(end)
				stop := min(end, base+rng.Uint64N(3000))
				q.ApplySettle(&protocol.SettleRecord{Items: []protocol.Settled{{Verb: protocol.SettledDead, Base: base, Records: uint32(stop - base)}}}, 0)
				for offset := base; offset < stop; offset++ {
					delete(unsettled, offset)
				}
			}
			historyEnd, history := q.History()
			want, _ := q.Unsettled(0, historyEnd)
			require.Equal(t, want, history)

			dead, from := q.Counts().Dead, rng.Uint64N(end)
			q = p.Rewind(q, from, end, Config{})
			restored, err := Restore(q.AppendSnapshot(nil), Config{})
			require.NoError(t, err)
			grow(from, end)
			restored.Extend(end)
			q.Shrink()

			counts := q.Counts()
			require.True(t, counts.Balanced() && counts.Filtered() == 0)
			require.Equal(t, counts, restored.Counts())
			require.Equal(t, dead, counts.Dead)
			got := map[uint64]bool{}
			for base, next := range q.UnsettledRanges(0, end) {
				for offset := base; offset < next; offset++ {
					got[offset] = true
				}
			}
			require.Equal(t, unsettled, got)
		}
	}
}

func TestWithdrawingARewindSkipsOnlyTheJobsThatHadFinished(t *testing.T) {
	var p Priorities
	q := newKeyed(t, func(*Config) {})
	q.Queue = p.New(1, 0, q.c)
	q.publish(0, 0, 0)
	q.finish(q.take(2))
	q.Queue = p.Rewind(q.Queue, 0, 3, q.c)
	q.Extend(3)
	q.SkipRepeats(0, 3)
	require.Equal(t, Withdrawals{Skipped: 2}, q.Withdrawals())
	require.Equal(t, []uint64{2}, q.take(9))
}
