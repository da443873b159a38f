package broker

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/offset"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// patient is how long a test waits for what must happen.
const patient = 2 * time.Minute

// answers collects what becomes of commits.
type answers struct {
	mu   sync.Mutex
	errs map[int]error
	n    chan struct{}
}

func newAnswers() *answers {
	return &answers{errs: make(map[int]error), n: make(chan struct{}, 100_000)}
}

func (a *answers) Committed(item int, err error) {
	a.mu.Lock()
	if _, twice := a.errs[item]; twice {
		panic("answered twice")
	}
	a.errs[item] = err
	a.mu.Unlock()
	a.n <- struct{}{}
}

// wait waits for n more answers.
func (a *answers) wait(t testing.TB, n int) {
	t.Helper()
	limit := time.NewTimer(patient)
	defer limit.Stop()
	for range n {
		select {
		case <-a.n:
		case <-limit.C:
			require.Fail(t, "commits are not answered")
		}
	}
}

func start(p *Partition, to commits.Committer, item int, group string, epoch uint32, at uint64) {
	p.Groups().StartCommit(protocol.GroupOffset{Group: group, Offset: at, Epoch: epoch}, commits.AnyOffset, to, item)
}

// gate is a disk whose flushes of logs wait while it is shut.
type gate struct {
	mu   sync.Mutex
	held chan struct{} // closed when it opens; nil = open
	at   chan struct{} // a flush waits
}

func (g *gate) hook(op, name string) {
	if !strings.HasSuffix(name, ".wal") {
		return
	}
	g.mu.Lock()
	held := g.held
	g.mu.Unlock()
	if held != nil {
		select {
		case g.at <- struct{}{}:
		default:
		}
		<-held
	}
}

func (g *gate) shut() {
	g.mu.Lock()
	g.held = make(chan struct{})
	g.mu.Unlock()
}

func (g *gate) open() {
	g.mu.Lock()
	close(g.held)
	g.held = nil
	g.mu.Unlock()
}

func gated(t testing.TB) (*Broker, *gate) {
	disk := vfs.NewMem()
	g := &gate{at: make(chan struct{}, 1)}
	disk.OnSync(g.hook)
	return open(t, options(disk)), g
}

func TestCommitsThatArriveDuringAFlushShareOneRecord(t *testing.T) {
	b, g := gated(t)
	p := obtain(t, b, "t")
	publish(t, p, "a", "b", "c")
	records := func() uint64 { return b.rt.Counts.CommitRecords.Load() }
	a := newAnswers()
	syncs := b.store.Stats().Syncs
	g.shut()
	start(p, a, 0, "g0", 0, 1)
	<-g.at
	require.Equal(t, uint64(1), records())
	const n = 1000
	for i := 1; i <= n; i++ {
		start(p, a, i, fmt.Sprint("g", i%10), 0, uint64(i%4))
	}
	require.Equal(t, uint64(1), records(), "they wait for the flush")
	require.Empty(t, a.errs, "and nobody is answered before it")
	s := p.Groups().State("g9")
	require.Equal(t, offset.None, s.Committed, "what is not in the log is not in the table")
	g.open()
	a.wait(t, n+1)
	for i, err := range a.errs {
		require.NoError(t, err, i)
	}
	require.Equal(t, uint64(2), records(), "one record for all of them")
	require.LessOrEqual(t, b.store.Stats().Syncs-syncs, uint64(3))
	for i := n - 9; i <= n; i++ {
		at, ok := p.Groups().Committed(fmt.Sprint("g", i%10))
		require.True(t, ok)
		require.Equal(t, uint64(i%4), at, "the last one of each group counts")
	}
	require.Equal(t, uint64(n+1), b.rt.Counts.Commits.Load())
}

func TestAnOwnerFencesWhatWasGatheredBeforeIt(t *testing.T) {
	b, g := gated(t)
	p := obtain(t, b, "t")
	publish(t, p, "a", "b", "c")
	a := newAnswers()
	g.shut()
	start(p, a, 0, "g", 0, 1)
	<-g.at
	start(p, a, 1, "g", 0, 3)
	start(p, a, 2, "other", 0, 3)
	index, _, err := p.Groups().Reposition(&protocol.OwnerRecord{Group: "g", Member: 9, Epoch: 1}, nil)
	require.NoError(t, err)
	start(p, a, 3, "g", 0, 2)
	start(p, a, 4, "g", 1, 2)
	g.open()
	a.wait(t, 5)
	require.NoError(t, p.PartLog().WaitDurable(context.Background(), index))
	require.NoError(t, a.errs[0], "it is in the log before the owner")
	require.ErrorIs(t, a.errs[1], protocol.Fenced)
	require.NoError(t, a.errs[2], "another group is not concerned")
	require.ErrorIs(t, a.errs[3], protocol.Fenced)
	require.NoError(t, a.errs[4])
	require.Equal(t, offset.State{Committed: 2, Epoch: 1, Owner: offset.Owner{Member: 9, Epoch: 1}}, p.Groups().State("g"))
}

