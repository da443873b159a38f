package storage

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// testReplica is a replica with its own disk.
type testReplica struct {
	*Replica
	t   *testing.T
	mem *vfs.Mem
}

func openTestReplica(t *testing.T, mem *vfs.Mem, segmentBytes int64) *testReplica {
	t.Helper()
	r, report, err := openStore(t, mem, newClock()).OpenReplica("p", LogOptions{SegmentBytes: segmentBytes}, func() {})
	require.NoError(t, err)
	require.False(t, report.ReadOnly, "%v", report)
	require.Empty(t, report.Damage)
	return &testReplica{r, t, mem}
}

// lead appends single frames, all with the same key, in a term.
func (r *testReplica) lead(term uint32, frames int) {
	r.log.SetTerm(term)
	for i := range frames {
		appendRun(r.t, r.log, runOf(r.t, 1, 2, 100, uint64(term)<<16+uint64(i)))
	}
}

// bytesOf reads frames through Range, in pieces of about limit bytes.
func (r *testReplica) bytesOf(from, to uint64, limit int64) (all []byte) {
	for from <= to {
		section, last, err := r.Range(from, to, limit)
		require.NoError(r.t, err)
		b := make([]byte, section.Size)
		_, err = section.File().ReadAt(b, section.Pos())
		require.NoError(r.t, err)
		section.Release()
		all, from = append(all, b...), last+1
	}
	return all
}

// follow truncates what conflicts with the leader and appends the rest.
func (r *testReplica) follow(leader *testReplica) {
	from := r.log.Written().Index + 1
	for from > 1 && r.TermAt(from-1) != leader.TermAt(from-1) {
		from--
	}
	require.NoError(r.t, r.log.TruncateFrom(from))
	require.NoError(r.t, r.Append(leader.bytesOf(from, leader.log.Written().Index, 700), false))
}

// contents describes every frame without the fields that differ between replicas, and checks TermAt.
func (r *testReplica) contents() (all []string) {
	list := r.log.segments()
	for i := list[0].firstIndex; i <= r.log.Written().Index; i++ {
		f, err := r.log.ReadFrame(i, nil)
		if i < r.First() && errors.Is(err, ErrNoFrame) {
			continue
		}
		require.NoError(r.t, err)
		if i >= r.First()-1 {
			require.Equal(r.t, f.Term(), r.TermAt(i), "index %d", i)
		}
		all = append(all, fmt.Sprint(i, f.Term(), f.Header().Offset(), f.Header().Timestamp(), i >= r.First() && startsSegment(f), string(f.Body())))
	}
	return all
}

// crashImages runs f and returns what a power cut could have left at each of its flushes and at its end.
func (r *testReplica) crashImages(f func()) []*vfs.Mem {
	rng := rand.New(rand.NewPCG(1, 2))
	var mu sync.Mutex // the syncer flushes, too
	var taken []*vfs.Mem
	r.mem.OnSync(func(_, _ string) {
		mu.Lock()
		defer mu.Unlock()
		taken = append(taken, r.mem.Crash(rng), r.mem.Crash(rng))
	})
	f()
	r.mem.OnSync(func(_, _ string) {})
	mu.Lock()
	defer mu.Unlock()
	return append(slices.Clone(taken), r.mem.Crash(rng))
}

func TestReplicaShowsCommittedAppendsOnly(t *testing.T) {
	r := openTestReplica(t, vfs.NewMem(), 0)
	appendRun(t, r.log, runOf(t, 3, 1, 10, 1))
	appendRun(t, r.log, runOf(t, 2, 1, 10, 2))
	require.NoError(t, r.log.Sync(context.Background()))
	require.Equal(t, End{}, r.log.Visible())
	require.ErrorContains(t, r.log.SaveCheckpoint(3, nil), "committed up to 0")
	require.Equal(t, End{3, 3}, r.SetCommitted(4), "the second append is committed in part")

	c, err := r.log.Seek(0)
	require.NoError(t, err)
	section, err := r.log.Next(&c, math.MaxUint64, 1<<20)
	require.NoError(t, err)
	section.Release()
	require.EqualValues(t, 3, c.Offset)
	require.ErrorContains(t, r.log.TruncateFrom(4), "committed up to 4")
	require.NoError(t, r.log.TruncateFrom(5))
	require.Equal(t, End{4, 4}, r.SetCommitted(9))
}

