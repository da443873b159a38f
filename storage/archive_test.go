package storage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

var archiving = LogOptions{SegmentBytes: 12 << 10, Durable: true, Archive: true}

// historyFrames reads a history from an offset: frames whole, indexes ascending, each once.
func historyFrames(t testing.TB, l *Log, from uint64, limit int64) (all []protocol.Frame) {
	t.Helper()
	c, err := l.History().Seek(from)
	require.NoError(t, err)
	last := uint64(0)
	for {
		s, err := l.Next(&c, protocol.NoStop, limit)
		require.NoError(t, err)
		if s.Size == 0 {
			return all
		}
		require.True(t, s.Gaps())
		for _, f := range framesOf(t, s) {
			require.Greater(t, f.Index(), last)
			last = f.Index()
			all = append(all, f)
		}
	}
}

// history requires that the history from an offset on holds all that was sent, up to end.
func (k *keyedLog) history(t testing.TB, l *Log, from, end uint64, limit int64, note string) {
	t.Helper()
	got := recordsOf(t, historyFrames(t, l, from, limit))
	for off, want := range k.sent {
		r, ok := got[off]
		if off < from || off >= end {
			continue
		}
		require.True(t, ok, "%s: offset %d is missing", note, off)
		require.Equal(t, want.key, r.key, "%s: offset %d", note, off)
		if r.value != "" || !want.kept {
			require.Equal(t, want, r, "%s: offset %d", note, off)
		}
	}
	for off := range got {
		_, sent := k.sent[off]
		require.True(t, sent, "%s: offset %d", note, off)
	}
}

// noOrphans requires that every file is one that the log has.
func noOrphans(t testing.TB, fsys vfs.FS, l *Log, note string) {
	t.Helper()
	named := map[string]bool{}
	for _, s := range append(append([]*segment{}, l.segments()...), l.inArchive()...) {
		named[s.walName()], named[s.idxName()] = true, true
		_, err := fsys.Stat(testDir + "/" + s.walName())
		require.NoError(t, err, note)
	}
	for _, dir := range []string{"", archiveDir + "/"} {
		list, err := fsys.ReadDir(path.Join(testDir, dir))
		if dir != "" && errors.Is(err, fs.ErrNotExist) {
			continue
		}
		require.NoError(t, err)
		for _, e := range list {
			if !strings.HasSuffix(e.Name, walSuffix) && !strings.HasSuffix(e.Name, idxSuffix) || named[dir+e.Name] {
				continue
			}
			requireGoes(t, fsys, path.Join(testDir, dir, e.Name), note+": it is nobody's")
		}
	}
}

// requireGoes waits until a file of a removed segment is gone. It goes with the segment's last user,
// and that may be the worker that prepares space or one that flushes.
func requireGoes(t testing.TB, fsys vfs.FS, name, note string) {
	t.Helper()
	require.Eventually(t, func() bool {
		_, err := fsys.Stat(name)
		return errors.Is(err, fs.ErrNotExist)
	}, 2*time.Minute, time.Millisecond, "%s: %s", name, note)
}

func TestHistoryHoldsEveryPublishedMessage(t *testing.T) {
	for seed := uint64(0); seed < 4; seed += uint64(soak.Step(4)) {
		rng := rand.New(rand.NewPCG(seed, 17))
		c := newClock()
		m := vfs.NewMem()
		s, l, _ := testLog(t, m, c, archiving)
		k := newKeyedLog(seed, 20)
		done := [5]int{}
		for step := range 60 {
			note := fmt.Sprintf("seed %d, step %d", seed, step)
			op := rng.IntN(5)
			done[op]++
			switch op {
			case 0, 1:
				k.fill(t, l, 1+rng.IntN(60))
			case 2:
				compact(t, l, CompactOptions{MapBytes: 1, DeleteRetention: time.Duration(rng.IntN(2)) + 1})
			case 3:
				size, _ := l.Size()
				_, err := l.Retain(0, size*3/4, ^uint64(0))
				require.NoError(t, err)
			case 4:
				if rng.IntN(2) == 0 {
					require.NoError(t, l.Close())
					require.NoError(t, s.Close())
				} else {
					require.NoError(t, l.Sync(context.Background()))
					m = m.CrashClean()
				}
				s, l, _ = testLog(t, m, c, archiving)
			}
			require.NoError(t, l.Sync(context.Background()))
			require.Zero(t, l.History().Start(), note)
			end := l.Written().Offset
			k.history(t, l, 0, end, 1+rng.Int64N(30<<10), note)
			k.history(t, l, rng.Uint64N(end+1), end, 4000, note)
		}
		noOrphans(t, m, l, fmt.Sprint("seed ", seed))
		kept, archived := l.segments(), l.inArchive()
		require.Greater(t, len(archived), 5)
		require.Greater(t, kept[0].base, uint64(0))
		gaps := 0
		for _, s := range archived {
			require.False(t, s.gaps, "the fullest version")
			for _, by := range kept {
				if by.firstIndex == s.firstIndex {
					require.True(t, by.gaps)
					gaps++
				}
			}
		}
		r, err := Check(m, testDir, nil)
		require.NoError(t, err)
		require.True(t, r.OK(), "%+v", r.Damage)
		require.Equal(t, len(archived), r.Archived)
		t.Logf("%v: %d archived, %d of them have a compacted one in the log", done, len(archived), gaps)
	}
}