func TestOwnerEpochsOnlyRise(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "t")
	own := func(member uint64, epoch uint32) error {
		_, _, err := p.Groups().Reposition(&protocol.OwnerRecord{Group: "g", Member: member, Epoch: epoch}, nil)
		return err
	}
	require.ErrorIs(t, own(1, 0), protocol.Fenced)
	require.NoError(t, own(1, 5))
	require.NoError(t, own(1, 5), "the same once more")
	require.ErrorIs(t, own(2, 5), protocol.Fenced, "an epoch has one owner")
	err := own(1, 4)
	require.ErrorIs(t, err, protocol.Fenced)
	require.Equal(t, uint32(5), code.Of(err).Epoch, "the newest is told")
	require.NoError(t, own(0, 6))
	var ended []error
	k, err := p.Groups().Claim("g", 6, func(err error) { ended = append(ended, err) })
	require.NoError(t, err)
	_, err = p.Groups().Claim("g", 5, func(error) {})
	require.ErrorIs(t, err, protocol.Fenced)
	_, err = p.Groups().Claim("alone", 0, func(err error) { ended = append(ended, err) })
	require.NoError(t, err)
	released, err := p.Groups().Claim("g", 6, func(error) { panic("it was released") })
	require.NoError(t, err)
	released.Release()
	require.NoError(t, own(0, 6))
	require.Empty(t, ended, "the same owner changes nothing")
	require.NoError(t, own(1, 7))
	require.Len(t, ended, 1)
	require.ErrorIs(t, ended[0], protocol.Fenced)
	k.Release()
	require.Equal(t, 1, p.internals().ClaimedGroups)
}

func TestGroupsOfAPartitionAreBounded(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "t")
	a := newAnswers()
	for i := range commits.MaxGroups + 1 {
		start(p, a, i, fmt.Sprint(i), 0, 0)
	}
	a.wait(t, commits.MaxGroups+1)
	for i := range commits.MaxGroups {
		require.NoError(t, a.errs[i])
	}
	require.ErrorIs(t, a.errs[commits.MaxGroups], protocol.Quota)
	require.NoError(t, p.Groups().Commit(context.Background(), "7", 0), "known groups go on")
	_, _, err := p.Groups().Reposition(&protocol.OwnerRecord{Group: "one more", Member: 1, Epoch: 1}, nil)
	require.ErrorIs(t, err, protocol.Quota)
	require.NoError(t, b.Close())
}

func TestCommitsOfADeletedTopicAreAnsweredAndForgotten(t *testing.T) {
	b, g := gated(t)
	p := obtain(t, b, "t")
	publish(t, p, "a")
	a := newAnswers()
	g.shut()
	start(p, a, 0, "g", 0, 1)
	<-g.at
	start(p, a, 1, "g", 0, 1)
	g.open()
	require.NoError(t, b.Delete("t"))
	start(p, a, 2, "g", 0, 1)
	a.wait(t, 3)
	require.ErrorIs(t, a.errs[2], code.ErrDeleted)
	require.Empty(t, b.rt.Offsets.Groups())
	q := obtain(t, b, "t")
	require.Equal(t, offset.State{Committed: offset.None}, q.Groups().State("g"), "it is another topic")
}

func TestCommitsOfAKnownGroupAllocateNothing(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "t")
	publish(t, p, "a")
	w := make(waitingCommit, 1)
	commit := func() {
		p.Groups().StartCommit(protocol.GroupOffset{Group: "g", Offset: 1}, commits.AnyOffset, w, 0)
		if err := <-w; err != nil {
			t.Fatal(err)
		}
	}
	for range 200 {
		commit()
	}
	require.LessOrEqual(t, testing.AllocsPerRun(500, commit), 1.0) // 1: the disk in memory grows
}

// groupLife is what a test knows to be acknowledged of a group in a partition.
type groupLife struct {
	sure    offset.State
	pending offset.State // what the step under way may have come to
}

// groupImage is what a power cut left, and what was acknowledged then.
type groupImage struct {
	disk *vfs.Mem
	life map[string]groupLife
	at   string
}

// groupScript is a life of groups at random, with a power cut after every sync.
type groupScript struct {
	t    *testing.T
	rng  *rand.Rand
	part *Partition

	mu     sync.Mutex
	life   map[string]groupLife
	where  string
	images []groupImage
}

// cut keeps what a power cut now would leave.
func (s *groupScript) cut(disk *vfs.Mem, at string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.images = append(s.images, groupImage{disk.Crash(s.rng), maps.Clone(s.life), s.where + ", " + at})
}

