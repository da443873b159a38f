package queue

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// worker leases and acks, with records whose memory is used again.
type worker struct {
	q     *Queue
	lease protocol.LeaseRecord
	rec   protocol.SettleRecord
	now   int64
}

func newWorker() *worker { return &worker{q: New(1, 0, wide())} }

// work leases size messages and acks them step by step, in the order of their offsets or against it.
func (w *worker) work(t testing.TB, size, step int, reverse bool) {
	w.now++
	w.rec.Items = w.rec.Items[:0]
	w.q.Extend(w.q.End() + uint64(size))
	w.q.Lease(LeaseRequest{Consumer: 1, Holder: "worker", Credit: size, Term: 1}, Filter{}, w.now, &w.lease, &w.rec)
	for i := range w.lease.Grants {
		g := &w.lease.Grants[i]
		for o := 0; o < int(g.Records); o += step {
			it := protocol.SettleItem{Verb: protocol.SettleAck, Lease: g.Lease, Base: g.Base + uint64(o), Records: uint32(min(step, int(g.Records)-o))}
			if reverse {
				it.Base = g.End() - uint64(o) - uint64(it.Records)
			}
			if err := w.q.Settle(1, &it, w.now, &w.rec); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestLeaseAndAckDoNotAllocate(t *testing.T) {
	for name, do := range map[string]func(w *worker){
		"one by one":             func(w *worker) { w.work(t, 1, 1, false) },
		"in ranges":              func(w *worker) { w.work(t, 100, 100, false) },
		"a range in order":       func(w *worker) { w.work(t, 100, 1, false) },
		"a range out of order":   func(w *worker) { w.work(t, 100, 1, true) },
		"thousands out of order": func(w *worker) { w.work(t, 9000, 7, true) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorker()
			for range 200 { // records, spares and maps grow to their size
				do(w)
			}
			require.Zero(t, testing.AllocsPerRun(200, func() { do(w) }))
			require.Equal(t, w.q.End(), w.q.Floor())
		})
	}
}

// BenchmarkLeaseAck reports ns for each message.
func BenchmarkLeaseAck(b *testing.B) {
	for name, size := range map[string][2]int{"one by one": {1, 1}, "lease 100, ack one": {100, 1}, "lease 100, ack 100": {100, 100}, "lease 1000, ack 1000": {1000, 1000}} {
		b.Run(name, func(b *testing.B) {
			w := newWorker()
			b.ReportAllocs()
			for n := 0; n < b.N; n += size[0] {
				w.work(b, size[0], size[1], false)
			}
		})
	}
}

// BenchmarkInFlight leases one and acks the oldest one with many in flight, each in a lease of its own.
func BenchmarkInFlight(b *testing.B) {
	const many = 10_000
	w := newWorker()
	var ids [many]protocol.Grant
	b.ReportAllocs()
	for n := range b.N {
		i := n % many
		w.now++
		w.rec.Items = w.rec.Items[:0]
		if n >= many {
			it := protocol.SettleItem{Verb: protocol.SettleAck, Lease: ids[i].Lease, Base: ids[i].Base, Records: 1}
			if err := w.q.Settle(1, &it, w.now, &w.rec); err != nil {
				b.Fatal(err)
			}
		}
		w.q.Extend(w.q.End() + 1)
		w.q.Lease(LeaseRequest{Consumer: 1, Credit: 1, Term: 1}, Filter{}, w.now, &w.lease, &w.rec)
		ids[i] = w.lease.Grants[0]
	}
}

// BenchmarkNackLease nacks one message of many that wait, and leases it again when its pause ended.
func BenchmarkNackLease(b *testing.B) {
	c := wide()
	c.MaxAttempts = 0
	q := New(1, 0, c)
	q.Extend(1)
	var lease protocol.LeaseRecord
	var rec protocol.SettleRecord
	b.ReportAllocs()
	for n := range b.N {
		now := int64(n) * 1e6
		rec.Items = rec.Items[:0]
		q.Tick(now, math.MaxInt, nil, &rec)
		q.Lease(LeaseRequest{Consumer: 1, Credit: 1, Term: 1}, Filter{}, now, &lease, &rec)
		it := protocol.SettleItem{Verb: protocol.SettleNack, Lease: lease.Grants[0].Lease, Base: 0, Records: 1, Millis: 1}
		if err := q.Settle(1, &it, now, &rec); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkTrimManyLanes removes a backlog whose messages are each of another lane than their neighbours.
func BenchmarkTrimManyLanes(b *testing.B) {
	for b.Loop() {
		b.StopTimer()
		q := New(1, 0, wide())
		const many = 1_000_000
		for o := range uint64(many) {
			q.Lane(o, o+1, protocol.Lane(o%5))
		}
		q.Extend(many)
		b.StartTimer()
		q.Trim(many)
	}
}

// BenchmarkSnapshot writes ten million messages of which every second one is acked and the others came back.
func BenchmarkSnapshot(b *testing.B) {
	q := every2nd(b, 10_000_000, protocol.SettleNack)
	var body []byte
	b.ResetTimer()
	for b.Loop() {
		body = q.AppendSnapshot(body[:0])
	}
	b.ReportMetric(float64(len(body)), "bytes")
}

// BenchmarkRestore reads it.
func BenchmarkRestore(b *testing.B) {
	body := every2nd(b, 10_000_000, protocol.SettleNack).AppendSnapshot(nil)
	for b.Loop() {
		if _, err := Restore(body, plain()); err != nil {
			b.Fatal(err)
		}
	}
}
