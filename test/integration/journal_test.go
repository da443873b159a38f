package integration

import (
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

var updateJournal = flag.Bool("update-journal", false, "write testdata/wal/journal again: only for a new format, which gets a directory of its own")

// journalFixture is the data directory of a killed broker. Its topic t has three partitions of 40 messages, the last
// of which are only in the journal.
const journalFixture = "../../testdata/wal/journal"

func openJournalFixture(t *testing.T, dir string) *broker.Broker {
	t.Helper()
	disk, err := vfs.OS(dir)
	require.NoError(t, err)
	b, err := broker.Open(broker.Options{FS: disk, Now: time.Unix(1_800_000_000, 0).UnixNano, Upkeep: -1})
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, b.Close())
		require.NoError(t, disk.Close())
	})
	return b
}

func TestJournalOfVersion1IsReplayed(t *testing.T) {
	if *updateJournal {
		writeJournalFixture(t)
	}
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS(journalFixture)))
	names, err := filepath.Glob(filepath.Join(dir, "topics/*/*/*.wal"))
	require.NoError(t, err)
	require.Len(t, names, 3)
	stored := func(partition int) bool {
		content, err := os.ReadFile(names[partition])
		require.NoError(t, err)
		return strings.Contains(string(content), fmt.Sprintf("message %d/39", partition))
	}
	require.False(t, stored(0) || stored(1) || stored(2))
	b := openJournalFixture(t, dir)
	require.Empty(t, b.Health().Findings)
	topic, err := b.Topic("t")
	require.NoError(t, err)
	for i, p := range topic.Partitions() {
		require.Equal(t, storage.End{Offset: 40, Index: 40}, p.PartLog().Visible())
		require.Zero(t, p.PartLog().Epoch())
		require.True(t, stored(i))
	}
}

func writeJournalFixture(t *testing.T) {
	live := t.TempDir()
	topic, err := openJournalFixture(t, live).Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}})
	require.NoError(t, err)
	for offset := range 40 {
		for i, p := range topic.Partitions() {
			var b protocol.Batch
			require.NoError(t, b.Add(nil, fmt.Appendf(nil, "message %d/%d", i, offset), nil))
			run, err := protocol.CheckRun(b.Seal(), protocol.DefaultMessageBytes)
			require.NoError(t, err)
			require.NoError(t, p.StageOnce([]storage.Entry{{Run: run}}, true, nil)[0].Err)
		}
		for _, p := range topic.Partitions() {
			require.Eventually(t, func() bool { return p.PartLog().Visible().Offset > uint64(offset) }, time.Minute, time.Millisecond)
		}
	}
	require.NoError(t, os.RemoveAll(journalFixture))
	require.NoError(t, os.CopyFS(journalFixture, os.DirFS(live)))
	require.NoError(t, os.Remove(filepath.Join(journalFixture, "LOCK")))
	require.NoError(t, filepath.WalkDir(journalFixture, func(name string, e fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(name) != ".wal" && !strings.HasPrefix(e.Name(), "JOURNAL") {
			return err
		}
		content, err := os.ReadFile(name) // without most of the space that is prepared ahead
		require.NoError(t, err)
		return os.Truncate(name, int64(min(len(content), len(strings.TrimRight(string(content), "\x00"))+16)))
	}))
}