func (s *groupScript) step(name string, next offset.State, do func()) {
	s.mu.Lock()
	s.where = fmt.Sprintf("%.3s to %+v", name, next)
	s.life[name] = groupLife{s.life[name].sure, next}
	s.mu.Unlock()
	do()
	s.mu.Lock()
	s.life[name] = groupLife{next, next}
	s.mu.Unlock()
}

// own gives the partition to another member.
func (s *groupScript) own(name string, round int) {
	next := s.life[name].sure
	next.Owner = offset.Owner{Member: uint64(round) + 1, Epoch: s.part.Groups().Epoch(name) + 1, Instance: fmt.Sprint("i", round)}
	s.step(name, next, func() {
		index, _, err := s.part.Groups().Reposition(&protocol.OwnerRecord{Group: name, Member: next.Owner.Member, Epoch: next.Owner.Epoch, Instance: next.Owner.Instance}, nil)
		require.NoError(s.t, err)
		require.NoError(s.t, s.part.PartLog().WaitDurable(context.Background(), index))
	})
}

func (s *groupScript) seek(name string, to uint64) {
	next := s.life[name].sure
	next.Committed = to
	if next.Owner.Epoch != 0 {
		next.Owner = offset.Owner{Epoch: next.Owner.Epoch + 1}
	}
	next.Epoch = next.Owner.Epoch
	s.step(name, next, func() {
		_, err := s.part.topic.SeekGroup(context.Background(), name, []protocol.OffsetsItem{{Position: protocol.At(to)}}, false)
		require.NoError(s.t, err)
	})
}

// forget deletes a group; before that nobody owns the partition.
func (s *groupScript) forget(name string) {
	next := s.life[name].sure
	if next.Owner.Member != 0 {
		next.Owner = offset.Owner{Epoch: next.Owner.Epoch + 1}
		s.step(name, next, func() {
			index, _, err := s.part.Groups().Reposition(&protocol.OwnerRecord{Group: name, Epoch: next.Owner.Epoch}, nil)
			require.NoError(s.t, err)
			require.NoError(s.t, s.part.PartLog().WaitDurable(context.Background(), index))
		})
	}
	s.step(name, offset.State{Committed: offset.None}, func() {
		_, err := s.part.topic.ForgetGroup(context.Background(), name, s.part.topic.Partitions())
		require.NoError(s.t, err)
	})
}

func (s *groupScript) commit(name string, to uint64) {
	next := s.life[name].sure
	next.Committed, next.Epoch = to, next.Owner.Epoch
	s.step(name, next, func() {
		a := newAnswers()
		start(s.part, a, 0, name, next.Epoch, to)
		a.wait(s.t, 1)
		require.NoError(s.t, a.errs[0])
	})
}

// TestCommitsAndOwnersSurvivePowerCuts cuts the power after every sync of a life of groups and
// opens what is left: each group is where it was acknowledged to be, or where the step that was
// under way led to.
func TestCommitsAndOwnersSurvivePowerCuts(t *testing.T) {
	disk := vfs.NewMem()
	steps := rand.New(rand.NewPCG(5, 6))
	s := &groupScript{t: t, rng: rand.New(rand.NewPCG(7, 8)), life: map[string]groupLife{}}
	names := []string{"a", strings.Repeat("b", protocol.MaxGroup), "c"}
	for _, n := range names {
		none := offset.State{Committed: offset.None}
		s.life[n] = groupLife{none, none}
	}
	disk.OnSync(func(op, name string) { s.cut(disk, "after "+op+" of "+name) })
	b := open(t, options(disk))
	s.part = obtain(t, b, "t")
	publish(t, s.part, "0", "1", "2", "3", "4", "5", "6", "7", "8", "9")
	for i := range 40 {
		name := names[steps.IntN(len(names))]
		switch steps.IntN(6) {
		case 0:
			s.own(name, i)
		case 1:
			s.seek(name, steps.Uint64N(11))
		case 3:
			s.forget(name)
		case 2:
			require.NoError(t, s.part.Checkpoints().Save(true), "a checkpoint")
		default:
			s.commit(name, steps.Uint64N(11))
		}
	}
	require.NoError(t, b.Close())
	disk.OnSync(nil)
	require.Greater(t, len(s.images), 40)
	for _, im := range append(s.images, groupImage{disk, s.life, "after the end"}) {
		b, err := Open(options(im.disk))
		require.NoError(t, err, im.at)
		if topic, err := b.Topic("t"); err == nil {
			for name, l := range im.life {
				got := topic.Partitions()[0].Groups().State(name)
				half := l.sure // a SEEK is two records
				half.Owner = l.pending.Owner
				require.Contains(t, []offset.State{l.sure, l.pending, half}, got, "%.3s: %s", name, im.at)
			}
		}
		require.NoError(t, b.Close(), im.at)
	}
}
