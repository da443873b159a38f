package backup

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/disktest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// Guarantee: this limit holds, and does not block the work that frees it.
func TestKilledRestoreLeavesNothing(t *testing.T) {
	onEachSite(t, func(s *site) {
		archive := s.deleted(2)
		commit := s.prepared(s.cl, archive, "orders")
		var id adminwire.RestoreID
		ask := func(op protocol.Opcode, m interface{ AppendTo([]byte) []byte }) error {
			return raw.Of(s.cl).Ask(s.Context(), op, "orders", m, &id)
		}
		for range 3 {
			require.NoError(s, ask(protocol.OpRestoreBegin, &adminwire.RestoreBegin{Source: "orders"}))
		}
		require.ErrorIs(s, ask(protocol.OpRestoreBegin, &adminwire.RestoreBegin{Source: "orders"}), protocol.Quota)
		require.ErrorContains(s, ask(protocol.OpRestoreStep, &adminwire.RestoreStep{Restore: id.Restore, Action: adminwire.RestoreWrite, Chunk: adminwire.RestoreWindow}), "too far ahead")
		require.ErrorContains(s, ask(protocol.OpRestoreCommit, &id), "no checked topic")
		require.False(s, s.has("orders"))
		s.requireTidy(65 * time.Second)
		require.ErrorContains(s, commit(s.cl), "without creating the topic")
		s.restored(archive, "orders")
	})
}

// Guarantee: a topic is restored whole or not at all, and replaces no other.
func TestTopicThatIsCreatedDuringARestoreStays(t *testing.T) {
	onEachSite(t, func(s *site) {
		commit := s.prepared(s.cl, s.deleted(2), "orders")
		sent(s.T, s.cl, "orders", "new")
		require.ErrorContains(s, commit(s.cl), "--as")
		s.restart()
		require.ErrorContains(s, commit(s.cl), "without creating the topic")
		require.Equal(s, []string{"new"}, values(s.T, s.cl, "orders"))
		s.requireTidy(5 * time.Second)
	})
}

func TestSlowRestoreDoesNotExpire(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{Cluster: func(n *clustertest.Node, o *cluster.Options) { o.CopyRate = int64(n.Index % 2 * 6) }})
		archive, began := s.deleted(1), time.Now()
		s.restored(archive, "orders", "--rate", fmt.Sprint(len(archive)/70))
		require.Greater(t, time.Since(began), 140*time.Second, "both the upload and the copy outlast a minute of virtual time")
	})
}

// The command asks another node if its own stops answering, and that answer has to remain true.
func TestAnotherNodeDecidesARepeatedCommit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{})
		archive, first, other := s.deleted(1), s.cluster.Nodes[0].Client(), s.cluster.Nodes[1].Client()
		commit := s.prepared(first, archive, "orders")
		require.ErrorContains(t, commit(other), "without creating the topic")
		require.ErrorContains(t, commit(first), "given up")

		commit = s.prepared(first, archive, "orders")
		s.cluster.Nodes[2].Kill()
		s.cluster.Nodes[2].Start() // and removes its copy
		testenv.Sleep(5 * time.Second)
		require.ErrorContains(t, commit(first), "given up")

		commit = s.prepared(first, archive, "orders")
		require.NoError(t, errors.Join(commit(first), commit(first), commit(other)))
	})
}

func TestRestoreWithADeadNode(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{})
		archive, c := s.deleted(3), s.cluster
		c.Nodes[2].Kill()
		testenv.Sleep(3 * time.Second)
		require.Contains(t, s.restored(archive, "orders"), "2 of 3 replicas")
		sent(t, s.cl, "orders", "new")
		c.Nodes[2].Start()
		c.Settle()
		c.Nodes[0].Kill()
		require.ElementsMatch(t, []string{"0", "1", "2", "new"}, values(t, s.cl, "orders"))
	})
}

func TestRestoreNeedsAMajorityOfTheReplicas(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{})
		archive, c := s.deleted(1, protocol.Setting{ID: protocol.SettingReplicas, Value: 4}), s.cluster
		c.NewNode().Start() // it has no vote on the metadata
		c.Settle()
		c.Nodes[2].Kill()
		c.Nodes[3].Kill()
		testenv.Sleep(3 * time.Second)
		require.Contains(t, s.restore(archive, "orders").stderr, "only 2 nodes are up for 4 replicas")
		require.False(t, s.has("orders"))
		s.requireTidy(3 * time.Second)
	})
}