func TestReplicaKeepsUncommittedBoundaries(t *testing.T) {
	r := openTestReplica(t, vfs.NewMem(), 0)
	r.lead(2, 3)
	require.NoError(t, r.log.Seal())
	require.True(t, r.AtBoundary())
	r.lead(2, 1)
	r.SetCommitted(3)
	trimmed, err := r.log.Trim(6, math.MaxUint64, false)
	require.NoError(t, err)
	removed, err := r.log.Retain(0, 1, math.MaxUint64)
	require.NoError(t, err)
	report, err := r.log.Compact(context.Background(), CompactOptions{})
	require.NoError(t, err)
	require.Zero(t, trimmed.Segments+removed+int(report.Rewritten))

	r.SetCommitted(4)
	require.NoError(t, r.log.Sync(context.Background()))
	r.Hold(2)
	report, err = r.log.Compact(context.Background(), CompactOptions{})
	require.NoError(t, err)
	require.Zero(t, report.Rewritten, "a follower needs index 3")
	removed, err = r.log.Retain(0, 1, math.MaxUint64)
	require.NoError(t, err)
	require.Equal(t, 1, removed)
	require.EqualValues(t, 4, r.First())
	require.EqualValues(t, 2, r.TermAt(3))
}

func TestReplicaRefusesFramesThatDoNotFollow(t *testing.T) {
	leader, follower := openTestReplica(t, vfs.NewMem(), 0), openTestReplica(t, vfs.NewMem(), 0)
	leader.lead(3, 2)
	require.ErrorContains(t, follower.Append(leader.bytesOf(2, 2, 1), false), "does not follow")
	require.NoError(t, follower.Append(leader.bytesOf(1, 1, 1), false))
	f := protocol.Frame(leader.bytesOf(2, 2, 1))
	(&protocol.Stamp{Timestamp: f.Header().Timestamp(), Offset: f.Header().Offset(), Index: 2, Term: 2}).Apply(f)
	require.ErrorContains(t, follower.Append(f, false), "does not follow")
	require.EqualValues(t, 1, follower.log.Written().Index)
}

// A follower with another segment size, a stale suffix and a boundary of its own loses power at every flush.
func TestReplicaFollowsThroughPowerCuts(t *testing.T) {
	for _, stale := range []int{0, 1, 8} {
		leader, follower := openTestReplica(t, vfs.NewMem(), 1500), openTestReplica(t, vfs.NewMem(), 900)
		leader.lead(2, 6)
		images := follower.crashImages(func() {
			follower.follow(leader)
			require.NoError(t, follower.log.Seal())
			follower.lead(3, stale)
			require.NoError(t, follower.log.Sync(context.Background()))
			leader.lead(4, 1)
			leader.lead(6, 5)
			follower.follow(leader)
		})
		want := leader.contents()
		require.Equal(t, want, follower.contents())
		require.Greater(t, len(images), 20)
		for _, image := range images {
			again := openTestReplica(t, image, 900)
			if again.log.Written().Index > 0 {
				again.contents()
			}
			again.follow(leader)
			require.Equal(t, want, again.contents())
			require.NoError(t, again.log.Close())
			require.NoError(t, again.log.store.Close())
			require.Equal(t, want, openTestReplica(t, image, 900).contents())
		}
	}
}

func TestReplicaOpensAStandaloneLog(t *testing.T) {
	mem := vfs.NewMem()
	s := openStore(t, mem, newClock())
	l, _, err := s.OpenLog("p", LogOptions{SegmentBytes: 900})
	require.NoError(t, err)
	(&testReplica{Replica: &Replica{log: l}, t: t}).lead(1, 9)
	_, err = l.Trim(8, math.MaxUint64, false)
	require.NoError(t, err)
	require.NoError(t, errors.Join(l.Close(), s.Close()))

	r := openTestReplica(t, mem, 900)
	require.Greater(t, r.First(), uint64(1))
	require.EqualValues(t, 1, r.TermAt(r.First()-1))
	require.True(t, r.Cold(r.First()))
	r.bytesOf(r.First(), 9, 1)
	require.False(t, r.Cold(r.First()))
	r.lead(2, 1)
	require.NoError(t, r.log.Sync(context.Background()))
	require.Equal(t, r.contents(), openTestReplica(t, mem.CrashClean(), 900).contents())
}

// shrink commits everything, saves a checkpoint, removes the first segment and compacts the others.
func (r *testReplica) shrink() {
	end := r.SetCommitted(math.MaxUint64)
	require.NoError(r.t, r.log.SaveCheckpoint(end.Index, []byte("state")))
	_, err := r.log.Trim(10, math.MaxUint64, false)
	require.NoError(r.t, err)
	report, err := r.log.Compact(context.Background(), CompactOptions{})
	require.NoError(r.t, err)
	require.NotZero(r.t, report.Rewritten)
	require.NotZero(r.t, r.log.Start())
}

