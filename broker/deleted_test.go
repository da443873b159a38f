package broker

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// TestPowerCutAmidTheRemovalOfATopicLeavesNoOrphan: a crash during a removal left segments that nobody knew, for
// ever. After the next start the topic is there, whole, with its archive, or nothing of it is.
func TestPowerCutAmidTheRemovalOfATopicLeavesNoOrphan(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, options(disk))
	_, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}, {ID: protocol.SettingSegmentBytes, Value: 64 << 10},
		{ID: protocol.SettingArchive, Value: 1}, {ID: protocol.SettingRetention, Value: 0}, {ID: protocol.SettingRetentionBytes, Value: 64 << 10}})
	require.NoError(t, err)
	topic, err := b.Topic("t")
	require.NoError(t, err)
	for i := range 100 {
		publish(t, topic.Partitions()[i%2], strings.Repeat("x", 5000))
	}
	for range 3 {
		b.Tend(context.Background())
	}
	info := topic.Info()
	require.Greater(t, info.Archived, uint32(3))
	require.Equal(t, info.Archived, b.Topics()[0].Info().Archived)

	rng := rand.New(rand.NewPCG(3, 3))
	var mu sync.Mutex // partitions close side by side
	var images []*vfs.Mem
	disk.OnSync(func(string, string) {
		mu.Lock()
		defer mu.Unlock()
		images = append(images, disk.Crash(rng), disk.CrashClean())
	})
	require.NoError(t, b.Delete("t"))
	disk.OnSync(nil)
	for range 30 {
		images = append(images, disk.Crash(rng))
	}
	there, gone := 0, 0
	for i, img := range images {
		for range 2 {
			b := open(t, options(img))
			note := fmt.Sprint("image ", i)
			list, err := img.ReadDir(catalog.Root)
			require.NoError(t, err)
			if len(b.Topics()) == 0 {
				gone++
				require.Empty(t, list, note)
			} else {
				there++
				require.Len(t, list, 1, note)
				now := b.Topics()[0].Info()
				require.Equal(t, info.Archived, now.Archived, note)
				require.Equal(t, info.Partitions[0].End, now.Partitions[0].End, note)
			}
			require.NoError(t, b.Close())
		}
	}
	require.Positive(t, there)
	require.Positive(t, gone)
}

// TestArchiveFollowsItsSettings: what retention takes goes into the archive while the setting is on, and maintenance
// lets the archive's own retention work, also on a topic that is only compacted.
func TestArchiveFollowsItsSettings(t *testing.T) {
	ctx := context.Background()
	var c clock
	b := open(t, at(vfs.NewMem(), &c))
	k := compacted(t, b, 6, protocol.Setting{ID: protocol.SettingArchive, Value: 1}, protocol.Setting{ID: protocol.SettingArchiveRetention, Value: 3_600_000})
	k.fill(t, 300)
	b.Tend(ctx)
	b.Compact(ctx)
	topic := b.Topics()[0]
	first := topic.Info()
	require.Positive(t, first.Archived)
	require.Positive(t, first.ArchivedBytes)
	stat := func(name string) uint64 {
		for _, s := range b.Stats() {
			if s.Name == name {
				return s.Value
			}
		}
		t.Fatal(name)
		return 0
	}
	require.Equal(t, uint64(first.Archived), stat("segments_archived"))
	require.Equal(t, first.ArchivedBytes, stat("bytes_archived"))

	_, err := b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingArchive, Value: 0}})
	require.NoError(t, err)
	k.fill(t, 300)
	b.Tend(ctx)
	b.Compact(ctx)
	require.Equal(t, first.Archived, topic.Info().Archived)
	_, err = b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingArchiveBytes, Value: first.ArchivedBytes - 1}})
	require.NoError(t, err)
	b.Tend(ctx)
	require.Equal(t, first.Archived-1, topic.Info().Archived)
	c.ns.Add(2 * 3600 * 1_000_000_000)
	b.Tend(ctx)
	require.Zero(t, topic.Info().Archived)
	require.Equal(t, uint64(first.Archived), stat("segments_unarchived"))
}
