// Package disktest checks that code has flushed what it wrote to a simulated disk.
package disktest

import (
	"fmt"
	"math/rand/v2"
	"path"
	"testing"

	"github.com/cespare/xxhash/v2"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// powerCuts is the number of outcomes that are tried. Each loses an unflushed change with a probability of about a half.
const powerCuts = 16

// RequireDurable fails the test if a power cut could now change a name or a file below dir.
func RequireDurable(t testing.TB, disk *vfs.Mem, dir string) {
	t.Helper()
	want := list(t, disk, dir)
	for seed := range uint64(powerCuts) {
		require.Equal(t, want, list(t, disk.Crash(rand.New(rand.NewPCG(seed, 1))), dir), "a power cut changes %s", dir)
	}
}

// list returns the names below dir, with the checksums of files. It leaves out the lock, which need not be durable.
func list(t testing.TB, disk vfs.FS, dir string) (lines []string) {
	entries, err := disk.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range entries {
		name := path.Join(dir, e.Name)
		if e.Dir {
			lines = append(append(lines, name+"/"), list(t, disk, name)...)
		} else if name != "LOCK" {
			content, err := sealed.ReadFile(disk, name)
			require.NoError(t, err)
			lines = append(lines, fmt.Sprintf("%s %x", name, xxhash.Sum64(content)))
		}
	}
	return lines
}
