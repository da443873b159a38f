package replica

import (
	"errors"
	"path"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/disktest"
)

func openStoreOn(t *testing.T, disk vfs.FS) *storage.Store {
	store, err := storage.OpenStore(disk, storage.StoreOptions{Now: func() int64 { return 1 }, WriteBehindInterval: time.Hour})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	return store
}

func TestSettingACopyAsideAndRemovingItAreDurable(t *testing.T) {
	disk, id := vfs.NewMem(), meta.PartitionID{Topic: 1}
	store := openStoreOn(t, disk)
	require.NoError(t, errors.Join(vfs.MakeDir(disk, "t/0"), sealed.WriteFile(disk, "t/0/segment"), disk.SyncDir("t/0")))
	var flushed []string
	disk.OnSync(func(_, name string) { flushed = append(flushed, name) })
	require.NoError(t, setAside(store, "t/0", path.Join(AsideDir(id), "1")))
	disk.OnSync(nil)
	require.Contains(t, flushed, AsideDir(id))
	require.NoError(t, removeAside(disk, id))
	disktest.RequireDurable(t, disk, asideRoot)
}

func TestRaftStateIsDurableWhenTheseReturn(t *testing.T) {
	id, state := meta.PartitionID{Topic: 1}, savedState{Topic: 1, Self: 1, Term: 5, Vote: 2}
	for name, call := range map[string]func(*testing.T, *Node){
		"Flush": func(t *testing.T, n *Node) { require.NoError(t, n.Flush()) },
		"open": func(t *testing.T, n *Node) {
			g := &Group{n: n}
			g.cfg.ID = id
			require.ErrorContains(t, g.open(), "the replica id is 0") // it has loaded the state by then
		},
		"first entries": func(t *testing.T, n *Node) {
			g := &Group{n: n, startIndex: n.state.log.Written().Index, lead: &leadership{first: 1}}
			require.NoError(t, g.store(&pb.Message{Entries: []*pb.Entry{{}}}, nil))
		},
		"rewrite": func(t *testing.T, n *Node) { require.NoError(t, n.state.rewrite()) },
	} {
		t.Run(name, func(t *testing.T) {
			s, err := openStateLog(openStoreOn(t, vfs.NewMem()))
			require.NoError(t, err)
			defer func() { require.NoError(t, s.close()) }()
			index, err := s.append(state) // unlike save, it starts no flush
			require.NoError(t, err)
			s.remember(state, index)
			call(t, &Node{state: s})
			require.Equal(t, s.log.Written().Index, s.log.Durable().Index)
		})
	}
}

func TestSettingACopyAsideRepeatsASyncThatFailed(t *testing.T) {
	disk, aside := vfs.NewMem(), AsideDir(meta.PartitionID{Topic: 1})
	syncs := 0
	store := openStoreOn(t, vfs.Fault(disk, func(op vfs.Op) error {
		if op.Kind != vfs.OpSyncDir || op.Name != aside {
			return nil
		}
		if syncs++; syncs == 1 {
			return errors.New("failed sync")
		}
		return nil
	}))
	require.NoError(t, errors.Join(vfs.MakeDir(disk, "t/0"), sealed.WriteFile(disk, "t/0/segment"), disk.SyncDir("t/0")))
	require.Error(t, setAside(store, "t/0", path.Join(aside, "1")))
	require.NoError(t, setAside(store, "t/0", path.Join(aside, "1")))
	require.Equal(t, 2, syncs)
}

// A former leader would take such an acknowledgement for its own frames, and could commit them without a majority.
func TestTruncationDropsTheWaitingAcknowledgementsOfRemovedFrames(t *testing.T) {
	log, _, err := openStoreOn(t, vfs.NewMem()).OpenLog("p", storage.LogOptions{})
	require.NoError(t, err)
	defer func() { require.NoError(t, log.Close()) }()
	g := &Group{n: &Node{}, log: log}
	for range 3 {
		run := protocol.Run{Bytes: protocol.AppendControl(nil, protocol.ControlNoop, nil, nil)}
		end, err := log.AppendMixed([]storage.Entry{{Run: run}}, false)
		require.NoError(t, err)
		g.last = end.Index
		g.gate(&pb.Message{Type: new(pb.MsgAppResp), Index: new(end.Index)})
	}
	firstAck, vote := g.gated[0].message, &pb.Message{Type: new(pb.MsgVoteResp)}
	g.gate(vote)

	require.NoError(t, g.truncate(2))

	var waiting []*pb.Message
	for _, w := range g.gated {
		waiting = append(waiting, w.message)
		require.LessOrEqual(t, w.log, log.Durable().Index, "a message waits for the flush of a removed frame")
	}
	require.Equal(t, []*pb.Message{firstAck, vote}, waiting)
}

func TestAHungDiskDoesNotLetTheWaitingMessagesGrow(t *testing.T) {
	g := &Group{n: &Node{}}
	for index := range uint64(2 * maxMailbox) {
		g.gate(&pb.Message{Index: &index})
	}
	require.Len(t, g.gated, maxMailbox)
	require.EqualValues(t, 2*maxMailbox-1, g.gated[maxMailbox-1].message.GetIndex(), "the newest is kept")
}

func TestOneFlushSendsOneAcknowledgement(t *testing.T) {
	script(t, 3, func(s *sim) {
		h := s.serving(1, nil)
		for range 3 {
			h.publish(10)
			h.n.flushLog()
			s.exchange()
		}
		follower := s.nodes[1]
		require.Len(t, follower.g.gated, 3)
		follower.flushLog()
		require.Equal(t, []kind{kindAppendReply}, follower.takeSent())
	})
}

func TestACopyIsNeverSetAsideOverAnEarlierOne(t *testing.T) {
	disk := vfs.NewMem()
	store := openStoreOn(t, disk)
	for _, want := range []string{"damaged/1", "damaged/1.1", "damaged/1.2"} {
		require.NoError(t, errors.Join(vfs.MakeDir(disk, "t/0"), sealed.WriteFile(disk, "t/0/segment")))
		require.NoError(t, setAside(store, "t/0", "damaged/1"))
		_, err := disk.Stat(want + "/segment")
		require.NoError(t, err)
	}
}
