package queue

import (
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

func TestOrderedKeysFlowPastHotKey(t *testing.T) {
	c := wide()
	c.Ordered = true
	q := New(1, 0, c)
	hot := uint64(1_000_000)
	if raceEnabled || testing.Short() {
		hot = 3 * MaxAside
	}
	q.Extend(hot + 5)
	looked := 0
	request := LeaseRequest{Consumer: 1, Credit: 16, Term: 1, Key: func(o uint64) (uint64, bool) { looked++; return max(o, hot-1), true }}
	var rec protocol.LeaseRecord
	var settled protocol.SettleRecord
	var grants []protocol.Grant
	for more := true; more; {
		looked = 0
		more = q.Lease(request, Filter{}, 0, &rec, &settled) == MetScanLimit
		require.LessOrEqual(t, looked, MaxAside+16, "one call does a bounded amount of work")
		grants = append(grants, rec.Grants...)
	}
	require.Len(t, grants, 2)
	require.Equal(t, []uint64{0, hot, hot + 5}, []uint64{grants[0].Base, grants[1].Base, grants[1].End()})
	for g, want := grants[0], uint64(1); want < 1000; want++ {
		say(t, q, 1, protocol.SettleRelease, g, 0, 0)
		q.Lease(request, Filter{}, 0, &rec, &settled)
		require.Equal(t, g.Base, rec.Grants[0].Base, "a returned message keeps its place")
		say(t, q, 1, protocol.SettleAck, rec.Grants[0], 0, 0)
		q.Lease(request, Filter{}, 0, &rec, &settled)
		require.Len(t, rec.Grants, 1)
		g = rec.Grants[0]
		require.Equal(t, want, g.Base)
	}
}

func TestOrderedWaitListStaysSorted(t *testing.T) {
	r := rand.New(rand.NewPCG(soak.Seed(t), 3))
	q, l := New(1, 0, Config{Ordered: true}), new(waitList)
	want := []uint64{}
	for step := range uint64(20_000) {
		offset := chunkSize/2 + step/8 + r.Uint64N(300)
		if len(want) > 100 && r.IntN(3) == 0 {
			offset = want[0]
		}
		if i, found := slices.BinarySearch(want, offset); found {
			q.removeWaiting(offset, offset+1)
			want = slices.Delete(want, i, i+1)
		} else {
			q.addWaiting(l, offset, offset+1)
			want = slices.Insert(want, i, offset)
		}
		require.True(t, l.count == len(want) && (l.count == 0 || l.first() == want[0]), "step %d", step)
	}
}

func TestPrefetchStopsAtALastAttempt(t *testing.T) {
	for _, ordered := range []bool{false, true} {
		c := plain()
		c.MaxAttempts, c.Ordered = 2, ordered
		q := New(1, 0, c)
		q.Extend(3)
		var rec protocol.LeaseRecord
		var settled protocol.SettleRecord
		request := LeaseRequest{Consumer: 1, Credit: 3, Term: 1, Key: func(o uint64) (uint64, bool) { return o, true }}
		require.Zero(t, q.Lease(request, Filter{Prefetch: true}, 0, &rec, &settled))
		id := rec.Grants[0].Lease
		say(t, q, 1, protocol.SettleRelease, protocol.Grant{Lease: id, Base: 0, Records: 1}, 0, 0)
		say(t, q, 1, protocol.SettleNack, protocol.Grant{Lease: id, Base: 1, Records: 1}, 0, 0)
		say(t, q, 1, protocol.SettleRelease, protocol.Grant{Lease: id, Base: 2, Records: 1}, 0, 0)

		require.Equal(t, MetLastAttempt, q.Lease(request, Filter{Prefetch: true}, 0, &rec, &settled))
		require.Equal(t, []protocol.Grant{{Lease: id + 1, Base: 0, Records: 1, Attempt: 1}}, rec.Grants)
		request.Credit = 1
		require.Equal(t, MetLastAttempt, q.Lease(request, Filter{}, 0, &rec, &settled))
		require.Equal(t, []protocol.Grant{{Lease: id + 2, Base: 1, Records: 1, Attempt: 2}}, rec.Grants)
	}
}

func TestRefundCoversUnstartedMessages(t *testing.T) {
	for name, away := range map[string]int64{"leased": 0, "retrying": 3 * second / 2, "ready": 10 * second} {
		t.Run(name, func(t *testing.T) {
			q := New(1, 0, plain())
			q.Extend(7)
			take(q, 1, 1, 0)
			started := take(q, 1, 3, 0)[0]
			take(q, 1, 2, 0)
			take(q, 2, 1, 0)
			q.Disconnect(1, 0, second, second)
			tick(q, min(away, second))
			replayed, err := Restore(q.AppendSnapshot(nil), plain())
			require.NoError(t, err)
			tick(q, away)

			var rec protocol.SettleRecord
			q.ReleaseAfter(1, started.Lease, started.Base+1, away, &rec)
			q.ReleaseAfter(1, started.Lease, started.Base+1, away, &rec) // the answer was lost
			replayed.ApplySettle(&rec, away)
			for _, q := range []*Queue{q, replayed} {
				items, _ := q.Peek(protocol.StateAny, 0, math.MaxInt, nil)
				var attempts []uint16
				for _, it := range items {
					attempts = append(attempts, it.Attempts)
					require.True(t, it.Attempts > 0 || it.State == protocol.StateReady)
				}
				require.Equal(t, []uint16{1, 1, 0, 0, 0, 0, 1}, attempts)
			}
		})
	}
}

func TestSnapshotRestoresAfterARefundedMessageIsAcked(t *testing.T) {
	q := New(1, 0, plain())
	q.Extend(2)
	take(q, 1, 1, 0)
	tick(q, 30*second)
	var rec protocol.SettleRecord
	q.ReleaseAfter(1, 0, 0, 30*second, &rec)
	stale := maps.Clone(q.history)
	require.Len(t, stale, 1)
	again := take(q, 2, 1, 30*second)[0]
	require.EqualValues(t, 1, again.Attempt)
	say(t, q, 2, protocol.SettleAck, again, 0, 30*second)
	require.Empty(t, q.history)

	want := q.AppendSnapshot(nil)
	q.history = stale // a checkpoint that kept the entry still opens
	restored, err := Restore(q.AppendSnapshot(nil), plain())
	require.NoError(t, err)
	require.Equal(t, want, restored.AppendSnapshot(nil))
}

func TestRefundHappensOnce(t *testing.T) {
	q := New(1, 0, plain())
	q.Extend(1)
	take(q, 1, 1, 0)
	tick(q, 30*second)
	var rec protocol.SettleRecord
	q.ReleaseAfter(1, 0, 0, 30*second, &rec)
	say(t, q, 2, protocol.SettleNack, take(q, 2, 1, 30*second)[0], 0, 30*second)
	q.ReleaseAfter(1, 0, 0, 30*second, &rec)
	require.EqualValues(t, 2, take(q, 2, 1, 30*second)[0].Attempt)
}
