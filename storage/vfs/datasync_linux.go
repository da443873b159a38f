package vfs

import (
	"sync/atomic"
	"syscall"
	_ "unsafe" // for go:linkname
)

// runningFlushes counts the fdatasync calls of the whole process, because they share one Go scheduler.
var runningFlushes atomic.Int32

// datasync flushes the file without keeping other goroutines from running.
//
// A goroutine in a system call keeps its processor (the runtime's P) until the runtime's monitor takes it away, which
// can take milliseconds. Concurrent flushes can hold all processors, and then no socket is read. So a flush that overlaps
// another releases its processor at once. A single flush does not, because waking a thread would lower the rate.
func (f *osFile) datasync() error {
	call := fdatasyncHolding
	if runningFlushes.Add(1) > 1 {
		call = fdatasyncReleasing
	}
	defer runningFlushes.Add(-1)
	for {
		switch errno := call(uintptr(f.fd)); errno {
		case 0:
			return nil
		case syscall.EINTR:
		default:
			return errno
		}
	}
}

func fdatasyncHolding(fd uintptr) syscall.Errno {
	_, _, errno := syscall.Syscall(syscall.SYS_FDATASYNC, fd, 0, 0)
	return errno
}

// fdatasyncReleasing has the steps of syscall.Syscall, but tells the runtime that the call will block. Code that runs
// without a processor must not grow the stack or call the race detector.
//
//go:nosplit
//go:norace
//go:noinline
func fdatasyncReleasing(fd uintptr) syscall.Errno {
	entersyscallblock()
	_, _, errno := syscall.RawSyscall6(syscall.SYS_FDATASYNC, fd, 0, 0, 0, 0, 0)
	exitsyscall()
	return errno
}

// The runtime keeps these two functions linkable for outside packages; see go.dev/issue/67401.

//go:linkname entersyscallblock runtime.entersyscallblock
func entersyscallblock()

//go:linkname exitsyscall runtime.exitsyscall
func exitsyscall()
