package idstate

import (
	"encoding/binary"
	"encoding/hex"
	"math"
	"math/rand/v2"
	"runtime"
	"strconv"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"
)

func message(id, value int) Fingerprint {
	return FingerprintOf([]byte(strconv.Itoa(id)), nil, []byte(strconv.Itoa(value)))
}

func TestTheTableAgreesWithAMap(t *testing.T) {
	type stored struct {
		value    int
		position Position
		at       int64
	}
	rng := rand.New(rand.NewPCG(1, 2))
	table, model, end := Table{entries: entries{head: math.MaxUint32 - 500}}, map[int]stored{}, Position(0) // entry numbers wrap around
	for now := range int64(1500) {
		pending := map[int]stored{}
		for range 1 + rng.IntN(20) {
			id, value := rng.IntN(2000), rng.IntN(2)
			want, relative := pending[id]
			known := relative
			if !known {
				want, known = model[id]
			}
			verdict := Conflict
			if !known {
				verdict, want, relative = New, stored{value, Position(len(pending)), now}, true
			} else if want.value == value {
				verdict = Repeat
			}
			if v, at, r := table.Offer(ProbeOf(message(id, value), message(id, value)), Position(len(pending))); v != verdict || at != want.position || r != relative {
				t.Fatalf("step %d, ID %d: got %v %v %v, want %v %v %v", now, id, v, at, r, verdict, want.position, relative)
			}
			if !known {
				pending[id] = want
			}
		}
		if now > 0 && rng.IntN(5) == 0 {
			table.Rollback()
			pending = nil
		}
		table.Commit(end, now)
		for id, s := range pending {
			model[id] = stored{s.value, s.position + end, now}
		}
		end += Position(len(pending))
		if now%20 == 19 {
			limit := now - rng.Int64N(300)
			table.Expire(limit)
			for id, s := range model {
				if s.at <= limit {
					delete(model, id)
				}
			}
		}
		require.Equal(t, len(model), table.Len())
	}
}

func TestAReusedIDOutlivesItsFirstUse(t *testing.T) {
	var table Table
	table.Put(message(1, 1), 10, 100)
	table.Put(message(1, 2), 20, 200)
	table.Expire(100)
	v, at, _ := table.Offer(ProbeOf(message(1, 2), message(1, 2)), 0)
	require.Equal(t, Repeat, v)
	require.EqualValues(t, 20, at)
}

func TestAnIDTakesAtMost48BytesWhileTheTableGrowsAndShrinks(t *testing.T) {
	var table Table
	check := func() {
		if size := int(table.Bytes()); size > 48*table.Len()+2*blockBytes+256 {
			t.Fatalf("%d bytes for %d IDs", size, table.Len())
		}
	}
	require.LessOrEqual(t, int(unsafe.Sizeof(block{}))+8, blockBytes, "with the allocator's header")
	const n = 2 * splitAt
	for i := range n {
		table.Put(message(i, 0), 0, int64(i))
		check()
	}
	for i := range n {
		table.Expire(int64(i))
		check()
		if _, found := table.Lookup([]byte(strconv.Itoa(n - 1 - i/2))); found != (n-1-i/2 > i) {
			t.Fatalf("after %d expired IDs: found is %v", i+1, found)
		}
	}
	require.Zero(t, table)
}

// Garbage in proportion to the IDs would double the memory of a process that holds many.
func TestALargeAppendAllocatesNothingButItsEntries(t *testing.T) {
	var table Table
	for i := range 10_000 {
		table.Offer(ProbeOf(message(i, 0), message(i, 0)), Position(i))
	}
	require.Zero(t, cap(table.pending.irregular))
}

func TestContentIsKeyAndValue(t *testing.T) {
	seen, e, a := map[Fingerprint]bool{}, []byte{}, []byte("a")
	for _, m := range [][2][]byte{{nil, nil}, {e, nil}, {nil, e}, {e, e}, {a, nil}, {nil, a}, {a, e}, {e, a}, {a, a}} {
		f := FingerprintOf(a, m[0], m[1])
		require.False(t, seen[f], "%q", m)
		seen[f] = true
	}
}

// snapshot has the ID "order-1" with key "k" and value "v", at ticket 7 and time 1005.
const snapshot = "3baf4120aa43a0adca9043f114e9e5e6800000000000000700000000000003ed"

func TestASnapshotKeepsItsFormatAndHashes(t *testing.T) {
	var table, restored Table
	require.Empty(t, table.AppendSnapshot(nil, 0))
	f := FingerprintOf([]byte("order-1"), []byte("k"), []byte("v"))
	table.Put(f, Ticket|7, 1000)
	b := table.AppendSnapshot(nil, 5)
	require.Equal(t, snapshot, hex.EncodeToString(b))

	require.NoError(t, ReadSnapshot(b, restored.Put))
	v, at, _ := restored.Offer(ProbeOf(f, f), 0)
	require.Equal(t, Repeat, v)
	require.Equal(t, Ticket|7, at)
	require.EqualValues(t, 1005, restored.Oldest())
	require.Error(t, ReadSnapshot(b[1:], restored.Put))
}

func TestCancelledAndFreedTicketsSurviveASnapshot(t *testing.T) {
	var table, restored Table
	id := func(n int) Fingerprint { return FingerprintOf([]byte{byte(n)}, nil, nil) }
	for n, p := range []Position{Ticket | 1, 2, Ticket | 2, Ticket | 2, 2, Ticket | 3, Ticket | 4} {
		table.Put(id(n), p, int64(n))
	}
	table.Expire(0)
	table.Cancel(1, false)
	table.Cancel(2, false)
	table.Cancel(3, true)
	b := table.AppendSnapshot(nil, 0)
	require.Len(t, b, 6*SnapshotEntryBytes)
	require.Equal(t, "43414e43"+"0000000000000002"+"00000000"+"8000000000000002"+"0000000000000003", hex.EncodeToString(b[3*SnapshotEntryBytes:][:SnapshotEntryBytes]))
	require.NoError(t, ReadSnapshot(b, restored.Put))
	for _, table := range []*Table{&table, &restored} {
		require.Equal(t, []bool{true, false, false}, []bool{table.HoldsCancelled(2), table.HoldsCancelled(3), table.HoldsCancelled(4)})
		for n, want := range []Position{99, 2, Ticket | Cancelled | 2, Ticket | Cancelled | 2, 2, 99, Ticket | 4} {
			_, at, _ := table.Offer(ProbeOf(id(n), id(n)), 99)
			require.Equal(t, want, at, n)
		}
		table.Commit(0, 7)
		table.Expire(6)
		v, _, _ := table.Offer(ProbeOf(id(5), id(5)), 0)
		require.Equal(t, Repeat, v, "a freed ID that was used again outlives its first entry")
	}
}

// BenchmarkOffer fills a table, and reports the heap that it holds.
func BenchmarkOffer(b *testing.B) {
	heap := func() float64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc)
	}
	var table Table
	id, value, before := make([]byte, 36), make([]byte, 100), heap()
	b.ResetTimer()
	for i := range b.N {
		binary.BigEndian.PutUint64(id, uint64(i))
		table.Offer(ProbeOf(FingerprintOf(id, nil, value), FingerprintOf(id, nil, value)), 0)
		table.Commit(Position(i), 0)
	}
	b.StopTimer()
	b.ReportMetric((heap()-before)/float64(table.Len()), "heap-B/ID")
	runtime.KeepAlive(&table)
}
