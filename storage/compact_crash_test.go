package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

var smallSegments = LogOptions{SegmentBytes: 12 << 10, Durable: true}

// reopened opens what a crash left, compares it with what was appended, lets a second compaction end
// what the first one began, and compares again.
func (k *keyedLog) reopened(t testing.TB, img *vfs.Mem, c *clock, note string) {
	t.Helper()
	s, l, rep := testLog(t, img, c, smallSegments)
	require.False(t, rep.ReadOnly, "%s: %s", note, rep.String())
	require.Empty(t, rep.Damage, note)
	k.check(t, l, note)
	r, err := Check(img, testDir, nil)
	require.NoError(t, err)
	require.True(t, r.OK(), "%s: %+v", note, r.Damage)
	compact(t, l, CompactOptions{MapBytes: 1})
	k.clean(t, l, k.check(t, l, note+", compacted"))
	list, err := img.ReadDir(testDir)
	require.NoError(t, err)
	wal := 0
	for _, e := range list {
		if strings.HasSuffix(e.Name, walSuffix) {
			wal++
		}
	}
	_, segments := l.Size()
	require.Equal(t, segments, wal, "%s: stray files", note)
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
}

// Reported elsewhere (redpanda#26755, nats-server#7627): a crash during compaction leaves both versions or neither.
func TestCompactionSurvivesPowerLossAtEverySync(t *testing.T) {
	soak.Exhaustive(t)
	images := 0
	for seed := range uint64(3) {
		rng := rand.New(rand.NewPCG(seed, 8))
		c := newClock()
		m := vfs.NewMem()
		_, l, _ := testLog(t, m, c, smallSegments)
		k := newKeyedLog(seed, 30)
		k.fill(t, l, 120)
		compact(t, l, CompactOptions{})
		k.fill(t, l, 120)
		require.NoError(t, l.Sync(context.Background()))
		var crashed []image
		m.OnSync(func(op, name string) {
			crashed = append(crashed, image{m.Crash(rng), 0, op + " " + name}, image{m.CrashClean(), 0, op + " " + name})
		})
		compact(t, l, CompactOptions{MapBytes: 1})
		m.OnSync(nil)
		for range 5 {
			crashed = append(crashed, image{m.Crash(rng), 0, "the end"})
		}
		for i, img := range crashed {
			if i%soak.Size(24, 8) != int(seed) {
				continue
			}
			k.reopened(t, img.disk, c, fmt.Sprintf("seed %d, image %d at %s", seed, i, img.note))
			images++
		}
	}
	require.Greater(t, images, soak.Size(33, 100))
	t.Logf("%d images", images)
}

func TestCompactionSurvivesEveryFailingOperation(t *testing.T) {
	soak.Exhaustive(t)
	faults := map[string]error{"EIO": syscall.EIO, "ENOSPC": syscall.ENOSPC, "short": vfs.ShortWrite{N: 700, Err: syscall.EIO}}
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
					images = append(images, m.CrashClean(), m.Crash(rng)) // it may end right here
					mu.Unlock()
				}
				return err
			}), c, smallSegments)
			k := newKeyedLog(2, 30)
			k.fill(t, l, 40)
			require.NoError(t, l.Sync(context.Background()))
			on.Store(true)
			_, err := l.Compact(context.Background(), CompactOptions{})
			on.Store(false)
			note := fmt.Sprintf("%s at operation %d", what, n)
			if err != nil {
				failed++
				require.NotErrorIs(t, err, ErrFailed, note)
			}
			k.check(t, l, note)
			mu.Lock()
			images = append(images, m.CrashClean(), m.Crash(rng))
			mu.Unlock()
			for i, img := range images {
				k.reopened(t, img, c, fmt.Sprintf("%s: %v, image %d", note, err, i))
			}
			k.fill(t, l, 5)
			compact(t, l, CompactOptions{})
			k.clean(t, l, k.check(t, l, note))
			require.NoError(t, l.Sync(context.Background()))
			k.reopened(t, m.CrashClean(), c, note+", went on")
			if n > counter.N() {
				require.Greater(t, n, 50, what)
				require.Greater(t, failed, 30/step, what)
				break
			}
		}
	}
}

func TestCompactedFilesAreFoundWithAStaleManifest(t *testing.T) {
	c := newClock()
	m := vfs.NewMem()
	_, l, _ := testLog(t, m, c, smallSegments)
	k := newKeyedLog(3, 30)
	k.fill(t, l, 200)
	old, err := sealed.ReadFile(m, testDir+"/"+manifestName)
	require.NoError(t, err)
	compact(t, l, CompactOptions{})
	k.fill(t, l, 100) // newer segments, of ids behind those of the compaction
	require.NoError(t, l.Sync(context.Background()))
	for what, b := range map[string][]byte{"stale": old, "damaged": []byte("garbage")} {
		img := m.CrashClean()
		require.NoError(t, img.Remove(testDir+"/"+manifestName))
		require.NoError(t, sealed.WriteFile(img, testDir+"/"+manifestName, b))
		k.reopened(t, img, c, what)
	}
}

