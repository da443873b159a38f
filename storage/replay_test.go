package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// kind is what a test appends.
type kind int

const (
	plain      kind = iota
	opaque          // with a short key
	opaqueKey       // with a key of 20 KiB: its prelude lies in another block than its header
	laned           // marked
	fired           // marked
	commit          // a small control record
	bigControl      // hidden
	scheduled       // hidden
	bigFuture       // hidden, 30 KiB
)

func (k kind) marked() bool { return k >= laned }

// frameOf builds a frame of that kind; n makes it tell from others.
func frameOf(t testing.TB, k kind, n int) protocol.Frame {
	t.Helper()
	value := fmt.Appendf(nil, "%d:%0*d", k, 1+n*37%300, n)
	b := protocol.Batch{}
	switch k {
	case opaque, opaqueKey:
		key := []byte("key")
		if k == opaqueKey {
			key = make([]byte, 20<<10)
		}
		f, err := protocol.AppendOpaque(nil, key, value, 1)
		require.NoError(t, err)
		return f
	case laned:
		b.Prelude = protocol.Prelude{Flags: protocol.FlagLane, Lane: protocol.LaneHigh}
	case commit:
		return protocol.AppendControl(nil, protocol.ControlOffset, []byte("sub"), value)
	case bigControl:
		return protocol.AppendControl(nil, protocol.ControlLease, nil, make([]byte, index.HiddenBytes))
	case scheduled, bigFuture:
		b.Prelude = protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: 1 << 60}
		if k == bigFuture {
			value = append(value, make([]byte, 30<<10)...)
		}
	}
	require.NoError(t, b.Add(nil, value, nil))
	f := b.Seal()
	switch k {
	case fired:
		return protocol.AppendFired(nil, f, uint64(n))
	case scheduled, bigFuture:
		f, err := protocol.AppendSchedule(nil, f)
		require.NoError(t, err)
		return f
	}
	return f
}

// made is one frame of a log that a test has filled, as it was stamped.
type made struct {
	kind  kind
	frame protocol.Frame
}

// fill appends frames of the kinds given, some to a run, each run with one append.
func fill(t testing.TB, l *Log, rng *rand.Rand, kinds []kind) (all []made) {
	t.Helper()
	for len(kinds) > 0 {
		n := min(len(kinds), 1+rng.IntN(4))
		mixed, run := false, protocol.Run{}
		for _, k := range kinds[:n] {
			f := frameOf(t, k, len(all))
			all = append(all, made{k, f})
			run.Bytes = append(run.Bytes, f...)
			run.Records += uint64(f.Header().RecordCount())
			mixed = mixed || k >= fired
		}
		if mixed {
			_, err := l.AppendMixed([]Entry{{Run: run}}, false)
			require.NoError(t, err)
		} else {
			var err error
			run, err = protocol.CheckRun(run.Bytes, 1<<20)
			require.NoError(t, err)
			_, err = l.Append([]Entry{{Run: run}}, false)
			require.NoError(t, err)
		}
		for i, b := len(all)-n, run.Bytes; i < len(all); i++ {
			all[i].frame = b[:len(all[i].frame)]
			b = b[len(all[i].frame):]
		}
		kinds = kinds[n:]
	}
	return all
}

// kindsOf draws n kinds with the weights given.
func kindsOf(rng *rand.Rand, n int, weights [9]int) (list []kind) {
	sum := 0
	for _, w := range weights {
		sum += w
	}
	for range n {
		x, k := rng.IntN(sum), 0
		for x >= weights[k] {
			x -= weights[k]
			k++
		}
		list = append(list, kind(k))
	}
	return list
}

var allKinds = [9]int{60, 10, 1, 10, 10, 10, 2, 10, 1}

// replayed collects what Replay tells of.
func replayed(t testing.TB, l *Log, from uint64) (got []protocol.Frame) {
	t.Helper()
	require.NoError(t, l.Replay(from, func(f protocol.Frame) error {
		got = append(got, slices.Clone(f))
		return nil
	}))
	return got
}

func requireReplayed(t testing.TB, all []made, from uint64, got []protocol.Frame) {
	t.Helper()
	for _, m := range all {
		if !m.kind.marked() || m.frame.Index() <= from {
			continue
		}
		require.NotEmpty(t, got, "%v is missing", m.frame)
		require.Equal(t, m.frame.Index(), got[0].Index(), "%v is missing", m.frame)
		require.True(t, bytes.Equal(m.frame, got[0]))
		got = got[1:]
	}
	require.Empty(t, got)
}

