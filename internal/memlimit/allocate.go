package memlimit

import (
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"
)

const (
	checkedSize = 512 << 10 // bytes above which an allocation looks at the heap
	delayedSize = 4 << 20   // bytes above which it may also wait for others to finish

	// The wait is bounded, because the caller may hold what those others need.
	maxDelay   = 2 * time.Second
	delayCheck = 20 * time.Millisecond
	delayPause = 10 * time.Second // without waits, after one that did not help

	// By which fraction of the limit the process may exceed it before an allocation collects garbage, or waits.
	collectDivisor = 32
	delayDivisor   = 8

	// A Patient allocation that would exceed the limit by a fifth, which is nine tenths of the container, waits much
	// longer, because the kernel may otherwise kill the process.
	dangerDivisor = 5
	dangerCheck   = 250 * time.Millisecond // between the collections during such waits
)

var (
	collecting sync.Mutex   // lets concurrent callers share one collection
	allocating atomic.Int64 // bytes that are admitted, and that the runtime may not report yet

	collectedTo  atomic.Int64 // resident bytes after the last collection, or fewer that were seen since
	collectedAt  atomic.Pointer[time.Time]
	waitedInVain atomic.Pointer[time.Time]
)

// Headroom returns by how much the runtime's limit is below what the host allows, as with a low GOMEMLIMIT.
func Headroom() int64 { return max(0, forHeapOnThisHost()-Current()) }

// Patience is how long an allocation may wait near the container's limit.
type Patience time.Duration

const (
	// brief is for callers that others watch or wait for, such as the reader of a link between nodes.
	brief = Patience(maxDelay)
	// Patient is for callers that delay only the requests of one client.
	Patient = Patience(15 * time.Second)
)

// Allocate is make for a buffer that may be large. Near the container's limit, it collects garbage first.
//
// The runtime's limit is soft: allocations continue during a collection. A budget can therefore hand out the bytes of a
// large message several times before the first buffer is freed.
func Allocate(size int) []byte { return brief.Allocate(size) }

// Prepare is Allocate for memory that other code is about to allocate.
func Prepare(size int) { brief.Prepare(size) }

// Allocate is like the function Allocate, but waits for up to p.
func (p Patience) Allocate(size int) []byte {
	if size > checkedSize {
		p.admit(int64(size))
		defer allocating.Add(-int64(size))
	}
	return make([]byte, size)
}

// Prepare is like the function Prepare, but waits for up to p.
func (p Patience) Prepare(size int) {
	if size > checkedSize {
		p.admit(int64(size))
		allocating.Add(-int64(size))
	}
}

// admit adds size to allocating once the process has room for it. If there is none, it collects garbage, and a very
// large allocation then waits for others to finish. It never fails: when the wait is over, the allocation goes ahead.
// After a wait that did not help, callers with brief patience do not wait for a while.
func (p Patience) admit(size int64) {
	if claim(size, collectAbove()) {
		return
	}
	for began := time.Now(); !collectAndClaim(size); time.Sleep(delayCheck) {
		if time.Since(began) >= maxDelay {
			waitedInVain.Store(new(time.Now()))
		}
		waitIsOver := within(&waitedInVain, delayPause)
		if size <= delayedSize || waitIsOver && p == brief || time.Since(began) >= time.Duration(p) {
			allocating.Add(size)
			return
		}
		// After the usual wait, a patient caller goes on waiting only while the kernel might kill the process.
		if limit := processLimit(); waitIsOver && claim(size, limit+limit/dangerDivisor) {
			return
		}
	}
}

// within reports whether an event has happened less than age ago.
func within(event *atomic.Pointer[time.Time], age time.Duration) bool {
	at := event.Load()
	return at != nil && time.Since(*at) < age
}

// collectAndClaim collects garbage and then claims size, under a more generous limit. It reports whether that
// succeeded. It skips the collection if a concurrent caller's has made room, or if collections have just proved
// useless.
func collectAndClaim(size int64) bool {
	collecting.Lock()
	defer collecting.Unlock()
	if claim(size, collectAbove()) {
		return true
	}
	if tooSoon := within(&waitedInVain, dangerCheck) && within(&collectedAt, dangerCheck); !tooSoon {
		debug.FreeOSMemory()
		collectedTo.Store(resident())
		collectedAt.Store(new(time.Now()))
	}
	limit := processLimit()
	return claim(size, limit+limit/delayDivisor)
}

// collectAbove returns the resident size from which an allocation collects garbage. It rises with the live heap, which
// no collection can free, and falls again when the process shrinks.
func collectAbove() int64 {
	limit := processLimit()
	if last := collectedTo.Load(); last > limit {
		collectedTo.CompareAndSwap(last, min(last, resident()))
	}
	return max(limit, collectedTo.Load()) + limit/collectDivisor
}

// processLimit returns the memory that the process should stay within: the larger of the limit derived from the host
// and the Go runtime's own. Without any limit it returns a huge value to which margins can still be added without
// overflow.
func processLimit() int64 { return min(max(forHeapOnThisHost(), Current()), None/2) }

// claim reserves size bytes for an allocation that is about to happen, unless the process would then use more than
// most. Reservations count because the runtime does not report that memory yet, and concurrent callers would all see
// the same room.
func claim(size, most int64) bool {
	if allocating.Add(size)+resident() > most {
		allocating.Add(-size)
		return false
	}
	return true
}

// resident returns the memory that the Go runtime has mapped and not returned to the system.
func resident() int64 {
	samples := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(samples)
	return int64(samples[0].Value.Uint64() - samples[1].Value.Uint64())
}