func TestRestorePlacesNothingOnANodeThatLeaves(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{Nodes: 4})
		archive, first, leaving := s.deleted(4), s.cluster.Nodes[0].Client(), s.cluster.Nodes[3]
		made(t, s.cl, "other", partitions(4)) // so that the removal takes a while
		commit := s.prepared(first, archive, "orders")
		require.NoError(t, raw.Of(first).Ask(t.Context(), protocol.OpClusterChange, "", &adminwire.Change{Action: adminwire.Remove, Node: leaving.Addr}, nil))
		require.ErrorContains(t, commit(first), "began during the restore")
		s.cluster.Await("the removal", leaving.Removed)
		leaving.Stop()
		require.ErrorContains(t, commit(first), "was removed during the restore")
		s.restored(archive, "orders")
		require.Len(t, values(t, first, "orders"), 4)
	})
}

func TestRestoreRefusesACopyThatANodeHasDamaged(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var damaged atomic.Bool
		s := clusterSite(t, clustertest.Options{Fault: func(n *clustertest.Node, op vfs.Op) error {
			if n.Index != 1 || op.Kind != vfs.OpSync || !strings.HasPrefix(op.Name, backupfile.SeedRoot) || !strings.HasSuffix(op.Name, ".wal") || damaged.Swap(true) {
				return nil
			}
			info, err := n.Disk.Stat(op.Name)
			if err != nil {
				return err
			}
			f, err := n.Disk.OpenWrite(op.Name)
			if err != nil {
				return err
			}
			_, err = f.WriteAt([]byte("rot"), info.Size-3) // in the last frame, where it looks like an interrupted write
			return errors.Join(err, f.Close())
		}})
		archive := s.deleted(1)
		require.Regexp(t, "copy to node .* is damaged", s.restore(archive, "orders").stderr)
		require.False(t, s.has("orders"))
		s.requireTidy(3 * time.Second)
		s.restored(archive, "orders")
	})
}

func TestOnlyReplicaThatMissesTheCommit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var stuck atomic.Bool
		s := clusterSite(t, clustertest.Options{Fault: func(_ *clustertest.Node, op vfs.Op) error {
			if stuck.Load() && op.Kind == vfs.OpRename && strings.HasPrefix(op.Name, "restoring/") {
				return syscall.ENOSPC
			}
			return nil
		}})
		archive, c := s.deleted(3, protocol.Setting{ID: protocol.SettingReplicas, Value: 1}), s.cluster
		first := c.Nodes[0].Client()
		commit := s.prepared(first, archive, "orders")
		for _, n := range c.Nodes[1:] { // on the first, a power cut may change the last index, which a start rebuilds
			disktest.RequireDurable(t, n.Disk, "restoring")
		}
		c.Nodes[2].Kill()
		stuck.Store(true)
		require.NoError(t, commit(first))
		c.Nodes[2].Start()
		testenv.Sleep(5 * time.Second)
		stuck.Store(false)
		c.Settle()
		require.ElementsMatch(t, []string{"0", "1", "2"}, values(t, s.cl, "orders"))

		commit = s.prepared(first, archive, "lost")
		require.NoError(t, c.Nodes[2].Disk.RemoveAll("restoring"))
		require.NoError(t, commit(first))
		require.Equal(t, 1, c.Nodes[0].Status("lost").WithoutLeader, "it is not served as an empty partition")
	})
}

func TestRestoreLeavesRoomForOtherTopics(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{})
		archive := s.deleted(2)
		for _, n := range s.cluster.Nodes[:2] {
			n.Disk.SetSpace(200<<20, 1<<40)
			require.Contains(t, s.restore(archive, "orders").stderr, "free for other topics")
			require.False(t, s.has("orders"))
			s.requireTidy(3 * time.Second)
			n.Disk.SetSpace(1<<39, 1<<40)
		}
		s.restored(archive, "orders")
	})
}

// tripwire stops a disk at the nth flush or rename that concerns a topic.
type tripwire struct {
	topic   string
	left    atomic.Int64
	tripped chan struct{}
}

func (w *tripwire) fault(op vfs.Op) error {
	if w == nil {
		return nil
	}
	if (op.Kind == vfs.OpRename || op.Kind == vfs.OpSyncDir || op.Kind == vfs.OpSync) && strings.Contains(op.Name, w.topic+".") && w.left.Add(-1) == 0 {
		close(w.tripped)
	}
	if w.left.Load() <= 0 && strings.Contains(op.Name, w.topic+".") {
		return syscall.EIO
	}
	return nil
}