func TestReplayVisitsExactlyTheMarkedFramesInOrder(t *testing.T) {
	for i, weights := range [][9]int{allKinds, {laned: 1, plain: 300}, {fired: 1, plain: 300}, {scheduled: 1, opaque: 300}} {
		rng := rand.New(rand.NewPCG(uint64(i), 1))
		_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{SegmentBytes: 200 << 10})
		all := fill(t, l, rng, kindsOf(rng, 3000, weights))
		_, segments := l.Size()
		require.Greater(t, segments, 2)
		for _, from := range []uint64{0, 1, 2, 77, 500, 2999, 3000, 9999} {
			requireReplayed(t, all, from, replayed(t, l, from))
		}
	}
}

func TestReplaySkipsMessagesWithoutReadingThem(t *testing.T) {
	m := vfs.NewMem()
	var read atomic.Int64
	fsys := vfs.Fault(m, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, walSuffix) {
			read.Add(op.Size)
		}
		return nil
	})
	_, l, _ := testLog(t, fsys, newClock(), LogOptions{SegmentBytes: 64 << 20})
	rng := rand.New(rand.NewPCG(1, 1))
	kinds := make([]kind, 20_000)
	kinds[3000], kinds[15_000], kinds[15_001] = fired, commit, laned
	all := fill(t, l, rng, kinds)
	read.Store(0)
	requireReplayed(t, all, 0, replayed(t, l, 0))
	require.LessOrEqual(t, read.Load(), int64(2*2*index.BlockBytes), "bytes of %d", l.writtenMark().pos)
}

func TestReplayStopsWithTheErrorOfItsCaller(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	fill(t, l, rand.New(rand.NewPCG(1, 1)), []kind{commit, plain, commit})
	enough, n := errors.New("enough"), 0
	require.ErrorIs(t, l.Replay(0, func(protocol.Frame) error { n++; return enough }), enough)
	require.Equal(t, 1, n)
}

func TestReplayContinuesAfterDamage(t *testing.T) {
	for _, field := range []int64{0, 22, 40} { // magic, payload size, body
		rng := rand.New(rand.NewPCG(9, 9))
		c := newClock()
		m := vfs.NewMem()
		s, l, _ := testLog(t, m, c, LogOptions{SegmentBytes: 200 << 10})
		all := fill(t, l, rng, kindsOf(rng, 1200, allKinds))
		pos, hit := int64(0), -1
		for i := range all { // a fired message in the middle of the first segment
			if pos > 100<<10 && all[i].kind == fired {
				hit = i
				break
			}
			pos += int64(len(all[i].frame))
		}
		for _, seen := range []bool{false, true} { // damage that nobody has met yet, and that is known
			if seen {
				require.NoError(t, l.Close())
				require.NoError(t, s.Close())
				s, l, _ = testLog(t, m, c, LogOptions{SegmentBytes: 200 << 10})
			} else {
				flip(t, m, walOf(t, m, len(l.segments())-1), pos+field, 3)
			}
			got := replayed(t, l, 0)
			want := slices.Delete(slices.Clone(all), hit, hit+1)
			if !seen && field != 40 { // the rest of its block is out of reach
				seg := acquired(t, l.segments()[0])
				e, end, _, err := seg.flagged(index.Marked, pos, pos+1)
				seg.release()
				require.NoError(t, err)
				require.LessOrEqual(t, e.Pos, pos)
				last := uint64(0)
				for at, i := int64(0), 0; at < end; i++ {
					last = all[i].frame.Index()
					at += int64(len(all[i].frame))
				}
				want = slices.DeleteFunc(want, func(m made) bool {
					return m.frame.Index() > all[hit].frame.Index() && m.frame.Index() <= last
				})
			}
			requireReplayed(t, want, 0, got)
		}
	}
}

