package queue

import (
	"bytes"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// FuzzRestore: whatever Restore takes is a machine that works, and that it would write again the same.
func FuzzRestore(f *testing.F) {
	c := plain()
	q := New(3, 4000, c)
	f.Add(q.AppendSnapshot(nil))
	q.Lane(4010, 4020, protocol.LaneHigh)
	q.Extend(4500)
	var lease protocol.LeaseRecord
	var rec protocol.SettleRecord
	q.Lease(LeaseRequest{Consumer: 1, Holder: "a", Credit: 90, Term: 1}, Filter{}, 1, &lease, &rec)
	for i, verb := range []protocol.SettleVerb{protocol.SettleAck, protocol.SettleNack, protocol.SettleDead, protocol.SettleRelease, protocol.SettleNack} {
		g := lease.Grants[0]
		it := protocol.SettleItem{Verb: verb, Lease: g.Lease, Base: g.Base + uint64(i) + 1, Records: 1, Millis: uint32(i)}
		if err := q.Settle(1, &it, 1, &rec); err != nil {
			f.Fatal(err)
		}
	}
	f.Add(q.AppendSnapshot(nil))
	f.Add(every2nd(f, 10_000, protocol.SettleNack).AppendSnapshot(nil))
	f.Fuzz(func(t *testing.T, src []byte) {
		q, err := Restore(src, c)
		if err != nil {
			return
		}
		counts := q.Counts()
		if !counts.Balanced() || counts.Filtered() != 0 {
			t.Fatal("it does not balance")
		}
		again, err := Restore(q.AppendSnapshot(nil), c)
		if err != nil || again.Counts() != counts {
			t.Fatalf("it cannot be restored again: %v", err)
		}
		var lease protocol.LeaseRecord
		var rec protocol.SettleRecord
		q.Extend(q.End() + 10)
		q.Lease(LeaseRequest{Consumer: 1, Credit: 1000}, Filter{}, 5, &lease, &rec)
		for _, g := range lease.Grants {
			if err := q.Settle(1, &protocol.SettleItem{Verb: protocol.SettleNack, Lease: g.Lease, Base: g.Base, Records: g.Records}, 5, &rec); err != nil {
				t.Fatal(err)
			}
		}
		q.Tick(math.MaxInt64, 1000, nil, &rec)
		q.Peek(protocol.StateAny, 0, 1000, nil)
		rec.Items = rec.Items[:0]
		q.Expire(q.Floor(), min(q.Floor()+100_000, q.End()), 5, &rec)
		q.Bury(q.Floor(), min(q.Floor()+100_000, q.End()), "poison", &rec)
		if counts := q.Counts(); !counts.Balanced() || counts.Filtered() != 0 {
			t.Fatalf("it does not balance: %+v", counts)
		}
	})
}

// The counts of this snapshot balance, but one of its ready messages lies in a word of the bitmap beyond the end.
func TestSnapshotWithReadyMessageBeyondEndIsRefused(t *testing.T) {
	src := every2nd(t, 2048, protocol.SettleNack).AppendSnapshot(nil)
	ready := bytes.Index(src, bytes.Repeat([]byte{0x55}, 256))
	require.Positive(t, ready)
	_, err := Restore(src, plain())
	require.NoError(t, err)
	src[ready+255], src[ready+300] = 0x15, 0x01
	_, err = Restore(src, plain())
	require.ErrorIs(t, err, ErrSnapshot)
}
