package powercut

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestProgramWorksWithoutOptionalSystemCalls runs the binary as on a file system that lacks them.
func TestProgramWorksWithoutOptionalSystemCalls(t *testing.T) {
	needs(t, "strace", "-f", "-o", os.DevNull, "-e", "trace=none", "true")
	p := inShell(t)
	trace := filepath.Join(p.dir, "trace")
	// run publishes and reads under strace, and expects an injected failure of each of the calls.
	run := func(options string, calls ...string) {
		p.start(fmt.Sprintf("strace -f -qq -o %s %s", trace, options))
		require.Empty(t, p.publish(5, 40<<10))
		p.check()
		p.kill()
		text, err := os.ReadFile(trace)
		require.NoError(t, err)
		for _, call := range calls {
			require.Regexp(t, call+`.*\(INJECTED\)`, string(text))
		}
	}
	const calls = "sendfile,fallocate,/fadvise,/sync_file_range"
	run("--seccomp-bpf -e trace=/fstatfs,"+calls+" -e inject=/fstatfs:retval=0 -e inject="+calls+":error=EINVAL", "sendfile", "fallocate", "fstatfs")
	indexes, err := filepath.Glob(filepath.Join(p.data, "topics", "t.*", "0", "*.idx"))
	require.NoError(t, err)
	require.Len(t, indexes, 1)
	run("--seccomp-bpf -P "+indexes[0]+" -e trace=/mmap -e inject=/mmap:error=ENODEV", "mmap")
}
