package main

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestOfflineCommandsRefuseAMembersDirectory(t *testing.T) {
	dir := t.TempDir()
	disk, err := vfs.OS(dir)
	require.NoError(t, err)
	defer disk.Close()
	require.NoError(t, nodefile.Enroll(disk, nodefile.Node{ID: 1, Cluster: 2}))
	for _, args := range [][]string{
		{"backup", dir, filepath.Join(t.TempDir(), "archive")},
		{"repair", dir, "--yes"},
	} {
		r := runLine(commands, nil, args...)
		require.NotZero(t, r.code, args)
		require.Contains(t, r.stderr, "member of a cluster", args)
	}
	require.Zero(t, runLine(commands, nil, "verify", dir).code)
}
