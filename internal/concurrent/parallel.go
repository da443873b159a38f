package concurrent

import (
	"sync"
	"sync/atomic"
)

// This file runs loops on a bounded number of goroutines. Each function returns when all calls have returned.

// Range calls f for 0 to n-1, at most workers at a time. With one call or one worker, it starts no goroutine.
func Range(n, workers int, f func(i int)) {
	if min(n, workers) <= 1 {
		for i := range n {
			f(i)
		}
		return
	}
	var next atomic.Int64
	var running sync.WaitGroup
	for range min(n, workers) {
		running.Go(func() {
			for i := next.Add(1) - 1; i < int64(n); i = next.Add(1) - 1 {
				f(int(i))
			}
		})
	}
	running.Wait()
}

// Each is Range over items.
func Each[T any](items []T, workers int, f func(T)) {
	Range(len(items), workers, func(i int) { f(items[i]) })
}

// Errors is Each for calls that can fail. It returns one result per item, for errors.Join or cmp.Or.
func Errors[T any](items []T, workers int, f func(T) error) []error {
	errs := make([]error, len(items))
	Range(len(items), workers, func(i int) { errs[i] = f(items[i]) })
	return errs
}
