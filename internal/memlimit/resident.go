package memlimit

import (
	"fmt"
	"os"
	"sync"
)

var availableOnThisHost = sync.OnceValue(func() int64 { return available(os.DirFS("/")) })

// Available returns the memory of the process's container or machine at the first call, in bytes; 0 if it is unknown.
func Available() uint64 {
	if bytes := availableOnThisHost(); bytes != None {
		return uint64(bytes)
	}
	return 0
}

// Resident returns the process's resident memory without mapped files, which the kernel can reclaim; 0 if it is unknown.
func Resident() uint64 {
	var size, resident, shared uint64 // in pages; see proc_pid_statm(5)
	if _, err := fmt.Sscan(readText(os.DirFS("/"), "/proc/self/statm"), &size, &resident, &shared); err != nil {
		return 0
	}
	return (resident - shared) * uint64(os.Getpagesize())
}
