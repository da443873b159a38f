package backup

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/internal/broker/backupfile"
	"github.com/millrace-mq/millrace/internal/format/nodefile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestRestorePassesOnARaisedFormat(t *testing.T) {
	tree := func(dir string) vfs.FS {
		disk, err := vfs.OS(dir)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, disk.Close()) })
		return disk
	}
	b := brokertest.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.UpgradeHold = "0.5.0" }}) // later formats are all raised
	sent(t, open(t, b.Addr()), "a", "1")
	b.Stop()
	file, existing, empty := filepath.Join(t.TempDir(), "b.tar"), t.TempDir(), t.TempDir()
	must(t, "backup", b.Dir(), file)
	must(t, "restore", file, existing)
	require.Equal(t, backupfile.Format, formatOf(tree(existing)))

	require.NoError(t, nodefile.Raise(tree(b.Dir())))
	must(t, "backup", b.Dir(), file)
	must(t, "restore", file, empty)
	must(t, "restore", "--topic", "a", "--as", "b", file, existing)
	for _, dir := range []string{empty, existing} {
		require.Equal(t, backupfile.RaisedFormat, formatOf(tree(dir)))
		verified(t, dir)
	}
}
