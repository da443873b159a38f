package backup

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// A change of a subscription is acknowledged even if a partition has no leader to append it.
func TestClusterBackupHoldsSubscriptionChangesThatALeaderMissed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		ctx, c := t.Context(), clustertest.Start(t)
		made(t, c.Client(), "jobs", partitions(1), protocol.Setting{ID: protocol.SettingReplicas, Value: 1})
		holder := c.Leader("jobs", 0)
		cl := c.Others(holder)[0].Client()
		for _, name := range []string{"deleted", "paused"} {
			_, err := cl.CreateSubscription(ctx, "jobs", protocol.SubscriptionSpec{Name: name}, false)
			require.NoError(t, err)
		}
		holder.Kill()
		testenv.Sleep(10 * time.Second)
		require.NoError(t, cl.DeleteSubscription(ctx, "jobs", "deleted"))
		require.NoError(t, cl.PauseSubscription(ctx, "jobs", "paused"))
		holder.Start()
		c.Leader("jobs", 0)
		file := filepath.Join(t.TempDir(), "cluster.tar")
		_, err := backUpCluster(t, cl, file, Options{}, func() {})
		require.NoError(t, err)

		cl = clusterFrom(t, file).Client()
		_, err = cl.DescribeSubscription(ctx, "jobs", "deleted")
		require.ErrorIs(t, err, protocol.UnknownSubscription)
		info, err := cl.DescribeSubscription(ctx, "jobs", "paused")
		require.NoError(t, err)
		require.True(t, info.Spec.Settings.Paused())
	})
}

func TestClusterBackupOfCompactedAndLeaderAcknowledgedTopics(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		ctx, cl := t.Context(), clustertest.Start(t).Client()
		made(t, cl, "users", partitions(1), protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10},
			protocol.Setting{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)})
		made(t, cl, "fast", partitions(1), protocol.Setting{ID: protocol.SettingReplicaAck, Value: uint64(protocol.ReplicaAckLeader)},
			protocol.Setting{ID: protocol.SettingDurability, Value: uint64(protocol.LevelWritten)})
		p, err := cl.NewProducer()
		require.NoError(t, err)
		for _, key := range []byte("aabcabd") {
			_, err := p.Send(ctx, client.Message{Topic: "users", Key: []byte{key}, Value: make([]byte, 33<<10)})
			require.NoError(t, err)
		}
		_, err = cl.CompactTopic(ctx, "users", 0)
		require.NoError(t, err)
		testenv.Sleep(15 * time.Second)
		require.Len(t, values(t, cl, "users"), 4)
		sent(t, cl, "fast", "a", "b")
		file := filepath.Join(t.TempDir(), "cluster.tar")
		_, err = backUpCluster(t, cl, file, Options{}, func() {})
		require.NoError(t, err)

		c := clusterFrom(t, file)
		c.Nodes[0].Kill() // the others have copies
		cl = c.Client()
		require.Equal(t, []string{"a", "b"}, values(t, cl, "fast"))
		var offsets []uint64
		for r, err := range cl.Read(ctx, "users", client.Until(protocol.End)) {
			require.NoError(t, err)
			offsets = append(offsets, r.Offset)
		}
		require.Equal(t, []uint64{3, 4, 5, 6}, offsets)
	})
}
