package backupstore

import "github.com/millrace-mq/millrace/internal/memlimit"

// Memory is the memory limit, in bytes, for which the buffers of this package are sized. It fits a container of 256 MiB.
const Memory = 192 << 20

// withinMemory reduces a size of buffers in proportion under a lower memory limit. One data object always fits.
func withinMemory(bytes int) int {
	limit := min(Memory, memlimit.Current())
	return max(maxData, int(int64(bytes)*limit/Memory))
}
