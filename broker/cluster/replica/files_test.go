package replica

import (
	"context"
	"encoding/json"
	"errors"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// needSnapshot lets the leader remove frames that node 3 lacks, and reconnects that node.
func (s *sim) needSnapshot(h *simHost) *simNode {
	s.isolate(3)
	s.pass(1, nil)
	s.compactAll(h)
	clear(s.cut)
	return s.nodes[2]
}

func TestASnapshotIsCountedWhileItIsStagedAndAnnouncedOnceItIsInstalled(t *testing.T) {
	var installed []meta.PartitionID
	s, h := ledGroup(t, 3, func(cfg *GroupConfig) {
		cfg.OnSnapshot = func(id meta.PartitionID) { installed = append(installed, id) }
	})
	n := s.needSnapshot(h)
	afterStaging := func(_ *packet, m message) bool { return m.kind == kindSnapshot && n.g.files.staged != 0 }
	s.pass(1, afterStaging)
	require.NotZero(t, n.g.StagedBytes())
	require.LessOrEqual(t, n.g.StagedBytes(), n.node.Stats().CopiedBytes)
	require.Empty(t, installed)

	s.drain(nil) // without a tick: the follower has prompted the second announcement
	require.Equal(t, []meta.PartitionID{simGroup}, installed)
	require.Zero(t, n.g.StagedBytes())
	require.Equal(t, h.log.Written(), n.g.log.Written())
}

func TestAStagedSnapshotIsForgottenIfTheLogCatchesUpWithoutIt(t *testing.T) {
	s, h := ledGroup(t, 3)
	n := s.nodes[2]
	n.g.files.staged = n.g.last + 1
	n.g.files.stagedBytes.Store(100)
	s.commit(h, 1)
	require.Zero(t, n.g.StagedBytes())
	s.goQuiet()
	require.Equal(t, n.g.files.announced, n.g.files.mirrored, "it copies the leader's files again")
}

func TestASnapshotOfFramesThatAFollowerHasCopiesNothing(t *testing.T) {
	s, h := ledGroup(t, 3)
	last, n := s.commit(h, 1), s.nodes[2]
	members, err := json.Marshal(n.g.state.Members)
	require.NoError(t, err)
	term := n.g.state.Term
	require.Equal(t, []kind{kindAppendReply}, n.tell(message{kind: kindSnapshot, node: 1, from: 11, term: term, index: last, logTerm: term}, members))
	require.Empty(t, n.jobs)
}

func TestFailedCopiesAreRepeatedEverMoreSlowlyAndReportedFromTheThird(t *testing.T) {
	for name, needCopy := range map[string]func(*sim, *simHost){
		"snapshot":   func(s *sim, h *simHost) { s.needSnapshot(h) },
		"checkpoint": func(s *sim, h *simHost) { s.compactAll(h) },
	} {
		t.Run(name, func(t *testing.T) {
			refusal := errInjected
			s, h := ledGroup(t, 3, func(cfg *GroupConfig) { cfg.CheckCheckpoint = func([]byte) error { return refusal } })
			n := s.nodes[2]
			reports := n.reports()
			var results []error
			var ticks []uint64
			n.node.cfg.OnCopy = func(_ meta.PartitionID, err error) {
				results, ticks = append(results, err), append(ticks, n.node.now.Load())
			}
			needCopy(s, h)
			s.until(t, nil, func() bool { return len(results) == 2 })
			require.Empty(t, *reports)
			s.until(t, nil, func() bool { return len(results) == 3 })
			require.ErrorIs(t, errors.Join(*reports...), errInjected)
			require.ErrorIs(t, results[2], errInjected)
			require.GreaterOrEqual(t, ticks[2]-ticks[1], uint64(2*idleTicks))

			refusal = nil
			s.until(t, nil, func() bool { return len(results) > 3 })
			require.NoError(t, results[3])
			require.Zero(t, n.g.files.failures)
		})
	}
}

func TestACopyThatIsCancelledOrLosesItsSourceIsNoFailureOfTheReplica(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[2]
	reports := n.reports()
	n.node.cfg.OnCopy = func(_ meta.PartitionID, err error) { require.NoError(t, err) }
	n.g.files.offered = 9 // so that the failures add up
	for _, err := range []error{context.Canceled, protocol.NoQuorum, protocol.UnknownOutcome, context.Canceled} {
		n.g.copyFrom(1, n.node.copy.mirrors, func(context.Context, func([]byte) ([]byte, error)) error { return err }, nil)
		n.runJob(false)
		n.run()
	}
	require.Empty(t, *reports)
	require.Empty(t, n.node.copy.mirrors, "the slots are free again")
}

func TestOnlyTheCopiesOfPartitionsWaitForASlot(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, c *testCluster) {
		n, taken := c.node(3), make(chan struct{})
		var copied [2]atomic.Bool
		for i := range copied {
			g := n.group(i)
			g.post(func() {
				g.copyFrom(1, taken, func(context.Context, func([]byte) ([]byte, error)) error { copied[i].Store(true); return nil }, func() {})
			})
		}
		synctest.Wait()
		require.NoError(t, n.group(1).Stop(), "that ends the wait")
		require.True(t, copied[0].Load(), "the metadata")
		require.False(t, copied[1].Load())
	})
}