func TestHistoryReadersSeeEachOffsetOnceWhileSegmentsMove(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{SegmentBytes: 12 << 10, Archive: true})
	k := newKeyedLog(7, 25)
	k.fill(t, l, 300)
	stop, done := make(chan struct{}), make(chan map[uint64]int)
	read := func(limit int64) {
		seen := map[uint64]int{}
		defer func() { done <- seen }()
		c, err := l.History().Seek(0)
		last := uint64(0)
		for err == nil {
			var s Section
			if s, err = l.Next(&c, protocol.NoStop, limit); err != nil {
				break
			}
			if s.Size == 0 {
				select {
				case <-stop:
					if c.Offset == l.Written().Offset {
						return
					}
				default:
				}
				continue
			}
			for _, f := range framesOf(t, s) {
				if f.Index() <= last {
					t.Errorf("%v after index %d", f, last)
				}
				last = f.Index()
				for it := protocol.Records(f); it.Next(); {
					seen[it.Record.Offset]++
				}
				if f.Opcode() == 0 && f.Prelude().Codec != 0 {
					seen[f.Header().Offset()] = 1
				}
			}
		}
		t.Error(err)
	}
	for i := range 2 {
		go read(int64(300 + i*5000))
	}
	for round := range 12 {
		k.fill(t, l, 30)
		_, err := l.Compact(context.Background(), CompactOptions{MapBytes: 1})
		require.NoError(t, err)
		if round%3 == 2 {
			size, _ := l.Size()
			_, err := l.Retain(0, size/2, ^uint64(0))
			require.NoError(t, err)
		}
	}
	close(stop)
	for range 2 {
		seen := <-done
		for off := range k.sent {
			require.Equal(t, 1, seen[off], "offset %d", off)
		}
		require.Len(t, seen, len(k.sent))
	}
}

func TestArchiveHasARetentionOfItsOwn(t *testing.T) {
	m := vfs.NewMem()
	o := LogOptions{SegmentBytes: 64 << 10, Archive: true, ArchiveAge: 3 * time.Hour}
	l, now, passed := aged(t, m, o)
	for i := range 100 {
		appendRun(t, l, runOf(t, 2, 5, 500, uint64(i)))
		pass(now, passed, time.Minute)
	}
	_, err := l.Retain(30*time.Minute, 0, ^uint64(0))
	require.NoError(t, err)
	bytes, segments := l.Archived()
	require.Greater(t, segments, 3)
	require.Positive(t, bytes)
	require.Zero(t, l.History().Start())
	require.Positive(t, l.Start())
	require.Len(t, recordsOf(t, historyFrames(t, l, 0, 20<<10)), int(l.Written().Offset))
	n, err := l.RetainArchive()
	require.NoError(t, err)
	require.Zero(t, n, "nothing is old enough")

	now.Add(int64(1000 * time.Hour)) // a jump
	n, err = l.RetainArchive()
	require.NoError(t, err)
	require.Zero(t, n)
	now.Add(-int64(1000 * time.Hour))

	o.ArchiveBytes = bytes / 2
	l.SetOptions(o)
	n, err = l.RetainArchive()
	require.NoError(t, err)
	require.Positive(t, n)
	half, left := l.Archived()
	require.LessOrEqual(t, half, bytes/2)
	require.Equal(t, segments-n, left)
	require.Equal(t, uint64(n), l.store.Stats().Unarchived)
	require.Equal(t, uint64(segments), l.store.Stats().Archived)
	start := l.History().Start()
	require.Positive(t, start)
	_, err = l.History().Seek(start - 1)
	var out *RangeError
	require.ErrorAs(t, err, &out)
	require.Equal(t, start, out.Start)

	pass(now, passed, 4*time.Hour)
	_, err = l.Retain(30*time.Minute, 0, ^uint64(0))
	require.NoError(t, err)
	_, still := l.Archived()
	require.Equal(t, left, still, "what the archive would not keep does not go there")
	_, err = l.RetainArchive()
	require.NoError(t, err)
	bytes, segments = l.Archived()
	require.Zero(t, bytes)
	require.Zero(t, segments)
	require.Equal(t, l.Start(), l.History().Start())
	noOrphans(t, m, l, "")
}

