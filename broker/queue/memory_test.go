package queue

import (
	"runtime"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// heapOf returns how many bytes make makes live.
func heapOf(make func() *Queue) (int64, *Queue) {
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	q := make()
	runtime.GC()
	runtime.ReadMemStats(&after)
	return int64(after.HeapAlloc) - int64(before.HeapAlloc), q
}

// wide is a config that lets a consumer take whatever there is.
func wide() Config {
	c := plain()
	c.MaxInFlight, c.ConsumerInFlight = 1_000_000, 1_000_000
	return c
}

// every2nd makes a queue of n messages whose odd ones are acked; what becomes of the even ones is told by verb.
func every2nd(t testing.TB, n uint64, verb protocol.SettleVerb) *Queue {
	q := New(1, 0, wide())
	var settled protocol.SettleRecord
	for q.End() < n {
		// What came back is lower and would come first: hand out the next messages as a replay would.
		base := q.End()
		q.Extend(base + MaxLease)
		lease := protocol.LeaseRecord{Consumer: 1, Holder: "worker", Deadline: 100,
			Grants: []protocol.Grant{{Lease: 1<<48 | base/MaxLease + 1, Base: base, Records: MaxLease, Attempt: 1}}}
		q.ApplyLease(&lease, 5)
		for o := base; o < q.End(); o++ {
			v := verb
			if o%2 == 1 {
				v = protocol.SettleAck
			}
			settled.Items = settled.Items[:0]
			if err := q.Settle(1, &protocol.SettleItem{Verb: v, Lease: lease.Grants[0].Lease, Base: o, Records: 1}, 5, &settled); err != nil {
				t.Fatal(err)
			}
		}
	}
	return q
}

func TestMemoryOfTenMillionHalfAckedMessagesIsFourMiB(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		if raceEnabled {
			t.Skip("the race detector has memory of its own")
		}
		for name, verb := range map[string]protocol.SettleVerb{"never returned": protocol.SettleRelease, "returned once": protocol.SettleNack} {
			t.Run(name, func(t *testing.T) {
				size, q := heapOf(func() *Queue { return every2nd(t, 10_000_000, verb) })
				t.Logf("%d bytes", size)
				require.Equal(t, q.Counts().Accepted/2, q.Ready())
				require.Less(t, size, int64(4<<20))
				runtime.KeepAlive(q)
			})
		}
	})
}

func TestMemoryOfIdleQueueIsAtMost512Bytes(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		require.LessOrEqual(t, unsafe.Sizeof(Queue{}), uintptr(512))
		require.LessOrEqual(t, unsafe.Sizeof(keyState{}), uintptr(112), "the next size class of the allocator is 128")
		if raceEnabled {
			return // the race detector has memory of its own
		}
		const many = 1000
		var queues [many]*Queue
		size, _ := heapOf(func() *Queue {
			for i := range queues {
				queues[i] = every2nd(t, 4096, protocol.SettleAck)
				queues[i].Shrink()
			}
			return nil
		})
		require.LessOrEqual(t, size/many, int64(520))
		runtime.KeepAlive(&queues)
	})
}
