package integration

import (
	"bytes"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// used adds up the sizes of the files below dir.
func used(disk vfs.FS, dir string) (bytes int64) {
	list, _ := disk.ReadDir(dir) // it may just have been removed
	for _, e := range list {
		bytes += e.Size
		if e.Dir {
			bytes += used(disk, path.Join(dir, e.Name))
		}
	}
	return bytes
}

// volume gives a disk a capacity: it reports the free space, and refuses writes beyond it.
type volume struct{ capacity atomic.Int64 } // 0 = unlimited

// fill takes every free byte, as another process would.
func (v *volume) fill(disk *vfs.Mem) { v.capacity.Store(used(disk, ".")) }

func (v *volume) decide(disk *vfs.Mem, op vfs.Op) error {
	capacity := v.capacity.Load()
	switch {
	case capacity == 0:
	case op.Kind == vfs.OpSpace:
		disk.SetSpace(uint64(max(0, capacity-used(disk, "."))), uint64(capacity))
	case op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev || op.Kind == vfs.OpAllocate:
		file, _ := disk.Stat(op.Name) // one that was removed counts as empty
		if growth := op.Pos + op.Size - file.Size; growth > 0 && used(disk, ".")+growth > capacity {
			return syscall.ENOSPC
		}
	}
	return nil
}

// large is a value of 256 KiB.
func large(name string) []byte { return append([]byte(name), bytes.Repeat([]byte{'.'}, 256<<10)...) }

func (s *site) restartAll() {
	for _, n := range s.Nodes {
		n.Kill()
	}
	for _, n := range s.Nodes {
		n.Start()
	}
}

// Guarantee: space can be freed on a full disk.
func TestAClusterWithoutAFreeByteRestartsAndFreesSpace(t *testing.T) {
	for name, free := range map[string]func(s *site) error{
		"trim": func(s *site) error {
			_, err := s.cl.TrimTopic(s.Context(), "t", 0, protocol.End, false)
			return err
		},
		"delete": func(s *site) error { return s.cl.DeleteTopic(s.Context(), "t") },
		"retention_bytes": func(s *site) error {
			_, err := s.cl.AlterTopic(s.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingRetentionBytes, Value: 300 << 10}})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			var volumes [3]volume
			o := clustertest.Options{Broker: func(o *broker.Options) { o.HoldReserve = true },
				Fault: func(n *clustertest.Node, op vfs.Op) error { return volumes[n.Index].decide(n.Disk, op) }}
			onClusterWith(t, o, nil, func(s *site) {
				s.queue()
				want := []string{"a", "b", "c", "d"}
				for _, v := range want {
					s.send(client.Message{Value: large(v)})
				}
				s.Settle()
				for _, n := range s.Nodes {
					n.Stop()
					volumes[n.Index].fill(n.Disk)
				}
				for _, n := range s.Nodes {
					n.Start()
				}
				require.Equal(s, want, s.values("t"))
				s.failOver()
				require.Equal(s, want, s.values("t"))

				require.NoError(s, free(s))
				for _, n := range s.Nodes {
					require.True(s, n.Broker.Health().DiskFull)
					s.Await("the node to free space", func() bool { return used(n.Disk, "topics") < 2*256<<10 })
				}
				if name == "retention_bytes" {
					require.Equal(s, []string{"d"}, s.values("t"))
				}
			})
		})
	}
}

// strand leaves the leader of "t" with a message that it appended just before the followers' disks became full.
func strand(t *testing.T, topic []client.TopicOption, free uint64, test func(s *site, leader *clustertest.Node)) {
	var hold atomic.Pointer[func()]
	o := clustertest.Options{Fault: func(_ *clustertest.Node, op vfs.Op) error {
		if op.Kind == vfs.OpWritev && op.Size > 256<<10 && strings.HasPrefix(op.Name, "topics/") {
			if f := hold.Swap(nil); f != nil {
				(*f)()
			}
		}
		return nil
	}}
	onClusterWith(t, o, topic, func(s *site) {
		s.send(client.Message{Value: []byte("acked")})
		s.Settle()
		leader := s.Leader("t", 0)
		noticed := make(chan struct{})
		hold.Store(new(func() {
			for _, n := range s.Others(leader) {
				n.Disk.SetSpace(free, 1<<40)
			}
			<-noticed
		}))
		var sending sync.WaitGroup
		defer sending.Wait()
		p, err := leader.Client().NewProducer(client.NoRetry())
		require.NoError(s, err)
		sending.Go(func() {
			_, _ = p.Send(s.Context(), client.Message{Topic: "t", Value: large("stranded")}) // the outcome differs by case
			_ = p.Close(s.Context())
		})
		testenv.Sleep(300 * time.Millisecond)
		close(noticed)
		testenv.Sleep(100 * time.Millisecond)
		require.Nil(s, hold.Load())
		test(s, leader)
	})
}

// Guarantee: space can be freed on a full disk.
func TestMessagesThatFullFollowersRefuseBlockNeitherReadsNorTrims(t *testing.T) {
	for name, c := range map[string]struct {
		free    uint64
		restart bool
		want    []string
	}{
		"they fit in the reserve":         {12 << 20, false, []string{"acked", "stranded"}},
		"they do not fit":                 {1 << 20, false, []string{"acked"}},
		"they do not fit after a restart": {1 << 20, true, []string{"acked"}},
	} {
		t.Run(name, func(t *testing.T) {
			strand(t, nil, c.free, func(s *site, _ *clustertest.Node) {
				if c.restart {
					s.restartAll()
				}
				require.Equal(s, c.want, s.values("t"))
				items, err := s.cl.TrimTopic(s.Context(), "t", 0, protocol.End, false)
				require.NoError(s, err)
				require.EqualValues(s, len(c.want), items[0].Records)
				require.Empty(s, s.values("t"))
			})
		})
	}
}

