package backupstore

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// commitAt stores step n, whose content is logAt(n), with a cut that need not be hour(n).
func commitAt(t *testing.T, w *Writer, n int, cut time.Time) {
	w.Head.Cut, w.Head.Node, w.Stamp.Steady = cut, "source", hour(n)
	content := logAt(n)
	require.NoError(t, w.Write(t.Context(), "log", File{Name: "log", Size: int64(len(content))}, content[w.File("log").Size:]))
	require.NoError(t, w.Commit(t.Context(), nil, ID{}))
}

func TestNoClockHidesOrDeletesAPoint(t *testing.T) {
	const steps, keep = 12, 5
	for seed := range uint64(60) {
		rng, store := rand.New(rand.NewPCG(seed, 0)), newMemory()
		var w *Writer
		var skew time.Duration
		cuts := map[int]time.Time{}
		for n := 1; n <= steps; n++ {
			if n%3 == 1 {
				w = NewWriter(store, n/3+1)
			}
			if rng.IntN(3) == 0 { // the minutes keep the times distinct
				skew = []time.Duration{0, 0, 200 * time.Hour, -200 * time.Hour, -3*time.Hour - time.Minute}[rng.IntN(5)]
			}
			cuts[n] = hour(n).Add(skew)
			commitAt(t, w, n, cuts[n])
		}
		requireSteps := func(from int) {
			for n := from; n <= steps; n++ {
				content, err := readAt(t, store, cuts[n].Add(time.Second))
				require.NoError(t, err, "seed %d", seed)
				require.Equal(t, string(logAt(n)), string(content), "seed %d", seed)
			}
		}
		requireSteps(1)
		newest, err := readAt(t, store, time.Time{})
		require.NoError(t, err)
		require.Equal(t, logAt(steps), newest)

		_, err = Prune(t.Context(), store, Horizon{cuts[steps].Add(-keep * time.Hour), hour(steps - keep)})
		require.NoError(t, err)
		requireSteps(steps - keep)
	}
}

// Release 0.5.0 has no steady time, and does not record that its clock went back.
func TestWrongTimeOfAnOlderReleaseHidesAndDeletesNothing(t *testing.T) {
	store := newMemory()
	w := fill(t, store)
	require.NoError(t, commit(t, w, 200, ID{}))
	w.tip.Head.Cut = hour(9)
	w.Head.Cut = hour(11)
	require.NoError(t, w.Commit(t.Context(), nil, ID{}))
	v, err := Find(t.Context(), store, Query{At: hour(12), Usable: func(Point) bool { return true }, Wanted: func(string) bool { return true }})
	require.NoError(t, err)
	require.Equal(t, ID{3, 5}, v.ID)
	require.True(t, v.Repeated)

	result, err := Prune(t.Context(), store, Horizon{Cut: hour(2), Steady: hour(190)})
	require.NoError(t, err)
	require.Zero(t, result.Deleted)
}

func TestDamagedEndOfAChainHidesNoOtherPoint(t *testing.T) {
	store := newMemory()
	ahead := NewWriter(store, 1)
	commitAt(t, ahead, 1, hour(101))
	commitAt(t, ahead, 2, hour(102))
	commitAt(t, NewWriter(store, 2), 3, hour(3))
	store.objects[ahead.Last().name()] = []byte("damaged")
	for at, step := range map[int]int{101: 1, 4: 3} {
		content, err := readAt(t, store, hour(at))
		require.NoError(t, err)
		require.Equal(t, logAt(step), content)
	}
}

func TestKeptChainOutlivesItsSuccessors(t *testing.T) {
	store := newMemory()
	fill(t, store)
	require.NoError(t, NewWriter(store, 1).Keep(t.Context()))
	result, err := Prune(t.Context(), store, Horizon{hour(100), hour(100)})
	require.NoError(t, err)
	require.Equal(t, Pruned{Deleted: 1, Kept: 1}, result)
	requireHour(t, store, 3)
	require.NoError(t, damageOf(t, store), "the gap after it is no loss")
}

// interrupted calls before ahead of its first read.
type interrupted struct {
	Store
	once   sync.Once
	before func()
}

func (s *interrupted) Read(ctx context.Context, name string, pos int64, p []byte) error {
	s.once.Do(s.before)
	return s.Store.Read(ctx, name, pos, p)
}

func TestPruningDuringAReadIsNoDamage(t *testing.T) {
	prunedAfterListing := func() Store {
		store := newMemory()
		fill(t, store)
		return &interrupted{Store: store, before: func() {
			_, err := Prune(t.Context(), store, Horizon{hour(8), hour(8)})
			require.NoError(t, err)
		}}
	}
	require.NoError(t, damageOf(t, prunedAfterListing()))
	store := prunedAfterListing()
	_, err := readAt(t, store, hour(2))
	require.ErrorIs(t, Explain(t.Context(), store, err), ErrExpired)

	lossy := newMemory()
	fill(t, lossy)
	loseChain2 := func() {
		maps.DeleteFunc(lossy.objects, func(name string, _ []byte) bool { return name > chainDir(2) && name < chainDir(3) })
	}
	require.ErrorContains(t, damageOf(t, &interrupted{Store: lossy, before: loseChain2}), "is missing", "pruning begins with the oldest chain")
}

// careless stores something else than it is given, or replaces objects.
type careless struct {
	*memory
	change   func([]byte) []byte
	replaces bool
}

