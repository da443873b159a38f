package broker

import (
	"bytes"
	"context"
	"log/slog"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// saved reads what the topic's TOPIC file says.
func saved(t *testing.T, disk vfs.FS, dir string) (catalog.Topic, string) {
	t.Helper()
	body, _, err := sealed.ReadEither(disk, path.Join(dir, catalog.File), catalog.Kind, catalog.Version)
	require.NoError(t, err)
	name, id, ok := catalog.Split(path.Base(dir))
	require.True(t, ok)
	s, err := catalog.Read(disk, dir, name, id)
	require.NoError(t, err)
	return s, string(body)
}

func TestAPartitionThatIsGoneIsNotReplacedByAnEmptyLog(t *testing.T) {
	empty := func(disk vfs.FS, dir string) error { return disk.MkdirAll(dir) }
	for name, after := range map[string]func(vfs.FS, string) error{"removed": nil, "emptied": empty} {
		for _, raised := range []bool{false, true} {
			t.Run(name+map[bool]string{true: " of a raise"}[raised], func(t *testing.T) {
				disk := vfs.NewMem()
				o := options(disk)
				var log bytes.Buffer
				o.Log = slog.New(slog.NewTextHandler(&log, nil))
				b := open(t, o)
				three := protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}}
				if raised {
					_, err := b.Create("t", nil)
					require.NoError(t, err)
					_, err = b.Alter("t", three)
					require.NoError(t, err)
				} else {
					_, err := b.Create("t", three)
					require.NoError(t, err)
				}
				for _, p := range b.Topics()[0].Partitions() {
					publish(t, p, "kept")
				}
				lost := b.Topics()[0].Partitions()[2].dir
				require.NoError(t, b.Close())
				require.NoError(t, disk.RemoveAll(lost))
				if after != nil {
					require.NoError(t, after(disk, lost))
				}
				for range 2 { // a start that found it missing changes nothing for the next
					b = open(t, o)
					topic, err := b.Topic("t")
					require.NoError(t, err)
					_, err = topic.Partition(2)
					require.ErrorIs(t, err, code.ErrUnavailable)
					e := code.Of(err)
					require.Equal(t, protocol.StorageFailed, e.Code)
					require.Contains(t, e.Detail, lost)
					require.Contains(t, log.String(), lost)
					log.Reset()
					p := topic.Partitions()[2]
					_, err = p.Append(entry(t, "new"), true)
					require.ErrorIs(t, err, code.ErrUnavailable)
					_, err = p.Reader().Stretch(false).Seek(0)
					require.ErrorIs(t, err, code.ErrUnavailable)
					require.ErrorIs(t, p.Groups().Commit(context.Background(), "g", 0), code.ErrUnavailable)
					require.Equal(t, protocol.PartitionFailed, topic.Info().Partitions[2].State)
					for _, other := range topic.Partitions()[:2] {
						require.Equal(t, []string{"kept"}, contents(t, other), "the others are served")
					}
					_, err = b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 1 << 40}})
					require.NoError(t, err)
					require.NoError(t, b.Close())
				}
				b = open(t, o)
				require.NoError(t, b.Delete("t"), "to delete the topic is the way out")
				publish(t, obtain(t, b, "t"), "anew")
			})
		}
	}
}

func TestADataDirectoryThatDidNotCountPartitionsIsServedAndCounts(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, options(disk))
	_, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
	require.NoError(t, err)
	publish(t, obtain(t, b, "t"), "a")
	dir := b.Topics()[0].dir
	require.NoError(t, b.Close())
	s, body := saved(t, disk, dir)
	require.Equal(t, 2, s.Made)
	before := strings.Replace(body, " \"made\": 2,\n", "", 1)
	require.NotEqual(t, body, before)
	require.NoError(t, sealed.Write(disk, path.Join(dir, catalog.File), catalog.Kind, catalog.Version, []byte(before)))
	require.NoError(t, disk.RemoveAll(path.Join(dir, "1"))) // as after a crash before it was made

	b = open(t, options(disk))
	require.Equal(t, []string{"a"}, contents(t, obtain(t, b, "t")))
	publish(t, b.Topics()[0].Partitions()[1], "b")
	require.NoError(t, b.Close())
	s, _ = saved(t, disk, dir)
	require.Equal(t, 2, s.Made)
	require.NoError(t, disk.RemoveAll(path.Join(dir, "1")))

	b = open(t, options(disk))
	_, err = b.Topics()[0].Partition(1)
	require.ErrorIs(t, err, code.ErrUnavailable, "from now on it is missed")
}