// crashAtEachStep requires that the topic is whole or absent after each crash, and whole if the command said so.
func (s *site) crashAtEachStep(armed *atomic.Pointer[tripwire], crash func()) {
	archive := s.deleted(2)
	for step, more := 1, true; more; step += soak.Step(7) {
		w := &tripwire{topic: fmt.Sprint("step", step), tripped: make(chan struct{})}
		w.left.Store(int64(step))
		armed.Store(w)
		done := make(chan outcome, 1)
		go func() { done <- s.restore(archive, "orders", "--as", w.topic) }()
		select {
		case <-w.tripped:
		case <-time.After(5 * time.Second):
			more = false
		}
		crash()
		got := <-done
		if s.has(w.topic) {
			require.NotContains(s, got.stderr, "was not restored")
		} else {
			require.NotEqual(s, cli.ExitOK, got.code)
			s.restored(archive, "orders", "--as", w.topic)
		}
		require.ElementsMatch(s, []string{"0", "1"}, values(s.T, s.cl, w.topic), "step %d", step)
		require.NoError(s, s.cl.DeleteTopic(s.Context(), w.topic))
	}
	s.requireTidy(65 * time.Second)
}

// Guarantee: a topic is restored whole or not at all, and replaces no other.
func TestCrashAtEachStepOfARestore(t *testing.T) {
	soak.Exhaustive(t)
	var armed atomic.Pointer[tripwire]
	testenv.Run(t, func(t *testing.T) {
		s := standaloneSite(t, func(op vfs.Op) error {
			if op.Kind == vfs.OpLock && op.Name == lockName { // the next start
				armed.Store(nil)
			}
			return armed.Load().fault(op)
		})
		s.crashAtEachStep(&armed, s.restart)
	})
	for victim := range 2 { // the node that runs the restore, and another
		testenv.Run(t, func(t *testing.T) {
			s := clusterSite(t, clustertest.Options{Fault: func(n *clustertest.Node, op vfs.Op) error {
				if n.Index != victim {
					return nil
				}
				return armed.Load().fault(op)
			}})
			rng := rand.New(rand.NewPCG(52, uint64(victim)))
			s.crashAtEachStep(&armed, func() {
				s.cluster.Nodes[victim].PowerCut(rng)
				armed.Store(nil)
				s.cluster.Nodes[victim].Start()
				s.cluster.Settle()
			})
		})
	}
}

func TestOfflineRestoreRefusesAMember(t *testing.T) {
	dir := t.TempDir()
	disk, err := vfs.OS(dir)
	require.NoError(t, err)
	require.NoError(t, errors.Join(cluster.Found(disk), disk.MkdirAll(catalog.Root), disk.Close()))
	for _, flags := range [][]string{nil, {"--topic", "orders"}} {
		got := run(t.Context(), nil, append([]string{"restore", "testdata/format3.tar", dir}, flags...)...)
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "millrace topics restore")
	}
}

func TestRestoreIsAudited(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		log, err := os.Create(filepath.Join(t.TempDir(), "log"))
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, log.Close()) })
		s := clusterSite(t, clustertest.Options{Log: log})
		s.restored(s.deleted(1), "orders", "--as", "copy")
		testenv.Sleep(time.Second)
		text, err := os.ReadFile(log.Name())
		require.NoError(t, err)
		require.Regexp(t, `RESTORE_BEGIN.*copy from orders`, string(text))
		require.Regexp(t, `RESTORE_COMMIT.*copy`, string(text))
	})
}

func TestVerifyIgnoresAnUnfinishedCopy(t *testing.T) {
	dir := t.TempDir()
	must(t, "restore", "testdata/format3.tar", dir, "--allow-expiry")
	log := filepath.Join(dir, backupfile.SeedRoot, "orders.0000000000000001", "0")
	require.NoError(t, os.MkdirAll(log, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(log, "00000000000000000000-0.wal"), []byte("half"), 0o600))
	verified(t, dir)
}

func TestFailedReadOfTheTargetIsNoDamageOfTheArchive(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var readsLeft atomic.Int64
		s := standaloneSite(t, func(op vfs.Op) error {
			if op.Kind == vfs.OpRead && strings.Contains(op.Name, ".new/") && readsLeft.Add(-1) == 0 {
				return syscall.EIO
			}
			return nil
		})
		archive := s.deleted(1)
		for read := int64(1); readsLeft.Load() <= 0; read++ {
			readsLeft.Store(read)
			got := s.restore(archive, "orders", "--as", fmt.Sprint("copy", read))
			require.NotEqual(t, cli.ExitDamage, got.code, got.stderr)
			require.True(t, read > 1 || got.code != cli.ExitOK, "the first read fails")
		}
	})
}
