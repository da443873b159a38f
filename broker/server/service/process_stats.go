package service

import (
	"os"

	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/protocol"
)

// ProcessStats returns what the operating system and the runtime know of this process.
func ProcessStats() []protocol.Stat {
	var p platform.Process
	p.Read()
	return []protocol.Stat{
		{Name: "pid", Value: uint64(os.Getpid())},
		{Name: "goroutines", Value: p.Runtime(platform.Goroutines)},
		{Name: "cpu_user_nanos", Value: uint64(p.User)},
		{Name: "cpu_system_nanos", Value: uint64(p.System)},
		{Name: "cpu_nanos", Value: uint64(p.User + p.System)},
		{Name: "rss_bytes", Value: p.Resident},
		{Name: "memory_resident_bytes", Value: memlimit.Resident()},
		{Name: "memory_capacity_bytes", Value: memlimit.Available()},
		{Name: "heap_bytes", Value: p.Runtime(platform.HeapBytes)},
	}
}
