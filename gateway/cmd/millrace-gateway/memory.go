package main

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/memlimit"
)

const (
	memoryInterval  = time.Second
	idleAllocation  = 16 << 20         // bytes in one memoryInterval below which the gateway is idle
	minGarbage      = 4 << 20          // bytes of growth for which an idle gateway collects
	releaseInterval = 30 * time.Second // it also collects this often, because pooled buffers survive one collection
	runtimeOverhead = 32 << 20         // bytes that count against Go's limit besides the heap and the stacks

	maxBallast   = 16 << 20 // bytes; see manageMemory
	ballastShare = 32       // it takes at most this part of the memory limit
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

// limit returns the soft memory limit to give Go's runtime. budget is the largest memory budget of a listener, and the
// limit starts at 1.5 times that, so that garbage cannot double a full budget. It rises with the memory that is really
// in use, because a limit below that would make the collector run without pause. It never exceeds ceiling, which
// follows from the container's limit.
func (m memoryUse) limit(budget, ceiling int64) int64 {
	return min(ceiling, max(budget+budget/2, m.needed+m.needed/4+runtimeOverhead))
}

// releaseDue reports whether to collect garbage now and return free memory to the system. previous is the sample from
// one interval ago, and released the one taken at the last such release, age ago. A busy gateway is never interrupted.
// An idle one releases if its resident memory has grown noticeably since then, and otherwise once in releaseInterval.
func (m memoryUse) releaseDue(previous, released memoryUse, age time.Duration) bool {
	allocated := m.allocated - previous.allocated
	if allocated >= idleAllocation {
		return false
	}
	grown := m.resident-released.resident > max(minGarbage, m.needed/25)
	regrows := allocated > m.needed/4 // a steady load on a small heap would be interrupted in every interval
	return grown && !regrows || age >= releaseInterval
}

// manageMemory tunes Go's garbage collector until ctx ends. Once a second it adjusts the soft memory limit, unless the
// operator has set GOMEMLIMIT, and lets an idle gateway return free memory to the system. budget is the largest memory
// budget of a listener, and ceiling the memory limit of the process.
func manageMemory(ctx context.Context, budget, ceiling int64) {
	// With its few MiB of live memory, a busy gateway would collect many times a second. The ballast allows that much more
	// garbage, and is not resident because it is never written.
	ballast := make([]byte, min(maxBallast, ceiling/ballastShare))
	defer runtime.KeepAlive(ballast)

	previous := readMemoryUse()
	released, releasedAt := previous, time.Now()
	for {
		if os.Getenv("GOMEMLIMIT") == "" {
			debug.SetMemoryLimit(previous.limit(budget, ceiling))
		}
		if concurrent.Sleep(ctx, memoryInterval) != nil {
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

// addBudget decides a listener's memory budget for requests, adds it to the gateway's totals, and returns it. bytes is
// the value of the listener's flag, and given says that the operator has set it. A default is lowered if the process
// has little memory, so that all listeners together take at most a quarter of its limit.
func (g *gateway) addBudget(bytes int64, given bool) int64 {
	if !given {
		bytes = memlimit.ForBuffers(bytes, g.memoryLimit/int64(len(g.listeners)))
	}
	g.budget = max(g.budget, bytes)
	g.buffers += bytes
	return bytes
}

// reservedForRequests returns by how much the memory for connected clients must shrink to make room for requests. A
// quarter of the memory limit is already left for requests, so only the part of the listeners' budgets beyond that
// quarter counts.
func (g *gateway) reservedForRequests() int64 { return max(0, g.buffers-g.memoryLimit/4) }

// clientNotice says that the memory for clients is nearly used up; otherwise it is empty.
func (g *gateway) clientNotice() string {
	percent := g.upstream.Clients.Percent()
	if percent < clientmem.WarningPercent {
		return ""
	}
	return fmt.Sprintf("the memory for clients is %d %% full; new clients are refused near 100 %%; %s", percent, clientmem.Advice)
}

// warnOfClients logs, until ctx ends, when the memory for clients is nearly full and when clients have been refused for
// lack of it. Each of the two warnings is logged at most once a minute. They have separate pauses, because a refusal
// could otherwise be forgotten while the other warning's pause runs.
func (g *gateway) warnOfClients(ctx context.Context) {
	var nextNotice, nextProblems time.Time
	for concurrent.Sleep(ctx, memoryInterval) == nil {
		now := time.Now()
		if notice := g.clientNotice(); notice != "" && !now.Before(nextNotice) {
			g.log.Warn(notice)
			nextNotice = now.Add(time.Minute)
		}
		if now.Before(nextProblems) {
			continue
		}
		for _, problem := range g.upstream.Clients.Problems() {
			g.log.Warn(problem)
			nextProblems = now.Add(time.Minute)
		}
	}
}
