package main

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/internal/memlimit"
)

// lockMemoryExcept takes the machine's available memory away, except for left bytes, so that every server has the same
// small page cache. Unlike a cgroup, that needs nothing but root. A trial locks only a share of it.
func lockMemoryExcept(left int64, share float64) (unlock func() error, err error) {
	available, err := availableMemory()
	if err != nil {
		return nil, err
	}
	if available <= left {
		return nil, fmt.Errorf("this row needs more than %d MiB of available memory, but there are %d", left>>20, available>>20)
	}
	size := int(share * float64(available-left))
	limit := memlimit.ForHeap(os.DirFS("/")) / 3 * 4 // the heap gets three quarters
	if limit < int64(size)+left {
		return nil, errors.New("this row cannot run in a container with a memory limit")
	}
	locked, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return nil, fmt.Errorf("mapping %d MiB: %w", size>>20, err)
	}
	if err := unix.Mlock(locked); err != nil {
		return nil, errors.Join(fmt.Errorf("locking %d MiB, which needs root: %w", size>>20, err), unix.Munmap(locked))
	}
	return func() error { return unix.Munmap(locked) }, nil
}

// availableMemory returns the bytes that are free or hold cached files.
func availableMemory() (int64, error) {
	text, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(text), "MemAvailable:")
	var kib int64
	if _, err := fmt.Sscan(rest, &kib); err != nil {
		return 0, fmt.Errorf("MemAvailable in /proc/meminfo: %w", err)
	}
	return kib << 10, nil
}
