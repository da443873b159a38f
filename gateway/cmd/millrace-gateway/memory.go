package main

import (
	"context"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/millrace-mq/millrace/internal/base/sleep"
)

const (
	memoryInterval  = time.Second
	idleAllocation  = 16 << 20         // bytes in one memoryInterval below which the gateway is idle
	minGarbage      = 4 << 20          // bytes of growth for which an idle gateway collects
	releaseInterval = 30 * time.Second // it also collects this often, because pooled buffers survive one collection
	runtimeOverhead = 32 << 20         // bytes that count against Go's limit besides the heap and the stacks
)

// memoryUse is a sample of the Go runtime's memory, in bytes.
type memoryUse struct {
	needed    int64 // the live heap at the last collection, and the stacks
	resident  int64 // not returned to the system
	allocated int64 // since the start
}

func readMemoryUse() memoryUse {
	s := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"},
		{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}, {Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(s)
	value := func(i int) int64 { return int64(s[i].Value.Uint64()) }
	return memoryUse{needed: value(0) + value(1), resident: value(2) - value(3), allocated: value(4)}
}

// limit returns Go's soft memory limit, which keeps garbage from doubling a full budget. It rises with what connections
// and the other protocol need, because a limit below that would make the collector run without pause.
func (m memoryUse) limit(budget int64) int64 {
	return max(budget+budget/2, m.needed+m.needed/4+runtimeOverhead)
}

// releaseDue reports whether the gateway is idle and has memory to return. released was sampled age ago, after it last did.
func (m memoryUse) releaseDue(previous, released memoryUse, age time.Duration) bool {
	idle := m.allocated-previous.allocated < idleAllocation
	return idle && (m.resident-released.resident > max(minGarbage, m.needed/25) || age >= releaseInterval)
}

// manageMemory bounds the garbage of the process until ctx ends. budget is the largest of the listeners'.
func manageMemory(ctx context.Context, budget int64) {
	previous := readMemoryUse()
	released, releasedAt := previous, time.Now()
	for {
		if os.Getenv("GOMEMLIMIT") == "" {
			debug.SetMemoryLimit(previous.limit(budget))
		}
		if sleep.For(ctx, memoryInterval) != nil {
			return
		}
		now := readMemoryUse()
		if now.releaseDue(previous, released, time.Since(releasedAt)) {
			debug.FreeOSMemory()
			now = readMemoryUse()
			released, releasedAt = now, time.Now()
		}
		previous = now
	}
}