func TestCompactedSegmentDetectsAnyFlippedBit(t *testing.T) {
	soak.Exhaustive(t)
	c := newClock()
	m := vfs.NewMem()
	s, l, _ := testLog(t, m, c, LogOptions{SegmentBytes: 4 << 10})
	k := newKeyedLog(4, 10)
	k.fill(t, l, 120)
	compact(t, l, CompactOptions{})
	want := recordsOf(t, rawFrames(t, l))
	var seg *segment
	for _, s := range l.segments() {
		if s.gaps && s.sealed.Load().size < 2000 && s.sealed.Load().size > 600 {
			seg = s
		}
	}
	require.NotNil(t, seg)
	name, size := seg.path(), seg.sealed.Load().size
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
	for pos := int64(0); pos < size; pos += int64(soak.Step(7)) {
		img := m.CrashClean()
		flip(t, img, name, pos, uint(pos%8))
		r, err := Check(img, testDir, nil)
		require.NoError(t, err)
		require.Len(t, r.Damage, 1, "byte %d", pos)
		if pos%int64(soak.Size(9, 30)) != 0 {
			continue
		}
		s, l, _ := testLog(t, img, c, LogOptions{SegmentBytes: 4 << 10})
		got, damage := around(t, l, 0)
		require.Len(t, damage, 1, "byte %d", pos)
		for off, r := range want {
			if v, ok := got[off]; ok || off < damage[0][0] || off >= damage[0][1] {
				if !(r.kept && r.value == "") { // with a codec
					require.Equal(t, r.value, v, "byte %d, offset %d", pos, off)
				}
			}
		}
		rep := compact(t, l, CompactOptions{DeleteRetention: 1})
		require.True(t, rep.Rounds == 0 || rep.Damaged > 0, "%+v", rep)
		require.NoError(t, l.Close())
		require.NoError(t, s.Close())
	}
}

func TestCompactionGapsAreValidOnlyInMarkedSegments(t *testing.T) {
	c := newClock()
	m := vfs.NewMem()
	s, l, _ := testLog(t, m, c, smallSegments)
	k := newKeyedLog(4, 10)
	k.fill(t, l, 200)
	compact(t, l, CompactOptions{})
	seg := l.segments()[1]
	frames := rawFrames(t, l)
	i := slices.IndexFunc(frames, func(f protocol.Frame) bool { return f.Index() >= seg.firstIndex }) + 1
	require.Less(t, frames[i].Index(), seg.sealed.Load().Index)
	at := markBefore(t, l, frames[i].Index())
	name, size, cut := seg.path(), seg.sealed.Load().size, int64(len(frames[i]))
	last := markBefore(t, l, seg.sealed.Load().Index)
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
	manifest := testDir + "/" + manifestName
	for what, harm := range map[string]func(img *vfs.Mem){
		"not marked": func(img *vfs.Mem) {
			body, version, err := sealed.Read(img, manifest, "manifest", manifestVersion)
			require.NoError(t, err)
			require.Equal(t, manifestVersion, version)
			body = bytes.ReplaceAll(body, []byte(`"gaps": true`), []byte(`"gaps": false`))
			require.NoError(t, sealed.Write(img, manifest, "manifest", Version, body))
		},
		"a frame cut out": func(img *vfs.Mem) {
			b, err := sealed.ReadFile(img, name)
			require.NoError(t, err)
			edit(t, img, name, func(f vfs.File) {
				require.NoError(t, f.Truncate(size-cut))
				_, err := f.WriteAt(b[at.pos+cut:], at.pos)
				require.NoError(t, err)
			})
		},
		"the last frame missing": func(img *vfs.Mem) {
			edit(t, img, name, func(f vfs.File) { require.NoError(t, f.Truncate(last.pos)) })
		},
		"a frame of zeros": func(img *vfs.Mem) {
			edit(t, img, name, func(f vfs.File) {
				_, err := f.WriteAt(make([]byte, cut), at.pos)
				require.NoError(t, err)
			})
		},
	} {
		img := m.CrashClean()
		harm(img)
		r, err := Check(img, testDir, nil)
		require.NoError(t, err)
		require.NotEmpty(t, r.Damage, what)
		s, l, _ := testLog(t, img, c, smallSegments)
		for _, s := range l.segments() {
			acquired(t, s).release()
		}
		require.Positive(t, l.Damaged(), what)
		require.NoError(t, l.Close())
		require.NoError(t, s.Close())
	}
}

func TestCompactionThatHasNoRoomChangesNothing(t *testing.T) {
	m := vfs.NewMem()
	_, l, _ := testLog(t, m, newClock(), smallSegments)
	k := newKeyedLog(4, 10)
	k.fill(t, l, 120)
	m.SetSpace(100, 1<<30)
	_, err := l.Compact(context.Background(), CompactOptions{})
	require.ErrorIs(t, err, ErrNoSpace)
	m.SetSpace(1<<30, 1<<30)
	k.check(t, l, "no room")
	compact(t, l, CompactOptions{})
	k.clean(t, l, k.check(t, l, "room"))
}

