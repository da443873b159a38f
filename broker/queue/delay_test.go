package queue

import (
	"math"
	"math/rand/v2"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

const hour = 3600 * second

func TestRetryOfMillionMessagesDoesNotBlockReadyOnes(t *testing.T) {
	if raceEnabled {
		t.Skip("one goroutine")
	}
	c := wide()
	c.BackoffMin, c.BackoffMax, c.Jitter = hour, hour, 20
	q := New(1, 0, c)
	const failing = MaxLeasedRanges + 24_000
	q.Extend(failing + 10)
	var rec protocol.SettleRecord
	for now := int64(0); q.Counts().Retrying < failing; {
		for _, g := range take(q, 1, 1000, now) {
			for o := g.Base; o < g.End(); o, now = o+1, now+1e5 {
				rec.Items = rec.Items[:0]
				it := protocol.SettleItem{Verb: protocol.SettleNack, Lease: g.Lease, Base: o, Records: 1, Millis: protocol.BackoffMillis}
				if err := q.Settle(1, &it, now, &rec); err != nil {
					t.Fatal(err)
				}
				if pause, wait := q.c.backoff(1, o), int64(rec.Items[0].At)-now; wait < pause || wait > pause+pause/32 {
					t.Fatalf("offset %d waits %d ns instead of %d", o, wait, pause)
				}
			}
		}
		require.Less(t, q.leasedRanges, uint32(50_000))
	}
	require.Equal(t, uint32(10), take(q, 1, 100, 0)[0].Records)
	tick(q, 2*hour)
	require.GreaterOrEqual(t, q.Ready(), uint64(failing))
}

// sharing returns a queue that shares pauses, and the leases of its next 3,000 messages.
func sharing(t *testing.T) (*Queue, []protocol.Grant) {
	q := New(1, 0, wide())
	q.Extend(maxExactDelays + 3000)
	for range maxExactDelays {
		say(t, q, 1, protocol.SettleNack, take(q, 1, 1, 0)[0], math.MaxUint32-1, 0)
	}
	return q, take(q, 1, 3000, 0)
}

// Shared pauses are built in random order, cut by expiry, saved and restored; each message keeps its own state and time.
func TestRetrySharedDelaysKeepEachDueTime(t *testing.T) {
	r := rand.New(rand.NewPCG(soak.Seed(t), 2))
	q, grants := sharing(t)
	var singles []protocol.Grant
	for _, g := range grants {
		for o := g.Base; o < g.End(); o++ {
			singles = append(singles, protocol.Grant{Lease: g.Lease, Base: o, Records: 1})
		}
	}
	r.Shuffle(len(singles), func(i, j int) { singles[i], singles[j] = singles[j], singles[i] })
	due := map[uint64]uint64{}
	check := func(q *Queue) {
		items, _ := q.Peek(protocol.StateRetrying, maxExactDelays, math.MaxInt, nil)
		got := map[uint64]uint64{}
		for _, it := range items {
			got[it.Offset] = it.At
		}
		require.Equal(t, due, got)
		require.EqualValues(t, maxExactDelays+len(due), q.Counts().Retrying)
	}
	for i, g := range singles {
		if r.IntN(4) == 0 {
			say(t, q, 1, protocol.SettleAck, g, 0, 0)
			continue
		}
		due[g.Base] = say(t, q, 1, protocol.SettleNack, g, uint32(1000*(1+r.IntN(3))), 0).At
		if r.IntN(20) == 0 {
			var rec protocol.SettleRecord
			base := maxExactDelays + r.Uint64N(2990)
			q.Expire(base, base+10, 0, &rec)
			for o := base; o < base+10; o++ {
				delete(due, o)
			}
		}
		if i%500 == 0 {
			check(q)
			restored, err := Restore(q.AppendSnapshot(nil), wide())
			require.NoError(t, err)
			check(restored)
			q = restored
		}
	}
	require.Less(t, q.leasedRanges, uint32(maxExactDelays+100))
	for now := second; len(due) > 0; now += second / 2 {
		tick(q, now)
		for o, at := range due {
			if int64(at) <= now {
				delete(due, o)
			}
		}
		check(q)
	}
}

func TestSnapshotFixtureWithSharedDelaysOpens(t *testing.T) {
	body, err := os.ReadFile("testdata/snapshot-v2.bin")
	require.NoError(t, err)
	require.EqualValues(t, snapshotGaps, body[0])
	q, err := Restore(body, wide())
	require.NoError(t, err)
	require.Equal(t, protocol.QueueCounts{Accepted: 10, Retrying: 3, Acked: 7}, q.Counts())
	tick(q, 7*second)
	var offsets []uint64
	for _, g := range take(q, 1, 10, 7*second) {
		require.Equal(t, protocol.Grant{Lease: g.Lease, Base: g.Base, Records: 1, Attempt: 2}, g)
		offsets = append(offsets, g.Base)
	}
	require.Equal(t, []uint64{2, 5, 9}, offsets)
}
