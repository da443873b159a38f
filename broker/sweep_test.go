package broker

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// The broker never runs long enough for its ticker. Groups and a queue make retention wait for two checkpoints.
func TestOneStartExpiresAndCompacts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := context.Background()
		o := Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }}
		b, err := Open(o)
		require.NoError(t, err)
		for name, settings := range map[string]protocol.TopicSettings{
			"expired":   {{ID: protocol.SettingRetention, Value: 5000}},
			"archived":  {{ID: protocol.SettingRetention, Value: 5000}, {ID: protocol.SettingArchive, Value: 1}, {ID: protocol.SettingArchiveRetention, Value: 6000}},
			"compacted": {{ID: protocol.SettingSegmentAge, Value: 5000}, {ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}},
		} {
			topic, err := b.Create(name, append(settings, protocol.Setting{ID: protocol.SettingPartitions, Value: 3}))
			require.NoError(t, err)
			if name != "compacted" { // which keeps what a queue has not settled
				_, err = b.CreateSubscription(ctx, name, group("q", uint64(protocol.SettingRetain), 0), 0)
				require.NoError(t, err)
			}
			for _, p := range topic.Partitions() {
				var batch protocol.Batch
				for range 5 {
					require.NoError(t, batch.Add([]byte("key"), []byte("value"), nil))
				}
				run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
				require.NoError(t, err)
				_, err = p.Append([]storage.Entry{{Run: run}}, true)
				require.NoError(t, err)
				require.NoError(t, p.Groups().Commit(ctx, "g", 0))
			}
		}
		require.NoError(t, b.Close())
		<-time.After(7 * time.Second)

		b, err = Open(o)
		require.NoError(t, err)
		defer func() { require.NoError(t, b.Close()) }()
		<-time.After(time.Second) // compaction is paced
		for _, topic := range b.Topics() {
			for _, p := range topic.Partitions() {
				if topic.Name() == "compacted" {
					require.EqualValues(t, 4, p.Compaction().Cleanup().Records)
				} else {
					require.EqualValues(t, 5, p.Reader().Stretch(true).Start(), topic.Name())
				}
				_, known := p.Groups().Committed("g")
				require.True(t, known)
			}
		}
	})
}

func TestIdleSubscriptionExpiresOverRestartsButNotWhileTheBrokerIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }}
		spec := &protocol.SubscriptionSpec{Name: "q", From: protocol.Start}
		spec.Settings = append(spec.Settings, protocol.Setting{ID: protocol.SettingDisconnectTimeout, Value: 20_000})
		for start, want := range []int32{1, 1, 1, 0} {
			b, err := Open(o)
			require.NoError(t, err)
			if start == 0 {
				_, err = b.CreateSubscription(context.Background(), "t", spec, 0)
				require.NoError(t, err)
			}
			left := b.Topics()[0].subs.count.Load()
			<-time.After(7 * time.Second)
			require.NoError(t, b.Close())
			require.Equal(t, want, left, "start %d", start)
			<-time.After(time.Hour)
		}
	})
}
