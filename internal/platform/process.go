package platform

import (
	"bytes"
	"os"
	"runtime/metrics"
	"strconv"
	"time"
)

// This file reads this process's statistics from the operating system and the Go runtime.

// ProcessStart is the approximate start time of the process.
var ProcessStart = time.Now()

// RuntimeNumber is a number of the runtime.
type RuntimeNumber int

// The numbers, in the order of samples.
const (
	Goroutines RuntimeNumber = iota
	HeapBytes
	HeapObjects
	MemoryBytes // that the runtime has from the operating system
	Allocated   // bytes, since the start
	Cycles      // of the garbage collector
	pauses
	MaxProcs
	numbers
)

// Process holds the process's statistics; unavailable ones are 0. The zero value is ready for Read.
//
// Ownership: not safe for concurrent use.
type Process struct {
	User, System time.Duration // of processors
	Threads      uint64
	Resident     uint64 // bytes
	Virtual      uint64 // bytes
	MaxOpen      uint64 // files and sockets

	samples []metrics.Sample
}

// Read replaces p with the current figures of the Go runtime and the operating system. It keeps the list of the
// runtime's samples from one call to the next, so that only the first builds it.
func (p *Process) Read() {
	samples := p.samples
	if samples == nil {
		samples = make([]metrics.Sample, numbers)
		for i, name := range [numbers]string{
			Goroutines: "/sched/goroutines:goroutines", HeapBytes: "/memory/classes/heap/objects:bytes", HeapObjects: "/gc/heap/objects:objects",
			MemoryBytes: "/memory/classes/total:bytes", Allocated: "/gc/heap/allocs:bytes", Cycles: "/gc/cycles/total:gc-cycles",
			pauses: "/cpu/classes/gc/pause:cpu-seconds", MaxProcs: "/sched/gomaxprocs:threads",
		} {
			samples[i].Name = name
		}
	}
	metrics.Read(samples)
	*p = Process{samples: samples}
	if user, system, err := CPUTime(); err == nil {
		p.User, p.System = user, system
	}
	p.MaxOpen = OpenFileLimit()
	p.stat()
}

// Runtime returns a number of the runtime.
func (p *Process) Runtime(n RuntimeNumber) uint64 { return p.samples[n].Value.Uint64() }

// Paused is the processor time that pauses of the garbage collector took.
func (p *Process) Paused() float64 { return p.samples[pauses].Value.Float64() }

// stat reads the thread count and memory sizes from /proc/self/stat. The second field is a name in parentheses that may
// contain spaces, so fields are counted from the last ")", starting with number 3; see proc(5).
func (p *Process) stat() {
	b, err := os.ReadFile("/proc/self/stat")
	if err != nil {
		return
	}
	fields := bytes.Fields(b[bytes.LastIndexByte(b, ')')+1:])
	field := func(number int) uint64 {
		if number-3 >= len(fields) {
			return 0
		}
		n, err := strconv.ParseUint(string(fields[number-3]), 10, 64)
		if err != nil {
			return 0
		}
		return n
	}
	p.Threads, p.Virtual, p.Resident = field(20), field(23), field(24)*uint64(os.Getpagesize())
}

// fdChunk is how many names of a directory are read at a time.
const fdChunk = 1000

// OpenFiles counts the open files and sockets: by the size of /proc/self/fd on Linux from 6.2 on, by its entries
// elsewhere; 0 when that cannot be read.
func OpenFiles() (n uint64) {
	d, err := os.Open("/proc/self/fd")
	if err != nil {
		return 0
	}
	defer d.Close()
	if info, err := d.Stat(); err == nil && info.Size() > 0 {
		return uint64(info.Size()) - 1 // without d itself
	}
	for {
		names, err := d.Readdirnames(fdChunk)
		n += uint64(len(names))
		if err != nil {
			return n - min(n, 1)
		}
	}
}