// indexesOf returns the index files of a log by name.
//
// A file keeps its unused room if a write-back was reading its segment when the log closed, so that room is left out.
func indexesOf(t testing.TB, fsys vfs.FS) map[string][]byte {
	t.Helper()
	list, err := fsys.ReadDir(testDir)
	require.NoError(t, err)
	found := map[string][]byte{}
	for _, e := range list {
		if strings.HasSuffix(e.Name, idxSuffix) {
			content, err := sealed.ReadFile(fsys, path.Join(testDir, e.Name))
			require.NoError(t, err)
			used := len(bytes.TrimRight(content, "\x00"))
			entries := (used - index.HeaderSize + index.EntrySize - 1) / index.EntrySize
			found[e.Name] = content[:index.Size(entries)]
		}
	}
	return found
}

// TestIndexFlagsAreTheSameAfterARebuild compares, byte for byte, what appends made with what
// readers build from headers and what a recovery builds from its scan.
func TestIndexFlagsAreTheSameAfterARebuild(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 5))
	c := newClock()
	m := vfs.NewMem()
	o := LogOptions{SegmentBytes: 300 << 10}
	s, l, _ := testLog(t, m, c, o)
	all := fill(t, l, rng, kindsOf(rng, 1000, [9]int{plain: 300, opaque: 15, opaqueKey: 3, laned: 1}))
	all = append(all, fill(t, l, rng, kindsOf(rng, 1000, [9]int{plain: 300, fired: 1}))...)
	all = append(all, fill(t, l, rng, kindsOf(rng, 1500, allKinds))...)
	killed := kill(t, m)
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
	want := indexesOf(t, m)
	require.Greater(t, len(want), 2)
	flags := map[uint32]int{}
	for _, b := range want {
		for e := b[index.HeaderSize:]; len(e) > 0; e = e[index.EntrySize:] {
			flags[binary.BigEndian.Uint32(e[20:])]++
		}
	}
	require.Positive(t, flags[0], "%v", flags)
	require.Positive(t, flags[index.Marked], "%v", flags)
	require.Positive(t, flags[index.Marked|index.Hidden], "%v", flags)
	for what, img := range map[string]*vfs.Mem{"rebuilt": kill(t, m), "recovered": killed} {
		for name := range want {
			require.NoError(t, img.Remove(path.Join(testDir, name)))
		}
		s, l, rep := testLog(t, img, c, o)
		require.Equal(t, what == "recovered", rep.ScannedBytes > 0)
		requireReplayed(t, all, 0, replayed(t, l, 0))
		require.NoError(t, l.Close())
		require.NoError(t, s.Close())
		require.Equal(t, want, indexesOf(t, img), what)
	}
	r, err := Check(m, testDir, nil)
	require.NoError(t, err)
	require.True(t, r.OK(), "%+v", r)
	require.Empty(t, r.Notes)
}

func TestIndexFlagLossIsDetectedBeforeASealedSegmentIsReplayed(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 5))
	c := newClock()
	m := vfs.NewMem()
	o := LogOptions{SegmentBytes: 300 << 10}
	s, l, _ := testLog(t, m, c, o)
	all := fill(t, l, rng, kindsOf(rng, 4000, [9]int{plain: 300, scheduled: 1}))
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
	want := indexesOf(t, m)
	name := slices.Min(slices.Collect(maps.Keys(want)))
	at := -1
	for i := index.HeaderSize; i < len(want[name]); i += index.EntrySize {
		if binary.BigEndian.Uint32(want[name][i+20:]) != 0 {
			at = i + 20
		}
	}
	require.Positive(t, at)
	edit(t, m, path.Join(testDir, name), func(f vfs.File) {
		_, err := f.WriteAt(make([]byte, 4), int64(at))
		require.NoError(t, err)
	})
	s, l, _ = testLog(t, m, c, o)
	requireReplayed(t, all, 0, replayed(t, l, 0))
	requireStream(t, l, all, 0, protocol.NoStop, 1<<20)
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
	require.Equal(t, want, indexesOf(t, m))
}

func TestIndexFlagsOfAClosedLogSurvivePowerLoss(t *testing.T) {
	for seed := range uint64(30) {
		c := newClock()
		m := vfs.NewMem()
		s, l, _ := testLog(t, m, c, LogOptions{Durable: true})
		rng := rand.New(rand.NewPCG(seed, 5))
		fill(t, l, rng, many(plain, 3))
		require.NoError(t, l.syncIndex(l.writtenMark().pos)) // the entry is on the disk without the flag
		all := fill(t, l, rng, []kind{scheduled})
		require.NoError(t, l.Close())
		require.NoError(t, s.Close())
		_, l, rep := testLog(t, m.Crash(rng), c, LogOptions{Durable: true})
		require.True(t, rep.Clean)
		requireReplayed(t, all, 0, replayed(t, l, 0))
	}
}

