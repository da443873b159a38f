package wire

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestInParallelOverlapsItsCalls(t *testing.T) {
	previous := runtime.GOMAXPROCS(2) // make test runs each package on one thread
	defer runtime.GOMAXPROCS(previous)
	synctest.Test(t, func(t *testing.T) {
		var started sync.WaitGroup
		started.Add(2)
		calls := make([]int, 2)
		InParallel(calls, 2*bytesPerCore, func(n *int) {
			started.Done()
			started.Wait()
			*n++
		})
		require.Equal(t, []int{1, 1}, calls)
	})
}
