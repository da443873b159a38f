package integration

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/node"
)

func TestADirectoryIsRefusedUntilItsRestoreHasFinished(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "restore-store.unfinished"), 0o700))
	_, err := node.OpenDisk(dir, 0)
	require.ErrorContains(t, err, "run millrace restore again")

	require.NoError(t, os.Mkdir(filepath.Join(dir, "topics"), 0o700))
	disk, err := node.OpenDisk(dir, 0)
	require.NoError(t, err, "an interrupted restore of one more topic does not keep the broker from starting")
	require.NoError(t, disk.Close())
}
