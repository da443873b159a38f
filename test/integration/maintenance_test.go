package integration

import (
	"errors"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// maintenanceProblems returns the lines of all nodes, and the sum of their metrics.
func (s *site) maintenanceProblems() (lines string, failing uint64) {
	for _, n := range s.Nodes {
		report := n.Broker.Health()
		for _, p := range report.Problems(nil) {
			if p.Check == "maintenance" {
				lines += p.Text + "\n"
			}
		}
		for _, stat := range n.Broker.Stats() {
			if stat.Name == "maintenance_failing" {
				failing += stat.Value
			}
		}
	}
	return lines, failing
}

func TestMaintenanceThatKeepsFailingIsAProblemUntilItSucceeds(t *testing.T) {
	const firstOffset = "00000000000000000000-" // begins the name of the segment that a compaction writes
	creates := func(dir, suffix string) func(vfs.Op) bool {
		return func(op vfs.Op) bool {
			return op.Kind == vfs.OpCreate && strings.HasPrefix(op.Name, dir) && strings.HasSuffix(op.Name, suffix)
		}
	}
	for want, c := range map[string]struct {
		settings protocol.TopicSettings
		fails    func(vfs.Op) bool
	}{
		"t/0 is not maintained: saving a checkpoint":           {nil, creates("topics/", ".state.tmp")},
		"t/0 is not maintained: copying files from the leader": {nil, creates("topics/", ".state.part")},
		"saving a snapshot of the metadata":                    {nil, creates("meta/", ".state.tmp")},
		"t/0 is not maintained: compaction": {
			protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}, {ID: protocol.SettingSegmentAge, Value: 1000}},
			func(op vfs.Op) bool {
				return creates("topics/", ".wal")(op) && strings.HasPrefix(path.Base(op.Name), firstOffset)
			}},
		"t/0 is not maintained: completing a trim": { // that is how a cluster applies retention
			protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 1000}, {ID: protocol.SettingArchive, Value: 1}},
			creates("topics/", "ARCHIVE.tmp")},
	} {
		t.Run(want, func(t *testing.T) {
			var broken atomic.Bool
			o := clustertest.Options{
				Broker:  func(o *broker.Options) { o.CheckpointBytes = chunkBytes },
				Cluster: func(_ *clustertest.Node, o *cluster.Options) { o.SnapshotBytes = 1 },
				Fault: func(_ *clustertest.Node, op vfs.Op) error {
					if broken.Load() && c.fails(op) {
						return errors.New("the cause")
					}
					return nil
				}}
			onClusterWith(t, o, nil, func(s *site) {
				s.send(client.Message{Key: []byte("k")})
				require.NoError(s, s.cl.CommitGroup(s.Context(), "g", "t", map[uint32]uint64{0: 1}))
				s.Settle() // or the fault would keep a late follower from creating its first segment
				broken.Store(true)
				s.send(client.Message{Key: []byte("k"), Value: make([]byte, 2*chunkBytes)})
				_, err := s.cl.AlterTopic(s.Context(), "t", append(c.settings, protocol.Setting{ID: protocol.SettingMaxIDs, Value: 5}))
				require.NoError(s, err)
				for n := range uint64(10) { // the metadata log grows by the size of its snapshot
					_, err := s.cl.AlterTopic(s.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingMaxIDs, Value: 10 + n}})
					require.NoError(s, err)
				}
				testenv.Sleep(time.Minute)
				lines, failing := s.maintenanceProblems()
				require.Regexp(s, want+" has failed for .*the cause", lines)
				require.EqualValues(s, strings.Count(lines, "\n"), failing)

				broken.Store(false)
				testenv.Sleep(time.Minute)
				lines, failing = s.maintenanceProblems()
				require.Empty(s, lines)
				require.Zero(s, failing)
			})
		})
	}
}

