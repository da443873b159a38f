package integration

import (
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// chunkBytes makes chunks of about 230 IDs or 256 delayed messages.
const chunkBytes = 4 << 10

// closedTogether is how many closed producers a chunkSite forgets at once.
const closedTogether = 4

// chunkSite is a broker or a cluster with a topic "t" whose state is saved in small chunks. Only the test runs its
// maintenance.
type chunkSite struct {
	*site
	hold    string
	latency atomic.Int64                       // of the network, ns
	written atomic.Int64                       // bytes of checkpoints and chunks, on all nodes
	onWrite atomic.Pointer[func(vfs.Op) error] // called for those writes

	savesOnly bool // save publishes nothing

	ids     int                  // the IDs 0 to ids-1 were published
	delayed map[uint64]time.Time // by ticket
}

func onChunkSite(t *testing.T, nodes int, hold string, test func(s *chunkSite)) {
	testenv.Run(t, func(t *testing.T) {
		s := &chunkSite{site: &site{T: t}, hold: hold, delayed: map[uint64]time.Time{}}
		o := clustertest.Options{Nodes: nodes, Standalone: nodes == 1, Fault: s.observe, Broker: func(o *broker.Options) {
			o.CheckpointBytes, o.ClosedProducers, o.Upkeep, o.UpgradeHold = chunkBytes, closedTogether, -1, s.hold
		}}
		o.Latency = func() time.Duration { return time.Duration(s.latency.Load()) }
		if o.Standalone {
			s.Cluster = clustertest.New(t, o)
			s.NewNode().Start()
		} else {
			s.Cluster = clustertest.Start(t, o)
		}
		s.cl = s.Client()
		_, err := s.cl.EnsureTopic(t.Context(), "t", client.TopicIDWindow(time.Hour))
		require.NoError(t, err)
		s.producer, err = s.cl.NewProducer()
		require.NoError(t, err)
		test(s)
		require.NoError(t, s.producer.Close(t.Context()))
	})
}

func (s *chunkSite) observe(_ *clustertest.Node, op vfs.Op) error {
	name := path.Base(op.Name)
	isState := name == checkpointfile.PartialChunk || strings.Contains(name, ".state")
	if !isState || op.Kind != vfs.OpWrite && op.Kind != vfs.OpWritev || !strings.HasPrefix(op.Name, catalog.Root) {
		return nil
	}
	s.written.Add(op.Size)
	if f := s.onWrite.Load(); f != nil {
		return (*f)(op)
	}
	return nil
}

func (s *chunkSite) leader() *clustertest.Node {
	if len(s.Nodes) == 1 {
		return s.Nodes[0]
	}
	return s.Leader("t", 0)
}

func (s *chunkSite) part() *partition.Core {
	topic, err := s.leader().Broker.Topic("t")
	require.NoError(s, err)
	return topic.Partitions()[0].Core
}

// save writes a checkpoint, and returns the bytes that the nodes have written for it.
func (s *chunkSite) save() int64 {
	s.Helper()
	if !s.savesOnly {
		s.send(client.Message{})
	}
	before := s.written.Load()
	require.NoError(s, s.part().Checkpoints().Save(true))
	testenv.Sleep(time.Second) // followers copy it
	return s.written.Load() - before
}

// publishIDs publishes the IDs [from, to), and counts the duplicates.
func (s *chunkSite) publishIDs(from, to int) (duplicates int) {
	s.Helper()
	var count atomic.Int64
	for id := from; id < to; id++ {
		require.NoError(s, s.producer.Async(client.Message{Topic: "t", ID: fmt.Sprint(id)}, func(ack client.Ack, _ error) {
			if ack.Duplicate {
				count.Add(1)
			}
		}))
	}
	require.NoError(s, s.producer.Flush(s.Context()))
	return int(count.Load())
}

func (s *chunkSite) addIDs(n int) {
	s.Helper()
	require.Zero(s, s.publishIDs(s.ids, s.ids+n))
	s.ids += n
}

func (s *chunkSite) addDelayed(n int) {
	s.Helper()
	tickets := make([]uint64, n)
	tomorrow := time.Now().Add(24 * time.Hour)
	due := func(i int) time.Time { return tomorrow.Add(time.Duration(i) * time.Second) }
	for i := range n {
		require.NoError(s, s.producer.Async(client.Message{Topic: "t", DeliverAt: due(i)}, func(ack client.Ack, _ error) { tickets[i] = ack.Ticket }))
	}
	require.NoError(s, s.producer.Flush(s.Context()))
	for i, ticket := range tickets {
		s.delayed[ticket] = due(i)
	}
}

// changeDelayed cancels or moves about one in every so many delayed messages.
func (s *chunkSite) changeDelayed(rng *rand.Rand, every int) {
	s.Helper()
	for item, err := range s.cl.Scheduled(s.Context(), "t", 0, client.ScheduleFilter{}) {
		require.NoError(s, err)
		if rng.IntN(every) > 0 {
			continue
		}
		if rng.IntN(4) == 0 {
			s.delayed[item.Index] = s.delayed[item.Index].Add(time.Hour)
			_, err = s.cl.MoveScheduled(s.Context(), "t", 0, item.Index, s.delayed[item.Index])
		} else {
			delete(s.delayed, item.Index)
			_, err = s.cl.CancelScheduled(s.Context(), "t", 0, item.Index)
		}
		require.NoError(s, err)
	}
}

// requireWhole checks that the partition has every ID and exactly the delayed messages.
func (s *chunkSite) requireWhole() {
	s.Helper()
	require.Equal(s, s.ids, s.publishIDs(0, s.ids), "known IDs")
	count := 0
	for item, err := range s.cl.Scheduled(s.Context(), "t", 0, client.ScheduleFilter{}) {
		require.NoError(s, err)
		require.EqualValues(s, s.delayed[item.Index].UnixNano(), item.Due, "ticket %d", item.Index)
		count++
	}
	require.Equal(s, len(s.delayed), count, "delayed messages")
}

// chunks lists the files of the partition's chunks on a node.
func (s *chunkSite) chunks(n *clustertest.Node) (names []string) {
	topics, err := n.Disk.ReadDir(catalog.Root)
	require.NoError(s, err)
	dir := path.Join(catalog.Root, topics[0].Name, "0")
	files, err := n.Disk.ReadDir(dir)
	require.NoError(s, err)
	for _, f := range files {
		if strings.HasSuffix(f.Name, checkpointfile.ChunkSuffix) {
			names = append(names, path.Join(dir, f.Name))
		}
	}
	return names
}

func (s *chunkSite) restart() {
	s.Nodes[0].PowerCut(rand.New(rand.NewPCG(1, 2)))
	s.Nodes[0].Start()
}

// trim removes the messages, so that only the checkpoints have their IDs.
func (s *chunkSite) trim() {
	s.Helper()
	_, err := s.cl.TrimTopic(s.Context(), "t", 0, protocol.End, false)
	require.NoError(s, err)
}

func TestCheckpointsWriteOnlyWhatIsNew(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		const ids, delayed = 1000, 500
		const newState = ids*32 + delayed*13 // as a checkpoint without chunks stores it
		for round := range 6 {
			if round == 3 {
				s.restart()
			}
			before := s.written.Load()
			s.addIDs(ids)
			s.addDelayed(delayed)
			s.save()
			require.LessOrEqual(s, s.written.Load()-before, int64(2*newState), "round %d", round)
		}
		require.Less(s, s.save(), int64(chunkBytes), "nothing is new")
		s.restart()
		s.requireWhole()
	})
}