func TestArchiveHoldsEachRangeOnceInItsMostCompleteVersion(t *testing.T) {
	c := newClock()
	m := vfs.NewMem()
	s, l, _ := testLog(t, m, c, archiving)
	k := newKeyedLog(3, 15)
	k.fill(t, l, 200)
	compact(t, l, CompactOptions{})
	_, first := l.Archived()
	require.Positive(t, first)
	ids := idsOf(l.inArchive())
	k.fill(t, l, 200)
	compact(t, l, CompactOptions{})
	require.Equal(t, ids, idsOf(l.inArchive())[:first], "compacted again, not archived again")
	o := archiving
	o.ArchiveBytes = 1
	l.SetOptions(o)
	_, err := l.RetainArchive()
	require.NoError(t, err)
	_, n := l.Archived()
	require.Zero(t, n)
	require.NoError(t, l.Sync(context.Background()))
	got := recordsOf(t, historyFrames(t, l, 0, 9000))
	require.Equal(t, len(recordsOf(t, rawFrames(t, l))), len(got), "what the archive lost is read from the log")
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
	_, l, _ = testLog(t, m, c, archiving)
	k.fill(t, l, 200)
	before := l.Written()
	compact(t, l, CompactOptions{})
	for _, s := range l.inArchive() {
		require.False(t, s.gaps, "nothing that was archived comes again")
	}
	require.NoError(t, l.Seal())
	_, n = l.Archived()
	_, err = l.Retain(0, 1, before.Index-1000000)
	require.NoError(t, err)
	_, err = l.Retain(0, 1, ^uint64(0))
	require.NoError(t, err)
	for _, s := range l.inArchive() {
		require.False(t, s.gaps, "nor when retention takes it")
	}
	_, more := l.Archived()
	require.Greater(t, more, n, "but what was never compacted does")
}

func TestArchiveOffArchivesNothingAndKeepsWhatIsThere(t *testing.T) {
	m := vfs.NewMem()
	_, l, _ := testLog(t, m, newClock(), smallSegments)
	k := newKeyedLog(3, 15)
	k.fill(t, l, 200)
	compact(t, l, CompactOptions{})
	_, err := m.Stat(testDir + "/" + archiveDir)
	require.Error(t, err)
	_, n := l.Archived()
	require.Zero(t, n)
	l.SetOptions(archiving)
	k.fill(t, l, 200)
	compact(t, l, CompactOptions{})
	_, n = l.Archived()
	require.Positive(t, n)
	l.SetOptions(smallSegments)
	k.fill(t, l, 200)
	compact(t, l, CompactOptions{})
	_, again := l.Archived()
	require.Equal(t, n, again)
	noOrphans(t, m, l, "")
}

func TestArchiveListIsRestoredFromPreviousVersionOrFiles(t *testing.T) {
	c := newClock()
	m := vfs.NewMem()
	_, l, _ := testLog(t, m, c, archiving)
	k := newKeyedLog(3, 15)
	k.fill(t, l, 150)
	compact(t, l, CompactOptions{})
	k.fill(t, l, 150)
	compact(t, l, CompactOptions{})
	size, _ := l.Size()
	_, err := l.Retain(0, size/2, ^uint64(0))
	require.NoError(t, err)
	require.NoError(t, l.Sync(context.Background()))
	want := idsOf(l.inArchive())
	name := testDir + "/" + archiveName
	for what, names := range map[string][]string{"the newest": {name}, "both": {name, name + ".prev"}, "gone": {name, name + ".prev"}} {
		img := m.CrashClean()
		for _, n := range names {
			require.NoError(t, img.Remove(n))
			if what != "gone" {
				require.NoError(t, sealed.WriteFile(img, n, []byte("garbage")))
			}
		}
		for range 2 {
			s, l, rep := testLog(t, img, c, archiving)
			require.False(t, rep.ReadOnly, rep.String())
			require.Equal(t, want, idsOf(l.inArchive()), what)
			k.history(t, l, 0, l.Written().Offset, 9000, what)
			for _, s := range l.inArchive() {
				require.False(t, s.gaps, what)
			}
			require.NoError(t, l.Close())
			require.NoError(t, s.Close())
		}
	}
}

