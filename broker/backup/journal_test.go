package backup

import (
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestBackupOfAKilledBrokerHasWhatIsOnlyInTheJournal(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS("../../testdata/wal/journal")))
	tree, err := vfs.OS(dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, tree.Close()) }()
	archive, _, err := backUp(t, tree, func() time.Time { return time.Unix(1, 0) }, false) // its clock is behind
	require.NoError(t, err)
	_, report, err := unpack(t, archive, false)
	require.NoError(t, err)
	require.Len(t, report.Partitions, 3)
	for _, p := range report.Partitions {
		require.EqualValues(t, 40, p.End)
	}

	require.NoError(t, os.Truncate(filepath.Join(dir, "JOURNAL.1"), 10000))
	_, _, err = backUp(t, tree, time.Now, false)
	require.ErrorContains(t, err, "JOURNAL.1")
}

// The broker appends between any two steps of the backup, so much that its journal is reused meanwhile.
func TestBackupOfARunningBrokerHasAllThatWasAcknowledged(t *testing.T) {
	var clock atomic.Int64
	now, disk := func() int64 { return clock.Add(1) }, vfs.NewMem()
	b, err := broker.Open(broker.Options{FS: disk, Now: now, Upkeep: -1, JournalBytes: 64 << 10})
	require.NoError(t, err)
	defer func() { require.NoError(t, b.Close()) }()
	topic, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}})
	require.NoError(t, err)
	var acknowledged uint64
	round := func() {
		for _, p := range topic.Partitions() {
			var batch protocol.Batch
			require.NoError(t, batch.Add(nil, fmt.Appendf(nil, "%300d", acknowledged), nil))
			run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
			require.NoError(t, err)
			require.NoError(t, errors.Join(p.StageOnce([]storage.Entry{{Run: run}}, false, nil)[0].Err, p.WriteStaged()))
		}
		acknowledged++
	}
	for range 30 {
		round()
	}
	for i := range 6 {
		before := acknowledged
		_, report, err := backUp(t, vfs.Fault(disk, func(op vfs.Op) error {
			if i > 0 && op.Kind == vfs.OpOpen && path.Ext(op.Name) != ".wal" {
				round()
			}
			return nil
		}), func() time.Time { return time.Unix(0, now()) }, false)
		require.NoError(t, err)
		for _, p := range report.Partitions {
			require.GreaterOrEqual(t, p.End, before)
			require.Equal(t, report.Partitions[0].End, p.End, "one cut for all")
		}
	}
}
