package backup

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestRestoreAcceptsANewFileSystemAndBackupRefusesALinkedTopic(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, lostAndFound), 0))
	_, err := restore(context.Background(), bytes.NewReader(sound(t)), dir, RestoreOptions{now: time.Now, AllowExpiry: true})
	require.NoError(t, err)
	require.DirExists(t, filepath.Join(dir, lostAndFound))

	require.NoError(t, os.Symlink("elsewhere", filepath.Join(dir, "topics", "linked.0000000000000001")))
	got := run(context.Background(), nil, "backup", dir, filepath.Join(t.TempDir(), "copy.tar"))
	require.Contains(t, got.stderr, "topic linked cannot be copied")
}

func TestRestoreRaisesTheEpochOfAnEmptyLastSegmentOnce(t *testing.T) {
	dir := t.TempDir()
	data, archive, restored := filepath.Join(dir, "data"), filepath.Join(dir, "copy.tar"), filepath.Join(dir, "restored")
	withBroker := func(dir string, use func(*broker.Broker)) {
		disk, err := vfs.OS(dir)
		require.NoError(t, err)
		b, err := broker.Open(broker.Options{FS: disk, Now: time.Unix(1_800_000_000, 0).UnixNano})
		require.NoError(t, err)
		use(b)
		require.NoError(t, b.Close())
		require.NoError(t, disk.Close())
	}
	withBroker(data, func(b *broker.Broker) {
		topic, err := b.Create("t", nil)
		require.NoError(t, err)
		var batch protocol.Batch
		require.NoError(t, batch.Add(nil, []byte("one"), nil))
		run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
		require.NoError(t, err)
		_, err = topic.Partitions()[0].Append([]storage.Entry{{Run: run}}, true)
		require.NoError(t, err)
	})
	withBroker(data, func(b *broker.Broker) {
		topic, err := b.Topic("t")
		require.NoError(t, err)
		_, err = topic.Partitions()[0].Retention().Trim(protocol.End, binding.Unlimited, retention.Erase)
		require.NoError(t, err)
	})
	must(t, "backup", data, archive)
	require.EqualValues(t, 1, must(t, "restore", archive, restored).Partitions[0].Epoch)
	withBroker(restored, func(b *broker.Broker) {
		topic, err := b.Topic("t")
		require.NoError(t, err)
		require.EqualValues(t, 1, topic.Partitions()[0].PartLog().Info().Epoch)
	})
}