func TestFailingRetentionIsAProblemUntilTheTopicIsDeleted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := &site{T: t, Cluster: clustertest.New(t, clustertest.Options{Standalone: true, Fault: func(_ *clustertest.Node, op vfs.Op) error {
			if op.Kind == vfs.OpCreate && path.Base(op.Name) == "ARCHIVE.tmp" {
				return errors.New("the cause")
			}
			return nil
		}})}
		s.NewNode().Start()
		s.cl = s.Client()
		_, err := s.cl.EnsureTopic(t.Context(), "t")
		require.NoError(t, err)
		_, err = s.cl.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 1000}, {ID: protocol.SettingArchive, Value: 1}})
		require.NoError(t, err)
		s.producer, err = s.cl.NewProducer()
		require.NoError(t, err)
		s.send(client.Message{})
		testenv.Sleep(time.Minute)
		lines, _ := s.maintenanceProblems()
		require.Regexp(t, "t/0 is not maintained: retention has failed for .*the cause", lines)

		require.NoError(t, s.cl.ForceDeleteTopic(t.Context(), "t"))
		lines, _ = s.maintenanceProblems()
		require.Empty(t, lines)
	})
}

func TestAFailingCompactionIsAProblemUntilItIsNotNeeded(t *testing.T) {
	for name, setting := range map[string]protocol.Setting{
		"the topic is not compacted": {ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupDelete)},
		"the segments have expired":  {ID: protocol.SettingRetention, Value: 1000},
	} {
		t.Run(name, func(t *testing.T) {
			var broken atomic.Bool
			o := clustertest.Options{Fault: func(_ *clustertest.Node, op vfs.Op) error {
				if broken.Load() && op.Kind == vfs.OpCreate && strings.HasPrefix(path.Base(op.Name), "00000000000000000000-") {
					return errors.New("the cause")
				}
				return nil
			}}
			onClusterWith(t, o, nil, func(s *site) {
				s.send(client.Message{Key: []byte("k")})
				s.send(client.Message{Key: []byte("k")})
				s.Settle() // or the fault would keep a late follower from creating its first segment
				broken.Store(true)
				_, err := s.cl.AlterTopic(s.Context(), "t", protocol.TopicSettings{
					{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact | protocol.CleanupDelete)}, {ID: protocol.SettingSegmentAge, Value: 1000}})
				require.NoError(s, err)
				testenv.Sleep(time.Minute)
				lines, _ := s.maintenanceProblems()
				require.Contains(s, lines, "compaction has failed")

				_, err = s.cl.AlterTopic(s.Context(), "t", protocol.TopicSettings{setting})
				require.NoError(s, err)
				testenv.Sleep(time.Minute)
				lines, _ = s.maintenanceProblems()
				require.Empty(s, lines)
			})
		})
	}
}

func TestAFailingCopyIsAProblemUntilTheReplicaLeads(t *testing.T) {
	var broken atomic.Pointer[clustertest.Node]
	o := clustertest.Options{
		Broker: func(o *broker.Options) { o.CheckpointBytes = chunkBytes },
		Fault: func(n *clustertest.Node, op vfs.Op) error {
			if n == broken.Load() && op.Kind == vfs.OpCreate && strings.HasSuffix(op.Name, ".state.part") {
				return errors.New("the cause")
			}
			return nil
		}}
	onClusterWith(t, o, nil, func(s *site) {
		s.send(client.Message{})
		broken.Store(s.Others(s.Leader("t", 0))[0])
		require.NoError(s, s.cl.CommitGroup(s.Context(), "g", "t", map[uint32]uint64{0: 1}))
		s.send(client.Message{Value: make([]byte, 2*chunkBytes)})
		testenv.Sleep(time.Minute)
		lines, _ := s.maintenanceProblems()
		require.Contains(s, lines, "copying files from the leader has failed")

		s.Transfer("t", 0, broken.Load())
		lines, _ = s.maintenanceProblems()
		require.Empty(s, lines)
	})
}
