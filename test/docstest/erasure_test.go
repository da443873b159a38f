package docstest

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// treeContains reports whether any file below dir contains the text.
func treeContains(t *testing.T, dir, text string) (found bool) {
	err := filepath.WalkDir(dir, func(name string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			var content []byte
			content, err = os.ReadFile(name)
			found = found || bytes.Contains(content, []byte(text))
		}
		if errors.Is(err, fs.ErrNotExist) { // the broker has just removed the file
			return nil
		}
		return err
	})
	require.NoError(t, err)
	return found
}

// TestErasureLeavesNoCopyInTheDataDirectory runs the blocks of the guide in pairs: one stores an address, and the next
// erases it.
func TestErasureLeavesNoCopyInTheDataDirectory(t *testing.T) {
	t.Parallel()
	const address = "ann@example.com"
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	build(t, filepath.Join(dir, "bin", "millrace"))
	at := startBroker(t, dir)
	run := func(script string) {
		out, err := bounded(t, func(ctx context.Context) *exec.Cmd {
			cmd := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", script)
			cmd.Env = append(os.Environ(), "MILLRACE_ADDR="+at.Client, "PATH="+dir+"/bin:"+os.Getenv("PATH"))
			return cmd
		})
		require.NoError(t, err, "%s\nprinted:\n%s", script, out)
	}
	scripts := blocks(documents(t)["docs/applications/retention.md"], "sh")
	require.Len(t, scripts, 4)
	for i := 0; i < len(scripts); i += 2 {
		run(scripts[i])
		require.True(t, treeContains(t, data, address))
		run(scripts[i+1])
		system.Await(t, "the address has left the disk", func() bool { return !treeContains(t, data, address) })
	}
	require.True(t, treeContains(t, data, "bob@example.com"))
}