func TestChangedDelaysAreRestoredAndTheirChunksLeave(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		rng := rand.New(rand.NewPCG(5, 6))
		s.addDelayed(1500)
		s.save()
		most := len(s.chunks(s.Nodes[0]))
		for round, every := range []int{100, 100, 5, 2, 1, 1} {
			s.changeDelayed(rng, every)
			if written := s.save(); every == 100 {
				require.Less(s, written, int64(chunkBytes), "a few changes rewrite nothing")
			}
			if round%2 == 0 {
				s.restart()
			} else {
				require.NoError(s, s.part().Inspect().Rebuild())
			}
			s.requireWhole()
		}
		s.save()
		require.Less(s, len(s.chunks(s.Nodes[0])), most/2)
	})
}

func TestRestoredChunksOfIDsKeepTheirAgeInTheNextCheckpoint(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		s.addIDs(500)
		for range 2 {
			testenv.Sleep(25 * time.Minute)
			s.save()
			s.trim()
			s.restart()
			require.Equal(s, 500, s.part().RememberedIDs())
		}
		testenv.Sleep(15 * time.Minute)
		require.Zero(s, s.publishIDs(0, 500), "their window has passed")
	})
}

func TestChunksOfIDsLeaveWithTheirWindow(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		s.addIDs(500)
		testenv.Sleep(40 * time.Minute)
		s.addIDs(500)
		s.save()
		s.Nodes[0].SkewClock(50 * time.Minute) // the times in the chunks now look too old
		s.save()
		s.restart()
		require.Equal(s, 1000, s.part().RememberedIDs())

		testenv.Sleep(30 * time.Minute)
		s.save()
		_, err := s.cl.AlterTopic(s.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingIDWindow, Value: 2 * 3600 * 1000}})
		require.NoError(s, err)
		s.restart()
		require.Equal(s, 500, s.part().RememberedIDs(), "a longer window does not bring expired IDs back")

		testenv.Sleep(2 * time.Hour)
		s.save()
		s.save()
		require.Empty(s, s.chunks(s.Nodes[0]))
	})
}