func (r *testReplica) requireLike(leader *testReplica) {
	require.Equal(r.t, leader.contents(), r.contents())
	require.Equal(r.t, leader.log.Start(), r.log.Start())
	index, body, err := r.log.LoadCheckpoint()
	require.NoError(r.t, err)
	require.Equal(r.t, leader.Committed(), index)
	require.Equal(r.t, "state", string(body))
}

func TestReplicaMirrorsFilesThroughPowerCuts(t *testing.T) {
	leader, follower := openTestReplica(t, vfs.NewMem(), 1500), openTestReplica(t, vfs.NewMem(), 1500)
	leader.lead(2, 15)
	follower.follow(leader)
	require.NoError(t, follower.log.Sync(context.Background()))
	whole := follower.contents()
	leader.shrink()

	follower.SetCommitted(14)
	retryAt, err := follower.Mirror(context.Background(), leader.Serve)
	require.NoError(t, err)
	require.EqualValues(t, 15, retryAt)
	require.Equal(t, whole, follower.contents(), "nothing goes before the checkpoint is installed")

	mirror := func(r *testReplica) {
		r.SetCommitted(15)
		retryAt, err := r.Mirror(context.Background(), leader.Serve)
		require.NoError(t, err)
		require.Zero(t, retryAt)
		r.requireLike(leader)
	}
	for _, image := range follower.crashImages(func() { mirror(follower) }) {
		again := openTestReplica(t, image, 1500)
		index, _, err := again.log.LoadCheckpoint()
		require.NoError(t, err)
		require.True(t, index == 15 || again.First() == 1)
		mirror(again)
	}
}

func TestReplicaRestoresASnapshotThroughPowerCuts(t *testing.T) {
	leader, follower := openTestReplica(t, vfs.NewMem(), 1500), openTestReplica(t, vfs.NewMem(), 1500)
	leader.lead(3, 15)
	leader.shrink()
	follower.lead(2, 20) // longer than the snapshot, and never committed
	require.NoError(t, follower.log.Sync(context.Background()))
	old := follower.contents()

	_, err := follower.Stage(func(request []byte) ([]byte, error) {
		reply, err := leader.Serve(request)
		if request[0] == requestSegment {
			reply[len(reply)/2]++
		}
		return reply, err
	})
	require.ErrorContains(t, err, "damaged or incomplete")
	require.Error(t, follower.Restore())

	restore := func(r *testReplica) {
		if r.First() == 1 {
			index, err := r.Stage(leader.Serve)
			require.NoError(t, err)
			require.Equal(t, leader.First()-1, index)
			require.NoError(t, r.Restore())
		}
		r.follow(leader)
		r.SetCommitted(15)
		require.NoError(t, r.InstallCheckpoint())
		r.requireLike(leader)
	}
	for _, image := range follower.crashImages(func() { restore(follower) }) {
		again := openTestReplica(t, image, 1500)
		require.True(t, again.First() == leader.First() || slices.Equal(old, again.contents()))
		restore(again)
	}
}

func TestReplicaRemovalLeavesRoomForAnEmptyLog(t *testing.T) {
	r := openTestReplica(t, vfs.NewMem(), 0)
	r.lead(2, 3)
	require.NoError(t, r.log.Sync(context.Background()))
	require.NoError(t, r.log.store.endsFile.Sync())
	image := r.mem.CrashClean()
	require.NoError(t, openStore(t, image, newClock()).RemoveReplica("p"))
	require.Zero(t, openTestReplica(t, image.CrashClean(), 0).log.Written())
}

func TestTermsOfTruncatedFramesDoNotOutliveAnInterruptedTruncation(t *testing.T) {
	leader, former := openTestReplica(t, vfs.NewMem(), 0), openTestReplica(t, vfs.NewMem(), 0)
	leader.lead(1, 3)
	former.follow(leader)
	former.lead(2, 3)
	require.NoError(t, former.log.Sync(t.Context()))
	leader.lead(3, 3)
	for _, image := range former.crashImages(func() { require.NoError(t, former.log.TruncateFrom(4)) }) {
		again := openTestReplica(t, image, 0)
		again.follow(leader)
		require.NoError(t, again.log.Sync(t.Context()))
		require.Equal(t, leader.contents(), openTestReplica(t, image.CrashClean(), 0).contents())
	}
}
