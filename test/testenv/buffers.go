package testenv

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
)

// FillBuffers gives a process a memory limit of 32 MiB. Until free is called, an imagined listener holds all of that but
// left bytes.
func FillBuffers(process *clientmem.Budget, left int64) (free func()) {
	var held atomic.Int64
	process.SetMemoryLimit(32 << 20)
	held.Store(process.InFlightLimit() - left)
	process.Open(0, held.Load, nil)
	return func() { held.Store(0) }
}
