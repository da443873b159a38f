package serve

import (
	"io/fs"
	"runtime/debug"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/internal/memlimit"
)

// limitMemory sets the garbage collector's soft limit from the memory that root, the root file system, says is
// available. A GOMEMLIMIT, which the runtime has applied already, wins. It returns the limit in force and a
// function that restores the previous one.
func limitMemory(gomemlimit string, root fs.FS) (limit int64, restore func()) {
	before := debug.SetMemoryLimit(-1)
	limit = before
	if forHeap := memlimit.ForHeap(root); gomemlimit == "" && forHeap != memlimit.None {
		limit = forHeap
	}
	debug.SetMemoryLimit(limit)
	return limit, func() { debug.SetMemoryLimit(before) }
}

// inflightBytes returns the limit on the bytes that the broker holds for requests in progress (limits.inflight_bytes).
// A configured value is used as it is. The default is reduced to fit a low memory limit, but not below what one
// connection may use.
func inflightBytes(cfg *config.Config, memoryLimit int64) int64 {
	if cfg.Origin("limits.inflight_bytes").Source != config.SourceDefault {
		return cfg.Limits.InflightBytes
	}
	return max(cfg.Limits.ConnInflightBytes, memlimit.ForBuffers(cfg.Limits.InflightBytes, memoryLimit))
}
