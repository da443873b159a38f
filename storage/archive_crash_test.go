package storage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// survived opens what a crash left of an archiving log, twice, and compares.
func (k *keyedLog) survived(t *testing.T, img *vfs.Mem, c *clock, start, end uint64, note string) {
	t.Helper()
	var seen []segmentEntry
	for round := range 2 {
		s, l, rep := testLog(t, img, c, archiving)
		require.False(t, rep.ReadOnly, "%s: %s", note, rep.String())
		require.Empty(t, rep.Damage, note)
		require.LessOrEqual(t, l.History().Start(), start, note)
		k.history(t, l, max(start, l.History().Start()), end, 9000, note)
		noOrphans(t, img, l, note)
		for _, s := range l.inArchive() {
			require.True(t, s.moved.Load(), note)
			require.NotContains(t, rep.SetAside, path.Base(s.walName()), note)
		}
		var now []segmentEntry
		for _, s := range append(append([]*segment{}, l.segments()...), l.inArchive()...) {
			now = append(now, entryOf(s))
		}
		if round == 1 {
			require.Equal(t, seen, now, "%s: recovering twice", note)
		}
		seen = now
		r, err := Check(img, testDir, nil)
		require.NoError(t, err)
		require.True(t, r.OK(), "%s: %+v", note, r.Damage)
		if round == 1 {
			require.NoError(t, l.Close())
			require.NoError(t, s.Close())
			return
		}
		img = img.CrashClean()
	}
}

func TestArchiveSurvivesPowerLossAtEverySync(t *testing.T) {
	soak.Exhaustive(t)
	images := 0
	for seed := uint64(0); seed < 3; seed += uint64(soak.Step(3)) {
		rng := rand.New(rand.NewPCG(seed, 8))
		c := newClock()
		m := vfs.NewMem()
		_, l, _ := testLog(t, m, c, archiving)
		k := newKeyedLog(seed, 30)
		k.fill(t, l, 250)
		require.NoError(t, l.Sync(context.Background()))
		type cut struct {
			disk  *vfs.Mem
			start uint64
			note  string
		}
		var crashed []cut
		step, start, syncs := "", uint64(0), 0
		m.OnSync(func(op, name string) {
			if syncs++; syncs%24 != 8*int(seed) {
				return
			}
			note := fmt.Sprintf("seed %d, %s, %s %s", seed, step, op, name)
			crashed = append(crashed, cut{m.Crash(rng), start, note}, cut{m.CrashClean(), start, note})
		})
		end := l.Written().Offset
		for i := range 2 {
			step = fmt.Sprint("compaction ", i)
			compact(t, l, CompactOptions{MapBytes: 1})
			step = fmt.Sprint("retention ", i)
			size, _ := l.Size()
			_, err := l.Retain(0, size*2/3, ^uint64(0))
			require.NoError(t, err)
			step = fmt.Sprint("retention of the archive ", i)
			o := archiving
			l.countUsage(l.inArchive)
			for _, s := range l.inArchive() {
				o.ArchiveBytes += s.published()
			}
			o.ArchiveBytes = o.ArchiveBytes * 3 / 4
			l.SetOptions(o)
			list := l.inArchive()
			start = list[len(list)-1].base // at most
			n, err := l.RetainArchive()
			require.NoError(t, err)
			require.Positive(t, n)
			start = l.History().Start()
			for range 4 {
				crashed = append(crashed, cut{m.Crash(rng), start, step + ", the end"})
			}
			l.SetOptions(archiving)
		}
		m.OnSync(nil)
		for i, img := range crashed {
			k.survived(t, img.disk, c, img.start, end, fmt.Sprintf("image %d: %s", i, img.note))
			images++
		}
	}
	require.Greater(t, images, 70/soak.Step(3))
	t.Logf("%d images", images)
}

func TestArchiveSurvivesEveryFailingOperation(t *testing.T) {
	soak.Exhaustive(t)
	faults := map[string]error{"EIO": syscall.EIO, "ENOSPC": syscall.ENOSPC}
	for first, what := range slices.Sorted(maps.Keys(faults)) {
		fault, step := faults[what], soak.Step(len(faults))
		failed := 0
		for n := 1 + first%step; ; n += step {
			c := newClock()
			m := vfs.NewMem()
			var on atomic.Bool
			var counter vfs.Counter
			fail := vfs.FailNth(n, fault)
			var mu sync.Mutex // preparing space runs beside
			var images []*vfs.Mem
			rng := rand.New(rand.NewPCG(uint64(n), 9))
			_, l, _ := testLog(t, vfs.Fault(m, func(op vfs.Op) error {
				if !on.Load() || !strings.Contains(op.Name, testDir) {
					return nil
				}
				if err := counter.Decide(op); err != nil {
					return err
				}
				err := fail(op)
				if err != nil {
					mu.Lock()
					images = append(images, m.CrashClean(), m.Crash(rng))
					mu.Unlock()
				}
				return err
			}), c, archiving)
			k := newKeyedLog(2, 30)
			k.fill(t, l, 40)
			require.NoError(t, l.Sync(context.Background()))
			end := l.Written().Offset
			work := func() error {
				_, err := l.Compact(context.Background(), CompactOptions{})
				size, _ := l.Size()
				_, rerr := l.Retain(0, size*2/3, ^uint64(0))
				_, aerr := l.RetainArchive()
				return errors.Join(err, rerr, aerr)
			}
			on.Store(true)
			err := work()
			on.Store(false)
			note := fmt.Sprintf("%s at operation %d: %v", what, n, err)
			if err != nil {
				failed++
				require.NotErrorIs(t, err, ErrFailed, note)
			}
			k.history(t, l, 0, end, 5000, note)
			mu.Lock()
			images = append(images, m.CrashClean(), m.Crash(rng))
			mu.Unlock()
			for i, img := range images {
				k.survivedFailure(t, img, c, end, fmt.Sprintf("%s, image %d", note, i))
			}
			k.fill(t, l, 20)
			require.NoError(t, work(), note)
			require.NoError(t, l.Sync(context.Background()))
			k.history(t, l, 0, l.Written().Offset, 5000, note)
			k.survivedFailure(t, m.CrashClean(), c, l.Written().Offset, note+", went on")
			if n > counter.N() {
				require.Greater(t, n, 50, what)
				require.Greater(t, failed, 30/step, what)
				break
			}
		}
	}
}

// survivedFailure is survived but for files put aside: what a failed step of a compaction left is not removed.
func (k *keyedLog) survivedFailure(t *testing.T, img *vfs.Mem, c *clock, end uint64, note string) {
	t.Helper()
	s, l, rep := testLog(t, img, c, archiving)
	require.False(t, rep.ReadOnly, "%s: %s", note, rep.String())
	require.Empty(t, rep.Damage, note)
	k.history(t, l, 0, end, 9000, note)
	noOrphans(t, img, l, note)
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
}

func FuzzDecodeArchive(f *testing.F) {
	f.Add([]byte(`{"segments":[{"id":1,"base":0,"first_index":1,"sealed":true,"size":10,"end_offset":3,"end_index":2}],"removing":[3]}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		var a manifest.Archive
		if a.Decode(b) != nil {
			return
		}
		for i, s := range a.Segments {
			require.True(t, s.Sealed && s.EndIndex >= s.FirstIndex)
			require.True(t, i == 0 || s.FirstIndex > a.Segments[i-1].EndIndex)
		}
	})
}