func TestArchiveIsRecoveredWithAnOlderManifest(t *testing.T) {
	c := newClock()
	m := vfs.NewMem()
	_, l, _ := testLog(t, m, c, archiving)
	k := newKeyedLog(3, 15)
	k.fill(t, l, 150)
	require.NoError(t, l.Sync(context.Background()))
	size, _ := l.Size()
	_, err := l.Retain(0, size/2, ^uint64(0)) // none of these was compacted
	require.NoError(t, err)
	require.NoError(t, l.Sync(context.Background()))
	img := m.CrashClean()
	require.NoError(t, img.Remove(testDir+"/"+manifestName))
	s, l, rep := testLog(t, img, c, archiving)
	require.False(t, rep.ReadOnly, rep.String())
	k.history(t, l, 0, l.Written().Offset, 9000, "manifest")
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
}

func TestArchiveReportsMissingOrDamagedFilesToReaders(t *testing.T) {
	c := newClock()
	m := vfs.NewMem()
	_, l, _ := testLog(t, m, c, LogOptions{SegmentBytes: 64 << 10, Archive: true})
	for i := range 100 {
		appendRun(t, l, runOf(t, 2, 5, 500, uint64(i)))
	}
	_, err := l.Retain(0, 1, ^uint64(0))
	require.NoError(t, err)
	require.NoError(t, l.Sync(context.Background()))
	list := l.inArchive()
	require.Greater(t, len(list), 3)
	for what, harm := range map[string]func(img *vfs.Mem, name string){
		"missing": func(img *vfs.Mem, name string) { require.NoError(t, img.Remove(name)) },
		"flipped": func(img *vfs.Mem, name string) { flip(t, img, name, 3000, 1) },
		"short": func(img *vfs.Mem, name string) {
			edit(t, img, name, func(f vfs.File) { require.NoError(t, f.Truncate(9000)) })
		},
	} {
		img := m.CrashClean()
		harm(img, testDir+"/"+list[1].walName())
		r, err := Check(img, testDir, nil)
		require.NoError(t, err)
		require.NotEmpty(t, r.Damage, what)
		require.Contains(t, r.Damage[0].File, archiveDir)
		for range 2 {
			s, l, rep := testLog(t, img, c, LogOptions{SegmentBytes: 64 << 10, Archive: true})
			require.False(t, rep.ReadOnly, what)
			cur, err := l.History().Seek(0)
			require.NoError(t, err)
			got, damage := map[uint64]bool{}, 0
			for {
				s, err := l.Next(&cur, protocol.NoStop, 5000)
				var bad *CorruptError
				if errors.As(err, &bad) {
					damage++
					require.GreaterOrEqual(t, bad.From, list[1].base)
					require.LessOrEqual(t, bad.To, list[1].sealed.Load().Offset)
					cur, err = l.History().Seek(bad.To)
				}
				require.NoError(t, err, what)
				if bad != nil {
					continue
				}
				if s.Size == 0 {
					break
				}
				for off := range recordsOf(t, framesOf(t, s)) {
					got[off] = true
				}
			}
			require.Equal(t, 1, damage, what)
			require.True(t, got[list[1].base-1] && got[list[2].base] && got[l.Written().Offset-1], what)
			require.NoError(t, l.Close())
			require.NoError(t, s.Close())
		}
	}
}