func TestCompactionEndsWithItsContextAndKeepsToItsRate(t *testing.T) {
	c := newClock()
	_, l, _ := testLog(t, vfs.NewMem(), c, smallSegments)
	k := newKeyedLog(4, 30)
	k.fill(t, l, 300)
	ctx, cancel := context.WithCancel(context.Background())
	start, waits := c.ns.Load(), 0
	wait := func(_ context.Context, d time.Duration) error {
		c.ns.Add(int64(d))
		if waits++; waits == 10 {
			cancel()
		}
		return nil
	}
	r, err := l.Compact(ctx, CompactOptions{Rate: 10 << 10, Wait: wait})
	require.ErrorIs(t, err, context.Canceled)
	k.check(t, l, "cancelled")
	more := compact(t, l, CompactOptions{Rate: 10 << 10, Wait: wait})
	took := float64(c.ns.Load()-start) / 1e9
	require.InDelta(t, float64(r.Read+more.Read)/(10<<10), took, took/10)
	k.clean(t, l, k.check(t, l, "went on"))
	boom := errors.New("boom")
	k.fill(t, l, 300)
	_, err = l.Compact(context.Background(), CompactOptions{Rate: 1, Wait: func(context.Context, time.Duration) error { return boom }})
	require.ErrorIs(t, err, boom)
}

func TestCompactionMovesReadersToTheReplacementSegment(t *testing.T) {
	for skip := 1; skip < 60; skip += 3 {
		_, l, _ := testLog(t, vfs.NewMem(), newClock(), smallSegments)
		l.durable.Store(false)
		k := newKeyedLog(uint64(skip), 40)
		k.fill(t, l, 200)
		st := streamAt(t, l, 0)
		for range skip {
			s, err := l.Next(&st.c, protocol.NoStop, 1)
			require.NoError(t, err)
			list := framesOf(t, s)
			st.index = list[len(list)-1].Index()
		}
		from := st.c.Offset
		compact(t, l, CompactOptions{})
		st.read(t, protocol.NoStop, 3000)
		var want []uint64
		for _, f := range rawFrames(t, l) {
			if _, end := f.Span(); f.Opcode() == 0 && end > from {
				want = append(want, f.Index())
			}
		}
		require.Equal(t, want, st.got)
	}
}

func TestCompactionRunsConcurrentlyWithReplay(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), smallSegments)
	k := newKeyedLog(3, 40)
	k.fill(t, l, 400)
	got, rewritten := map[uint64]bool{}, 0
	require.NoError(t, l.Replay(0, func(f protocol.Frame) error {
		if len(got) == 5 {
			rewritten = compact(t, l, CompactOptions{}).Rewritten
		}
		got[f.Index()] = true
		return nil
	}))
	require.Greater(t, rewritten, 3)
	for _, i := range append(k.control, k.fired...) {
		require.True(t, got[i], "index %d", i)
	}
}

// readAgain reads a log from its start again and again: frames whole, indexes ascending.
func readAgain(t *testing.T, l *Log, limit int64, stop, done chan struct{}) {
	defer func() { done <- struct{}{} }()
	for {
		select {
		case <-stop:
			return
		default:
		}
		c, err := l.Seek(l.Start())
		if err != nil {
			continue
		}
		for last := uint64(0); ; {
			s, err := l.Next(&c, protocol.NoStop, limit)
			var out *RangeError
			if errors.As(err, &out) && c.Offset < l.segments()[0].base { // retention
				break
			}
			if err != nil || s.Size == 0 {
				if err != nil {
					t.Error(err)
				}
				break
			}
			for _, f := range framesOf(t, s) {
				if f.Index() <= last {
					t.Errorf("%v after index %d", f, last)
				}
				last = f.Index()
			}
		}
	}
}

func TestCompactionRunsConcurrentlyWithReadsAppendsAndRetention(t *testing.T) {
	m := vfs.NewMem()
	s, l, _ := testLog(t, m, newClock(), LogOptions{SegmentBytes: 24 << 10})
	k := newKeyedLog(7, 25)
	k.fill(t, l, 600)
	held, err := l.Seek(0)
	require.NoError(t, err)
	sec, err := l.Next(&held, protocol.NoStop, 10<<10)
	require.NoError(t, err)
	before := make([]byte, sec.Size)
	_, err = sec.File().ReadAt(before, sec.Pos())
	require.NoError(t, err)

	stop := make(chan struct{})
	done := make(chan struct{})
	for i := range 2 {
		go readAgain(t, l, int64(500+i*5000), stop, done)
	}
	for round := range 12 {
		k.fill(t, l, 60)
		r, err := l.Compact(context.Background(), CompactOptions{MapBytes: 1})
		require.NoError(t, err)
		require.Positive(t, r.Rewritten)
		if round%4 == 3 {
			size, _ := l.Size()
			_, err := l.Retain(0, size*3/4, ^uint64(0))
			require.NoError(t, err)
		}
		k.check(t, l, fmt.Sprint("round ", round))
	}
	close(stop)
	<-done
	<-done
	after := make([]byte, sec.Size)
	_, err = sec.File().ReadAt(after, sec.Pos())
	require.NoError(t, err, "what is lent stays")
	require.Equal(t, before, after)
	sec.Release()
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
}
