package cluster_test

import (
	"bytes"
	"context"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// compareReplicas runs a whole comparison of partition 0, and counts its requests.
func compareReplicas(t *testing.T, cl *client.Client, topic string) (result *adminwire.Comparison, steps int) {
	t.Helper()
	result, err := adminwire.Verify(t.Context(), 0, func(ctx context.Context, m *adminwire.VerifyRequest) (*adminwire.Comparison, error) {
		steps++
		step := new(adminwire.Comparison)
		return step, raw.Of(cl).Ask(ctx, protocol.OpClusterVerify, topic, m, step)
	})
	require.NoError(t, err)
	return result, steps
}

// fillSegments publishes messages of 33 KiB, each of which takes a segment of 64 KiB. Message i has key keys[i].
func fillSegments(t *testing.T, cl *client.Client, topic, keys string) {
	t.Helper()
	p, err := cl.NewProducer()
	require.NoError(t, err)
	for _, key := range []byte(keys) {
		_, err := p.Send(t.Context(), client.Message{Topic: topic, Key: []byte{key}, Value: make([]byte, 33<<10)})
		require.NoError(t, err)
	}
	require.NoError(t, p.Close(t.Context()))
}

// forgeMessage changes the message "forge me" on a disk, keeps its checksum valid, and returns the index of its frame.
func forgeMessage(t *testing.T, disk vfs.FS, dir string) uint64 {
	t.Helper()
	files, err := disk.ReadDir(dir)
	require.NoError(t, err)
	for _, file := range files {
		if !strings.HasSuffix(file.Name, ".wal") {
			continue
		}
		f, err := disk.OpenWrite(path.Join(dir, file.Name))
		require.NoError(t, err)
		size, err := f.Size()
		require.NoError(t, err)
		b := make([]byte, size)
		_, err = f.ReadAt(b, 0)
		require.NoError(t, err)
		for pos, at := 0, bytes.Index(b, []byte("forge me")); pos < at; {
			frame := protocol.Frame(b[pos:][:protocol.HeaderOf(b[pos:]).FrameSize()])
			if pos += len(frame); pos > at {
				b[at] = 'F'
				frame.Seal()
				_, err = f.WriteAt(b, 0)
				require.NoError(t, err)
				require.NoError(t, f.Close())
				return frame.Index()
			}
		}
		require.NoError(t, f.Close())
	}
	require.FailNow(t, "the message is not on the disk")
	return 0
}

func TestVerifyFindsAForgedFrameAndAnAbsentReplica(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1, setting(protocol.SettingSegmentBytes, 64<<10))
		leader := c.Leader("orders", 0)
		cl, follower := leader.Client(), c.Others(leader)[0]
		fillSegments(t, cl, "orders", strings.Repeat("k", 20))
		p, err := cl.NewProducer()
		require.NoError(t, err)
		_, err = p.Send(t.Context(), client.Message{Topic: "orders", Value: []byte("forge me")})
		require.NoError(t, err)
		require.NoError(t, p.Close(t.Context()))
		publish(t, cl, "orders", 0, 3)

		result, steps := compareReplicas(t, cl, "orders")
		require.Equal(t, adminwire.Equal, result.Verdict)
		require.Equal(t, result.Commit, result.Frames)
		require.Greater(t, steps, 1)
		result, _ = compareReplicas(t, cl, "")
		require.Equal(t, adminwire.Equal, result.Verdict)
		require.NotZero(t, result.Frames)

		dir := path.Join(catalog.Dir("orders", leader.Member.Topic("orders").ID), "0")
		follower.Stop()
		testenv.Sleep(time.Second)
		result, _ = compareReplicas(t, cl, "orders")
		require.Equal(t, adminwire.Incomplete, result.Verdict)
		require.Equal(t, result.Commit, result.Frames, "the other two are compared")
		for _, r := range result.Replicas {
			require.Equal(t, r.Client == follower.Addr, r.Problem == "its node is down")
		}

		index := forgeMessage(t, follower.Disk, dir)
		follower.Start()
		c.Settle()
		result, _ = compareReplicas(t, cl, "orders")
		require.Equal(t, adminwire.Different, result.Verdict)
		require.Equal(t, index, result.Difference.Index)
		require.Equal(t, []string{follower.Addr}, result.Difference.Versions[1])

		_, err = leader.Member.Change(t.Context(), "orders", &adminwire.Change{Action: adminwire.Move, Node: follower.Addr, To: follower.Addr})
		require.NoError(t, err)
		awaitMoved(c, "orders")
		c.Settle()
		result, _ = compareReplicas(t, cl, "orders")
		require.Equal(t, adminwire.Equal, result.Verdict, "after the documented remedy")
	})
}

func TestVerifyComparesCompactedSegmentsAndCheckpoints(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "users", 1, setting(protocol.SettingSegmentBytes, 64<<10), setting(protocol.SettingCleanup, uint64(protocol.CleanupCompact)))
		leader := c.Leader("users", 0)
		cl, follower := leader.Client(), c.Others(leader)[0]
		fillSegments(t, cl, "users", "xaabcabd")
		_, err := cl.TrimTopic(t.Context(), "users", 0, protocol.At(1), false)
		require.NoError(t, err)
		_, err = cl.CompactTopic(t.Context(), "users", 0)
		require.NoError(t, err)
		testenv.Sleep(15 * time.Second)
		require.Len(t, read(t, cl, "users"), 4)

		result, _ := compareReplicas(t, cl, "users")
		require.Equal(t, adminwire.Equal, result.Verdict)
		require.GreaterOrEqual(t, result.Frames, uint64(4))
		require.Less(t, result.Frames, result.Commit)
		require.Zero(t, result.Skipped)
		require.NotZero(t, result.Checkpoints)

		dir := path.Join(catalog.Dir("users", leader.Member.Topic("users").ID), "0")
		follower.Stop()
		log := vfs.Folder(follower.Disk, dir)
		list, err := checkpointfile.List(log)
		require.NoError(t, err)
		require.NoError(t, (&checkpointfile.File{Rest: []byte("another state")}).Write(log, dir, checkpointfile.Name(list[0])))
		follower.Start()
		c.Settle()
		result, _ = compareReplicas(t, cl, "users")
		require.NotNil(t, result.Difference)
		require.True(t, result.Difference.Checkpoint)
		require.Equal(t, list[0], result.Difference.Index)
		require.Equal(t, []string{follower.Addr}, result.Difference.Versions[1])
	})
}