func TestHistoryReaderContinuesInTheLogAfterItsSegmentIsRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{SegmentBytes: 12 << 10, Archive: true})
		k := newKeyedLog(3, 15)
		k.fill(t, l, 200)
		compact(t, l, CompactOptions{})
		c, err := l.History().Seek(0)
		require.NoError(t, err)
		var got []protocol.Frame
		next := func() (Section, error) { return l.Next(&c, protocol.NoStop, 1000) }
		for range 5 {
			s, err := next()
			require.NoError(t, err)
			got = append(got, framesOf(t, s)...)
		}
		held, err := next()
		require.NoError(t, err)
		name := held.files.owner.walName()
		require.Contains(t, name, archiveDir)
		o := LogOptions{SegmentBytes: 12 << 10, Archive: true, ArchiveBytes: 1}
		first := o
		first.ArchiveBytes = -1
		for _, s := range l.inArchive() {
			first.ArchiveBytes += s.published()
		}
		l.SetOptions(first)
		n, err := l.RetainArchive()
		require.NoError(t, err)
		require.Equal(t, 1, n)
		behind := l.inArchive()[0].base
		got = append(got, framesOf(t, held)...) // what is lent stays
		requireGoes(t, l.fs, name, "and goes with its last reader")
		from := c.Offset
		for {
			s, err := next()
			require.NoError(t, err)
			if s.Size == 0 {
				break
			}
			got = append(got, framesOf(t, s)...)
		}
		last := uint64(0)
		for _, f := range got {
			require.Greater(t, f.Index(), last)
			last = f.Index()
		}
		log := recordsOf(t, rawFrames(t, l))
		all := recordsOf(t, got)
		for off := range k.sent {
			_, kept := log[off]
			_, read := all[off]
			require.Equal(t, kept || off < from || off >= behind, read, "offset %d, read from %d", off, from)
		}

		_, l, _ = testLog(t, vfs.NewMem(), newClock(), LogOptions{SegmentBytes: 12 << 10, Archive: true})
		k = newKeyedLog(3, 15)
		k.fill(t, l, 200)
		_, err = l.Retain(0, 1, ^uint64(0))
		require.NoError(t, err)
		c, err = l.History().Seek(0)
		require.NoError(t, err)
		l.SetOptions(o)
		_, err = l.RetainArchive()
		require.NoError(t, err)
		_, err = next()
		var out *RangeError
		require.ErrorAs(t, err, &out, "what nobody has is not skipped in silence")
		require.Equal(t, l.Start(), out.Start)
	})
}

func TestArchivedSegmentsHoldNoFilesOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClock()
		s, err := tryStore(t, vfs.NewMem(), StoreOptions{Now: c.now, OpenFiles: 2})
		require.NoError(t, err)
		l, _, err := s.OpenLog(testDir, LogOptions{SegmentBytes: 12 << 10, Archive: true})
		require.NoError(t, err)
		k := newKeyedLog(3, 15)
		k.fill(t, l, 400)
		_, err = l.Retain(0, 1, ^uint64(0))
		require.NoError(t, err)
		require.NotEmpty(t, historyFrames(t, l, 0, 5000))
		open := func() (n int) {
			for _, s := range l.inArchive() {
				s.mu.Lock()
				if s.descriptors != nil {
					n++
				}
				s.mu.Unlock()
			}
			return n
		}
		require.Greater(t, len(l.inArchive()), 4)
		// The bound is one of idle segments: who prepares space or flushes may hold one that was sealed meanwhile.
		synctest.Wait()
		require.Equal(t, 2, open(), "OpenFiles stay open")
		require.NoError(t, l.Close())
		synctest.Wait()
		require.Equal(t, 0, open(), "none outlives its log")
		require.NoError(t, s.Close())
	})
}

func TestHistorySeekTimeMatchesALinearScan(t *testing.T) {
	m := vfs.NewMem()
	l, now, passed := aged(t, m, LogOptions{SegmentBytes: 64 << 10, Archive: true})
	type at struct {
		ts  int64
		off uint64
	}
	var all []at
	for i := range 300 {
		pass(now, passed, time.Duration(i%4)*time.Millisecond)
		all = append(all, at{now.Load(), appendRun(t, l, runOf(t, 1, 3, 300, uint64(i%9)))})
	}
	compact(t, l, CompactOptions{})
	size, _ := l.Size()
	_, err := l.Retain(0, size*2/3, ^uint64(0))
	require.NoError(t, err)
	require.Positive(t, l.Start())
	for _, a := range all {
		for _, ts := range []int64{a.ts - 1, a.ts, a.ts + 1} {
			want := l.Visible().Offset
			for _, b := range all {
				if b.ts >= ts {
					want = b.off
					break
				}
			}
			got, err := l.History().SeekTime(ts)
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
	}
}