func (s careless) Create(ctx context.Context, name string, data []byte) error {
	if s.replaces {
		delete(s.objects, name)
	}
	return s.memory.Create(ctx, name, s.change(data))
}

func TestProbeRefusesAStoreThatLies(t *testing.T) {
	probe := func(s careless) error {
		s.memory = newMemory()
		return NewWriter(s, 1).Probe(t.Context())
	}
	require.NoError(t, probe(careless{change: bytes.Clone}))
	require.ErrorIs(t, probe(careless{change: bytes.Clone, replaces: true}), ErrOverwrites)
	for _, change := range []func([]byte) []byte{
		bytes.ToUpper,
		func(b []byte) []byte { return nil },
		func(b []byte) []byte { return fmt.Appendf(nil, "%s\r\n0\r\n", b) },
	} {
		require.ErrorIs(t, probe(careless{change: change}), ErrUnreadable)
	}
}

func TestReadingBackFindsEveryChangedObject(t *testing.T) {
	store := newMemory()
	w := fill(t, store)
	sound := NewVerifier(w)
	require.NoError(t, sound.ReadNew(t.Context()))
	require.False(t, sound.Behind())
	require.True(t, hour(9).Equal(sound.Newest))
	for _, name := range slices.Sorted(maps.Keys(w.chain.sizes)) {
		data := store.objects[name]
		data[len(data)-2]++
		fresh := NewVerifier(w)
		require.ErrorContains(t, fresh.ReadNew(t.Context()), name)
		require.Zero(t, fresh.Newest)
		_, _, err := sound.ReadAgain(t.Context(), groupBytes)
		require.ErrorContains(t, err, name)
		data[len(data)-2]--
	}

	store.reads = 0
	cost, done, err := sound.ReadAgain(t.Context(), 1)
	require.NoError(t, err)
	require.False(t, done)
	require.EqualValues(t, 2*requestCost, cost)
	require.Equal(t, 2, store.reads, "one record and its data")
}

// forgetful denies once that an object exists.
type forgetful struct {
	Store
	once sync.Once
}

func (s *forgetful) Read(ctx context.Context, name string, pos int64, p []byte) error {
	err := s.Store.Read(ctx, name, pos, p)
	s.once.Do(func() { err = fs.ErrNotExist })
	return err
}

func TestOneWrongReplyIsNoDamage(t *testing.T) {
	require.NoError(t, NewVerifier(fill(t, &forgetful{Store: newMemory()})).ReadNew(t.Context()))
	require.NoError(t, fill(t, &forgetful{Store: newMemory()}).CheckLast(t.Context()))
}

func TestRestartReadsBackOnlyWhatIsNew(t *testing.T) {
	store := newMemory()
	w := fill(t, store)
	require.NoError(t, NewVerifier(w).ReadNew(t.Context()))
	require.NoError(t, commit(t, w, 10, ID{}))
	found, err := Resume(t.Context(), store)
	require.NoError(t, err)
	v := NewVerifier(found.Current)
	store.reads = 0
	require.NoError(t, v.ReadNew(t.Context()))
	require.Equal(t, 4, store.reads, "two of four records, with their data")
	require.True(t, hour(10).Equal(v.Newest))

	require.NoError(t, MarkDamaged(t.Context(), store, &Damage{chain: 3}))
	found, err = Resume(t.Context(), store)
	require.NoError(t, err)
	require.Equal(t, ID{4, 0}, found.Current.Last())
}

func TestSecondRestartStillKnowsWhatWasReadBack(t *testing.T) {
	store := newMemory()
	w := fill(t, store)
	require.NoError(t, NewVerifier(w).ReadNew(t.Context()))
	require.NoError(t, commit(t, w, 10, ID{}))

	found, err := Resume(t.Context(), store)
	require.NoError(t, err)
	NewVerifier(found.Current)
	require.NoError(t, commit(t, found.Current, 11, ID{})) // a round stores its point before it reads anything back
	require.Equal(t, 3, found.Current.tip.Verified)
}

func TestPassReadsFewRecordsBeyondItsLimit(t *testing.T) {
	store := newMemory()
	w := NewWriter(store, 1)
	const objects = 8 // of each record
	for range 20 {
		require.NoError(t, writeLog(WithObjectBytes(t.Context(), 8), w, objects, 8))
	}
	v := NewVerifier(w)
	require.NoError(t, v.ReadNew(t.Context()))
	store.reads = 0
	cost, _, err := v.ReadAgain(t.Context(), (1+objects)*requestCost)
	require.NoError(t, err)
	require.EqualValues(t, cost/requestCost, store.reads)
}

func TestOwnRecordThatIsDeniedIsNoSecondWriter(t *testing.T) {
	store := newMemory()
	w := NewWriter(&forgetful{Store: store}, 1)
	store.fault = func() (bool, error) { return true, errBusy } // the reply is lost
	require.NoError(t, w.Put(t.Context(), "small", []byte("content")))
	require.ErrorIs(t, w.Commit(t.Context(), nil, ID{}), errBusy)

	err := w.RetryCommit(t.Context())
	require.Error(t, err)
	require.NotErrorIs(t, err, ErrSecondWriter)
	require.False(t, isDamage(err))
	require.NoError(t, w.RetryCommit(t.Context()))
	require.Equal(t, ID{1, 1}, w.Last())
}
