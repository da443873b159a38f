package server_test

import (
	"runtime"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// Connections that have said HELLO hold the stack that waiting needs, not the 4 KiB and more that answering
// grew.
func TestIdleConnectionsHoldSmallStacks(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		if raced {
			t.Skip("the race detector's frames are larger")
		}
		b := brokertest.Start(t)
		stacks := func() int64 {
			var m runtime.MemStats
			runtime.ReadMemStats(&m)
			return int64(m.StackInuse)
		}
		const n = 400
		crew := make([]*peer, 0, n)
		for range 200 { // what the first ones take once
			crew = append(crew, connect(t, b))
		}
		defer debug.SetGCPercent(debug.SetGCPercent(-1))
		// New goroutines begin with the average stack that the last collection saw: let that be the stack of
		// connections that wait, not that of the test before.
		runtime.GC()
		before := stacks()
		for range n {
			crew = append(crew, connect(t, b))
		}
		crew[len(crew)-1].quiet()
		require.Less(t, (stacks()-before)/n, int64(3<<10), "bytes of stack for each connection")
	})
}