func TestRetentionKeepsSegmentsFromThePinnedIndexOn(t *testing.T) {
	l, _, _ := aged(t, vfs.NewMem(), LogOptions{SegmentBytes: 64 << 10})
	for i := range 60 {
		appendRun(t, l, runOf(t, 2, 5, 500, uint64(i)))
	}
	list := l.segments()
	pinned := list[2].firstIndex + 3
	n, err := l.Retain(0, 1, 0)
	require.NoError(t, err)
	require.Zero(t, n, "everything is pinned")
	n, err = l.Retain(0, 1, pinned)
	require.NoError(t, err)
	require.Equal(t, 2, n)
	require.Equal(t, list[2].base, l.Start())
	f, err := l.ReadFrame(pinned, nil)
	require.NoError(t, err)
	require.Equal(t, pinned, f.Index())
	_, err = l.ReadFrame(list[2].firstIndex-1, nil)
	require.ErrorIs(t, err, ErrNoFrame)
	n, err = l.Retain(0, 1, list[2].sealed.Load().Index)
	require.NoError(t, err)
	require.Zero(t, n, "the last frame of a segment pins it")
	n, err = l.Retain(0, 1, list[3].firstIndex)
	require.NoError(t, err)
	require.Equal(t, 1, n)
	n, err = l.Retain(0, 1, ^uint64(0))
	require.NoError(t, err)
	require.Equal(t, len(list)-4, n)
}

func TestAppendMixedIsOneWriteAndMayUseTheReserve(t *testing.T) {
	m := vfs.NewMem()
	var writes atomic.Int64
	fsys := vfs.Fault(m, func(op vfs.Op) error {
		if op.Kind == vfs.OpWritev && strings.HasSuffix(op.Name, walSuffix) {
			writes.Add(1)
		}
		return nil
	})
	s, l, _ := testLog(t, fsys, newClock(), LogOptions{})
	appendRun(t, l, runOf(t, 1, 1, 10, 1))
	m.SetSpace(1<<20, 1<<30)
	s.checkSpace()
	_, err := l.Append([]Entry{{Run: runOf(t, 1, 1, 10, 1)}}, false)
	require.ErrorIs(t, err, ErrNoSpace)
	writes.Store(0)
	list := []Entry{
		{Run: protocol.Run{Bytes: slices.Concat(frameOf(t, fired, 1), frameOf(t, commit, 2)), Records: 1}},
		{Run: protocol.Run{Bytes: frameOf(t, fired, 3), Records: 1}},
	}
	end, err := l.AppendMixed(list, false)
	require.NoError(t, err)
	require.Equal(t, End{Offset: 3, Index: 4}, end)
	require.Equal(t, []uint64{1, 2}, []uint64{list[0].Base, list[1].Base})
	require.Equal(t, int64(1), writes.Load())
	got := replayed(t, l, 0)
	require.Len(t, got, 3)
	for i, f := range got {
		require.Equal(t, uint64(i+2), f.Index())
	}
}

func TestReplayLogsASkippedRecordThatTheScanCannotConfirm(t *testing.T) {
	m := vfs.NewMem()
	var readsLeft atomic.Int64
	var logged []error
	s, err := tryStore(t, vfs.Fault(m, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && readsLeft.Add(-1) == 0 {
			return syscall.EIO
		}
		return nil
	}), StoreOptions{Now: newClock().now, OnError: func(err error) { logged = append(logged, err) }})
	require.NoError(t, err)
	l, _, err := s.OpenLog(testDir, LogOptions{})
	require.NoError(t, err)
	for range 3 {
		_, err := appendControl(l, protocol.AppendControl(nil, protocol.ControlOffset, []byte("group"), nil), false)
		require.NoError(t, err)
	}
	flip(t, m, walOf(t, m, 0), protocol.HeaderSize+1, 1)
	readsLeft.Store(2)
	for damaged := range 2 { // the second replay can scan
		require.Len(t, replayed(t, l, 0), 2)
		require.Len(t, logged, damaged+1)
		require.Equal(t, damaged, l.Damaged())
	}
}
