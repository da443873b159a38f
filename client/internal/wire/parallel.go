package wire

import (
	"runtime"
	"sync"
	"sync/atomic"
)

// bytesPerCore is the least uncompressed size for which a codec gains from another goroutine.
const bytesPerCore = 64 << 10

// InParallel calls do for each item, on as many cores as their uncompressed bytes justify, and returns when all calls
// have returned.
func InParallel[T any](items []T, bytes int, do func(*T)) {
	cores := min(len(items), bytes/bytesPerCore)
	if cores < 2 {
		for i := range items {
			do(&items[i])
		}
		return
	}
	var taken atomic.Int32
	var left sync.WaitGroup // counts items, so that a goroutine that finds no free core delays nothing
	left.Add(len(items))
	work := func() {
		for n := taken.Add(1); int(n) <= len(items); n = taken.Add(1) {
			do(&items[n-1])
			left.Done()
		}
	}
	for range min(cores, runtime.GOMAXPROCS(0)) - 1 {
		go work()
	}
	work()
	left.Wait()
}