func TestALeaderThatCannotBeReplacedServesReadsAndExplainsATrim(t *testing.T) {
	for name, c := range map[string]struct {
		free  uint64
		topic []client.TopicOption
	}{
		"the followers cannot store a vote": {0, nil},
		"the message was acknowledged":      {1 << 20, []client.TopicOption{client.TopicReplicaAck(protocol.ReplicaAckLeader)}},
	} {
		t.Run(name, func(t *testing.T) {
			strand(t, c.topic, c.free, func(s *site, leader *clustertest.Node) {
				require.Equal(s, []string{"acked"}, s.values("t"))
				_, err := s.cl.TrimTopic(s.Context(), "t", 0, protocol.End, false)
				require.ErrorContains(s, err, "nothing was removed: followers with full disks")
				testenv.Sleep(afterMaintenance)
				require.Same(s, leader, s.Leader("t", 0))

				setFree(1<<39, s.Nodes...)
				require.Equal(s, []string{"acked", "stranded"}, s.values("t"))
			})
		})
	}
}

func TestASourceOfTransactionsIsDeletedWhileFullFollowersBlockItsCommits(t *testing.T) {
	strand(t, []client.TopicOption{client.TopicReplicaAck(protocol.ReplicaAckLeader)}, 1<<20, func(s *site, leader *clustertest.Node) {
		info, err := s.cl.DescribeTopic(s.Context(), "t")
		require.NoError(s, err)
		mark := meta.AddOrigins{Topic: info.ID, Origins: []string{"+transactions"}} // as an earlier transaction leaves it
		require.NoError(s, leader.Member.Propose(s.Context(), meta.Command{AddOrigins: &mark}))
		require.NoError(s, s.cl.DeleteTopic(s.Context(), "t"))
	})
}

func TestAFullFollowerCatchesUpInItsReserveWhenTheLeaderFails(t *testing.T) {
	onCluster(t, nil, func(s *site) {
		s.Settle()
		leader := s.Leader("t", 0)
		setFree(12<<20, s.Others(leader)[0])
		s.send(client.Message{Value: large("acked")})
		leader.Kill()
		require.Equal(s, []string{"acked"}, s.values("t"))
	})
}

func TestALowerSizeLimitFreesSpaceOnOneFullFollower(t *testing.T) {
	onCluster(t, nil, func(s *site) {
		for range 4 {
			s.send(client.Message{Value: large("")})
		}
		s.Settle()
		full := s.Others(s.Leader("t", 0))[0]
		setFree(1<<20, full)
		_, err := s.cl.AlterTopic(s.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingRetentionBytes, Value: 300 << 10}})
		require.NoError(s, err)
		s.Await("the follower to free space", func() bool { return used(full.Disk, "topics") < 2*256<<10 })
		require.Len(s, s.values("t"), 1)
	})
}

// Guarantee: space can be freed on a full disk.
func TestALowerAgeLimitFreesFullDisksAfterAFailover(t *testing.T) {
	onCluster(t, nil, func(s *site) {
		s.send(client.Message{Value: large("old")})
		testenv.Sleep(2 * time.Minute)
		s.send(client.Message{Value: large("new")})
		s.Settle()
		setFree(12<<20, s.Nodes...)
		lower := protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 2 * 60_000}}
		_, err := s.cl.AlterTopic(s.Context(), "t", lower)
		require.NoError(s, err)
		s.failOver()
		testenv.Sleep(afterMaintenance)
		require.Equal(s, []string{"new"}, s.values("t"))
	})
}

func TestReplicasRollAtAQuarterOfTheSizeLimit(t *testing.T) {
	onCluster(t, []client.TopicOption{client.TopicRetentionBytes(512 << 10)}, func(s *site) {
		for i := range 100 {
			s.send(client.Message{Value: padded(i)})
		}
		testenv.Sleep(30 * time.Second)
		kept := s.values("t")
		require.Equal(s, []string{"48", "99"}, []string{kept[0], kept[len(kept)-1]})
		for _, n := range s.Nodes {
			require.Equal(s, 4, s.segments(n))
		}
	})
}

func TestATrimThatFailsAfterItsRecordHasAnUnknownOutcome(t *testing.T) {
	var failing atomic.Pointer[clustertest.Node] // once
	o := clustertest.Options{Fault: func(n *clustertest.Node, op vfs.Op) error {
		savesManifest := op.Kind == vfs.OpCreate && strings.HasPrefix(op.Name, "topics/") && strings.Contains(op.Name, "MANIFEST")
		if savesManifest && failing.CompareAndSwap(n, nil) {
			return syscall.EIO
		}
		return nil
	}}
	onClusterWith(t, o, []client.TopicOption{client.TopicSegmentBytes(64 << 10)}, func(s *site) {
		s.send(client.Message{Value: large("")})
		s.send(client.Message{Value: []byte("kept")}) // the record fits in its segment
		s.Settle()
		failing.Store(s.Leader("t", 0))
		_, err := s.cl.TrimTopic(s.Context(), "t", 0, protocol.At(1), false)
		require.ErrorIs(s, err, protocol.UnknownOutcome)
		s.Await("the trim to be completed", func() bool { return len(s.values("t")) == 1 })
	})
}