func TestALostCopyOfAChunkLosesNothing(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		s.addIDs(1000)
		s.trim()
		n := s.Nodes[0]
		names := s.chunks(n)
		n.Stop()
		damaged, err := n.Disk.OpenWrite(names[0])
		require.NoError(s, err)
		_, err = damaged.WriteAt([]byte("damage"), 100)
		require.NoError(s, err)
		require.NoError(s, damaged.Close())
		require.NoError(s, n.Disk.Remove(names[3]))
		n.Start()
		s.requireWhole()

		s.save()
		require.NoError(s, n.Disk.Remove(names[1]), "its twin was damaged")
		require.NoError(s, n.Disk.Remove(names[2]), "its twin was missing")
		n.Kill()
		n.Start()
		s.requireWhole()
	})
}

func TestChunksThatVanishAreWrittenAgain(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		s.addIDs(1000)
		s.addDelayed(300)
		s.trim()
		for _, name := range s.chunks(s.Nodes[0]) {
			require.NoError(s, s.Nodes[0].Disk.Remove(name))
		}
		s.send(client.Message{})
		require.ErrorIs(s, s.part().Checkpoints().Save(true), checkpointfile.ErrChunkLost)
		s.save()
		s.restart()
		s.requireWhole()
	})
}

func TestAChunkThatCannotBeWrittenWaitsForTheNextCheckpoint(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		s.onWrite.Store(new(func(op vfs.Op) error { return &fs.PathError{Op: "write", Path: op.Name, Err: syscall.EIO} }))
		s.addIDs(1000)
		require.ErrorIs(s, s.part().Checkpoints().Save(true), syscall.EIO)
		s.onWrite.Store(nil)
		s.trim()
		s.restart()
		s.requireWhole()
	})
}

// A lock that was held during a write would block the publish, and the test would time out.
func TestPublishingContinuesDuringEachWriteOfACheckpoint(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		s.addIDs(2000)
		writes, largest := 0, int64(0)
		s.onWrite.Store(new(func(op vfs.Op) error {
			s.addIDs(10)
			writes, largest = writes+1, max(largest, op.Size)
			return nil
		}))
		s.save()
		s.onWrite.Store(nil)
		require.Greater(s, writes, 10)
		require.Less(s, largest, int64(chunkBytes+100), "the state is encoded a chunk at a time")
		s.restart()
		s.requireWhole()
	})
}

func TestReplicasCopyOnlyNewChunksAndLeadFromThem(t *testing.T) {
	onChunkSite(t, 3, "", func(s *chunkSite) {
		first := s.leader()
		follower, absent := s.Others(first)[0], s.Others(first)[1]
		absent.Stop()
		s.addIDs(2000)
		s.addDelayed(500)
		s.trim()
		s.save()
		require.Less(s, s.save(), int64(2*chunkBytes), "nothing is new")
		require.Equal(s, s.chunks(first), s.chunks(follower))

		absent.Start() // it needs a snapshot
		s.Settle()
		for _, next := range []*clustertest.Node{absent, follower} {
			s.Transfer("t", 0, next)
			s.requireWhole()
			require.Less(s, s.save(), int64(3*chunkBytes), "a new leader keeps the chunks")
		}
	})
}

func TestUnchangedSchedulesAreNotSavedAgain(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		const schedules = 130 // too few for the checkpoint's own file to be split
		for i := range schedules {
			_, err := s.cl.PutCron(s.Context(), client.Cron{Topic: "t", Name: fmt.Sprint("user-", i), Expression: "@yearly"})
			require.NoError(s, err)
		}
		require.Greater(s, s.save(), int64(2*chunkBytes))
		for round := range 3 {
			require.NoError(s, s.cl.DeleteCron(s.Context(), "t", fmt.Sprint("user-", round)))
			require.Less(s, s.save(), int64(chunkBytes/2))
			s.restart()
			count := 0
			for _, err := range s.cl.Crons(s.Context(), "t") {
				require.NoError(s, err)
				count++
			}
			require.Equal(s, schedules-round-1, count)
		}
	})
}
