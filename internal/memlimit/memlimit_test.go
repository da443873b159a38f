package memlimit

import (
	"runtime/debug"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

// hostWithFiles is a root file system of a host with 16 GiB, and the given pairs of name and content.
func hostWithFiles(pairs ...string) fstest.MapFS {
	root := fstest.MapFS{"proc/meminfo": {Data: []byte("MemTotal:       16777216 kB\nMemFree: 5 kB\n")}}
	for i := 0; i < len(pairs); i += 2 {
		root[pairs[i]] = &fstest.MapFile{Data: []byte(pairs[i+1] + "\n")}
	}
	return root
}

func TestAvailableMemoryFollowsHostAndCgroup(t *testing.T) {
	const (
		gib, mounts, groups = int64(1 << 30), "proc/self/mountinfo", "proc/self/cgroup"

		v2     = "30 24 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw,nsdelegate"
		v1     = "37 36 0:33 / /cpu rw - cgroup cgroup rw,cpu\n40 36 0:36 / /mem rw - cgroup cgroup rw,blkio,memory"
		v1None = "9223372036854771712"
	)
	for name, c := range map[string]struct {
		root fstest.MapFS
		want int64
	}{
		"nothing readable":  {fstest.MapFS{}, None},
		"host alone":        {hostWithFiles(), 16 * gib},
		"v2 without limit":  {hostWithFiles(mounts, v2, groups, "0::/a", "cg/a/memory.max", "max"), 16 * gib},
		"v2 above the host": {hostWithFiles(mounts, v2, groups, "0::/a", "cg/a/memory.max", "68719476736"), 16 * gib},
		"v2 namespace":      {hostWithFiles(mounts, v2, groups, "0::/", "cg/memory.max", "1073741824"), gib},
		"v2 high":           {hostWithFiles(mounts, v2, groups, "0::/a", "cg/a/memory.max", "2147483648", "cg/a/memory.high", "1073741824"), gib},
		"v2 ancestor": {hostWithFiles(mounts, v2, groups, "0::/a/b:c/d", "cg/a/memory.max", "4294967296", "cg/a/b:c/memory.max", "1073741824",
			"cg/a/b:c/d/memory.max", "2147483648", "cg/a/other/memory.max", "4096"), gib},
		"v2 outside the namespace": {hostWithFiles(mounts, v2, groups, "0::/../x", "cg/memory.max", "4096"), 16 * gib},
		"v1 without limit":         {hostWithFiles("proc/meminfo", "", mounts, v1, groups, "4:blkio,memory:/", "mem/memory.limit_in_bytes", v1None), None},
		"v1 ancestor beside v2": {hostWithFiles(mounts, v2+"\n"+v1, groups, "5:cpu:/x\n4:blkio,memory:/a/b\n0::/", "mem/x/memory.limit_in_bytes", "4096",
			"mem/a/memory.limit_in_bytes", "1073741824", "mem/a/b/memory.limit_in_bytes", v1None), gib},
		"v1 without hierarchy": {hostWithFiles(mounts, v1, groups, "4:blkio,memory:/a/b", "mem/a/memory.use_hierarchy", "0",
			"mem/a/memory.limit_in_bytes", "4096"), 16 * gib},
		"v1 subtree with a hidden ancestor": {hostWithFiles(mounts, `40 36 0:36 /pod/c /m\040m rw - cgroup cgroup rw,memory`, groups, "4:memory:/pod/c",
			"m m/memory.limit_in_bytes", v1None, "m m/memory.stat", "cache 1\nhierarchical_memory_limit 1073741824"), gib},
		"v1 subtree of another group": {hostWithFiles(mounts, "40 36 0:36 /pod /mem rw - cgroup cgroup rw,memory", groups, "4:memory:/pod2",
			"mem/memory.limit_in_bytes", "4096"), 16 * gib},
		"malformed": {hostWithFiles(mounts, "x - y\n"+v2, groups, "junk\n0::/", "cg/memory.max", "-1"), 16 * gib},
	} {
		require.Equal(t, c.want, available(c.root), name)
	}
}

func TestCurrentPrefersTheLimitOfTheRuntime(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(5 << 30))
	require.EqualValues(t, 5<<30, Current())
	debug.SetMemoryLimit(None)
	require.Equal(t, forHeapOnThisHost(), Current())
}