func TestAFollowerCopiesTheLeadersFilesOnceForEachChange(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.goQuiet()
	n, copies := s.nodes[2], 0
	n.node.cfg.OnCopy = func(meta.PartitionID, error) { copies++ }
	h.w.FilesChanged()
	s.pass(2*electionTicks, nil)
	require.Equal(t, 1, copies)
}

func TestBytesAfterEstimatesWhatAFollowerLacks(t *testing.T) {
	s, h := ledGroup(t, 1)
	last := s.commit(h, 60) // more than a segment
	size := len(messageEntry("k", make([]byte, 100))[0].Run.Bytes)
	require.InEpsilon(t, 50*size, h.life.g.BytesAfter(last-50), 0.05)
}

func TestARequestForFilesMustNameAPartitionOfTheNode(t *testing.T) {
	s, _ := ledGroup(t, 1)
	n := s.nodes[0].node
	_, err := n.ServeFiles(t.Context(), 2, make([]byte, 11))
	require.ErrorIs(t, err, protocol.BadRequest)
	_, err = n.ServeFiles(t.Context(), 2, make([]byte, 12))
	require.ErrorIs(t, err, protocol.NotLeader)
}

// slowSource answers every call with one piece, after a delay. Its other methods are not implemented.
type slowSource struct {
	Transport
	piece []byte
	delay time.Duration
}

func (s *slowSource) Call(context.Context, meta.NodeID, peer.Op, []byte) ([]byte, error) {
	<-time.After(s.delay)
	return s.piece, nil
}

func TestTheDelayOfCopiedFilesSteersTheCopyRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const least = 8 << 20
		source := &slowSource{piece: make([]byte, permitBytes)}
		n, err := newNode(Config{Store: openStoreOn(t, vfs.NewMem()), Transport: source, CopyRate: least, AdaptiveCopy: true})
		require.NoError(t, err)
		defer func() { require.NoError(t, n.state.close()) }()
		ask := (&Group{n: n}).copier(t.Context(), 2)
		copyFor := func(d, delay time.Duration) Stats {
			source.delay = delay
			for end := time.Now().Add(d); time.Now().Before(end); {
				_, err := ask(nil)
				require.NoError(t, err)
			}
			return n.Stats()
		}
		stats := copyFor(2*time.Second, time.Millisecond)
		require.Greater(t, stats.CopyLimit, uint64(2*least))
		require.Greater(t, stats.CopyRate, uint64(least))
		require.EqualValues(t, least, copyFor(2*time.Second, 3*maxQueueDelay).CopyLimit)
	})
}

func TestALeaderThatHasOpenedAnOldSegmentPromptsTheFollowersThatAreBehind(t *testing.T) {
	s, h := ledGroup(t, 3)
	g := h.life.g
	h.publish(10)
	s.drain(framesTo(3))
	s.pass(1, framesTo(3))
	h.n.takeSent()
	g.warm(g.last)
	g.warm(g.last)
	require.Len(t, h.n.jobs, 1, "a group runs one job at a time")
	h.n.runJob(false)
	sent := h.n.takeMessages()
	require.Len(t, sent, 1)
	require.Equal(t, kindHeartbeat, sent[0].kind)
	require.EqualValues(t, 13, sent[0].to)
}

func TestALeaderThatCannotOpenAnOldSegmentIsDamaged(t *testing.T) {
	s, h := ledGroup(t, 1)
	s.commit(h, 40)
	h.n.restartReplica()
	g := h.n.g
	require.True(t, g.replica.Cold(2))
	h.n.fail(vfs.OpRead, simSegment, syscall.EIO)
	g.warm(2)
	h.n.runJob(false)
	h.life.node.queue.pop().run()
	require.ErrorIs(t, g.Status().Err, ErrDamaged)
}
