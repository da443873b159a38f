// Package memlimit finds out how much memory the process may use.
package memlimit

import (
	"io/fs"
	"math"
	"os"
	"path"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// None is the Go runtime's value for no memory limit.
const None = math.MaxInt64

// ForHeap returns the part of the available memory that the Go runtime should use, or None. root is the root file system.
func ForHeap(root fs.FS) int64 {
	bytes := available(root)
	if bytes == None {
		return None
	}
	return bytes / 4 * 3 // the rest is for the page cache, socket buffers and mapped indexes
}

var forHeapOnThisHost = sync.OnceValue(func() int64 { return ForHeap(os.DirFS("/")) })

// Current returns the Go runtime's soft memory limit or, if the program has set none, ForHeap of this host.
func Current() int64 {
	if limit := debug.SetMemoryLimit(-1); limit != None {
		return limit
	}
	return forHeapOnThisHost()
}

// minBuffers is the least that ForBuffers lowers a size to. It holds a few requests of the usual maximum size.
const minBuffers = 16 << 20

// ForBuffers returns the default size of a budget for requests in flight: the usual size, or a quarter of a memory
// limit that is too low for it.
func ForBuffers(usual, limit int64) int64 { return min(usual, max(limit/4, minBuffers)) }

// available is the least of the host's memory and the limits of the process's cgroup and its ancestors,
// in bytes. What cannot be read sets no limit.
func available(root fs.FS) int64 {
	least := int64(None)
	if kib := positiveNumber(valueAfter(readText(root, "/proc/meminfo"), "MemTotal:")); kib < None>>10 {
		least = kib << 10
	}
	mounts := readText(root, "/proc/self/mountinfo")
	for line := range strings.Lines(readText(root, "/proc/self/cgroup")) {
		fields := strings.SplitN(strings.TrimSuffix(line, "\n"), ":", 3) // hierarchy, controllers, path
		if len(fields) != 3 {
			continue
		}
		v2 := fields[0] == "0"
		if !v2 && !namesMemory(fields[1]) {
			continue
		}
		for mount := range strings.Lines(mounts) {
			if point, group, ok := cgroupBelow(mount, fields[2], v2); ok {
				least = min(least, cgroupLimit(root, point, group, v2))
			}
		}
	}
	return least
}

// mountEscapes undoes the escapes of paths in mountinfo.
var mountEscapes = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// cgroupBelow returns the mount point of a line of mountinfo and the absolute path of group within that mount.
// It is false for a mount that is not the memory hierarchy or does not contain the group. A container often has
// only its own subtree mounted.
func cgroupBelow(mount, group string, v2 bool) (point, within string, ok bool) {
	front, back, _ := strings.Cut(strings.TrimSuffix(mount, "\n"), " - ")
	where, what := strings.Split(front, " "), strings.Split(back, " ") // what: type, source, options
	if len(where) < 5 || len(what) < 3 {
		return "", "", false
	}
	if v2 && what[0] != "cgroup2" || !v2 && (what[0] != "cgroup" || !namesMemory(what[2])) {
		return "", "", false
	}
	subtree := strings.TrimSuffix(mountEscapes.Replace(where[3]), "/")
	rest, ok := strings.CutPrefix(group+"/", subtree+"/")
	// A path with ".." lies outside the cgroup namespace.
	if !ok || slices.Contains(strings.Split(rest, "/"), "..") {
		return "", "", false
	}
	return mountEscapes.Replace(where[4]), path.Clean("/" + rest), true
}

// cgroupLimit returns the lowest memory limit of a cgroup and its ancestors, up to the mount point, since each of them
// constrains the process. In cgroup v1, an ancestor counts only if it uses the hierarchy.
func cgroupLimit(root fs.FS, point, group string, v2 bool) int64 {
	read := func(dir, name string) string { return strings.TrimSpace(readText(root, path.Join(point, dir, name))) }
	least := int64(None)
	for dir := group; ; dir = path.Dir(dir) {
		switch {
		case v2: // above memory.high the kernel throttles the process
			least = min(least, positiveNumber(read(dir, "memory.max")), positiveNumber(read(dir, "memory.high")))
		case dir == group || read(dir, "memory.use_hierarchy") != "0": // memory.stat covers ancestors above the mount
			least = min(least, v1Limit(read(dir, "memory.limit_in_bytes")), v1Limit(valueAfter(read(dir, "memory.stat"), "hierarchical_memory_limit")))
		}
		if dir == "/" {
			return least
		}
	}
}

// v1Limit parses a limit of cgroup v1, which writes "none" as the largest multiple of the page size.
func v1Limit(text string) int64 {
	if n := positiveNumber(text); n < 1<<62 {
		return n
	}
	return None
}

func namesMemory(list string) bool { return slices.Contains(strings.Split(list, ","), "memory") }

// readText is empty for a file that cannot be read.
func readText(root fs.FS, name string) string {
	text, err := fs.ReadFile(root, strings.TrimPrefix(name, "/"))
	if err != nil {
		return ""
	}
	return string(text)
}

// valueAfter is the second word of the line whose first word is key.
func valueAfter(text, key string) string {
	for line := range strings.Lines(text) {
		if words := strings.Fields(line); len(words) >= 2 && words[0] == key {
			return words[1]
		}
	}
	return ""
}

// positiveNumber parses a memory limit. For text that is not a positive number, such as cgroup v2's "max", it returns
// None, which means no limit.
func positiveNumber(text string) int64 {
	if n, err := strconv.ParseInt(text, 10, 64); err == nil && n > 0 {
		return n
	}
	return None
}
