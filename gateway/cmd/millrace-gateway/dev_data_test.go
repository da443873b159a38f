package main

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// The image sets this variable, and has no temporary directory.
func TestDevUsesTheDataDirectoryOfTheEnvironment(t *testing.T) {
	data := t.TempDir()
	t.Setenv("MILLRACE_STORAGE_DATA_DIR", data)
	t.Setenv("TMPDIR", filepath.Join(data, "missing"))
	ctx, stop := context.WithCancel(t.Context())
	stop()
	_ = run(ctx, []string{"dev", "--listen", "127.0.0.1:0", "--log-level", "error"}) // it stops once its broker runs
	require.DirExists(t, filepath.Join(data, "topics"))
}
