package storage

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// keyed is a record that a test appended.
type keyed struct {
	key, value string
	tombstone  bool
	kept       bool // compaction may not take it: no key, or a codec
}

// keyedLog is a log and what was appended to it.
type keyedLog struct {
	sent    map[uint64]keyed
	control []uint64 // indexes
	fired   []uint64 // indexes
	rng     *rand.Rand
	keys    int
	n       int
}

func newKeyedLog(seed uint64, keys int) *keyedLog {
	return &keyedLog{sent: map[uint64]keyed{}, rng: rand.New(rand.NewPCG(seed, 3)), keys: keys}
}

// append appends one frame of any kind.
func (k *keyedLog) append(t testing.TB, l *Log) error {
	t.Helper()
	k.n++
	key := func() string { return fmt.Sprintf("key-%0*d", 1+k.rng.IntN(3)*12, k.rng.IntN(k.keys)) }
	value := fmt.Sprintf("%d:%0*d", k.n, 1+k.rng.IntN(400), k.n)
	base := l.Written().Offset
	var list []keyed
	var b protocol.Batch
	var f protocol.Frame
	kind := k.rng.IntN(20)
	switch kind {
	case 0:
		f = protocol.AppendControl(nil, protocol.ControlOffset, []byte("sub"), []byte(value))
	case 1:
		f = protocol.AppendControl(nil, protocol.ControlLease, nil, make([]byte, index.HiddenBytes))
	case 2:
		list = []keyed{{key: key(), value: value}}
		var err error
		f, err = protocol.AppendOpaque(nil, []byte(list[0].key), []byte(value), 3)
		require.NoError(t, err)
	case 3:
		b.Prelude.Codec = 1
		list = []keyed{{value: value, kept: true}}
		require.NoError(t, b.Add([]byte(key()), []byte(value), nil))
		f = b.Seal()
	default:
		if kind == 4 {
			b.Prelude = protocol.Prelude{Flags: protocol.FlagLane, Lane: protocol.LaneHigh}
		}
		for i := range 1 + k.rng.IntN(6) {
			r := keyed{key: key(), value: fmt.Sprint(value, "/", i)}
			switch k.rng.IntN(6) {
			case 0:
				r = keyed{value: r.value, kept: true}
				require.NoError(t, b.Add(nil, []byte(r.value), nil))
			case 1:
				r.value, r.tombstone = "", true
				require.NoError(t, b.Add([]byte(r.key), nil, nil))
			default:
				require.NoError(t, b.Add([]byte(r.key), []byte(r.value), nil))
			}
			list = append(list, r)
		}
		f = b.Seal()
		if kind == 5 {
			f = protocol.AppendFired(nil, f, uint64(k.n))
		}
	}
	end, err := l.AppendMixed([]Entry{{Run: protocol.Run{Bytes: f, Records: uint64(f.Header().RecordCount())}}}, false)
	if err != nil {
		return err
	}
	for i, r := range list {
		k.sent[base+uint64(i)] = r
	}
	switch kind {
	case 0, 1:
		k.control = append(k.control, end.Index)
	case 5:
		k.fired = append(k.fired, end.Index)
	}
	return nil
}

func (k *keyedLog) fill(t testing.TB, l *Log, n int) {
	t.Helper()
	for range n {
		require.NoError(t, k.append(t, l))
	}
}

// rawFrames returns every frame of a log by its index, as it lies in the files, in order.
func rawFrames(t testing.TB, l *Log) (all []protocol.Frame) {
	t.Helper()
	end := l.writtenMark()
	for _, seg := range l.segments() {
		s := acquired(t, seg)
		b := make([]byte, s.limit(end))
		if len(b) > 0 {
			_, err := s.file.ReadAt(b, 0)
			require.NoError(t, err)
		}
		s.release()
		for len(b) > 0 {
			n, err := protocol.CheckStored(b, protocol.MaxDataFrame)
			require.NoError(t, err)
			all = append(all, protocol.Frame(b[:n]))
			b = b[n:]
		}
	}
	return all
}

// records returns the records of frames by offset; frames with a codec count as one.
func recordsOf(t testing.TB, frames []protocol.Frame) map[uint64]keyed {
	t.Helper()
	got := map[uint64]keyed{}
	for _, f := range frames {
		if f.Opcode() == 0 && f.Prelude().Codec != 0 {
			got[f.Header().Offset()] = keyed{kept: true}
		}
		it := protocol.Records(f)
		for it.Next() {
			r := &it.Record
			got[r.Offset] = keyed{key: string(r.Key), value: string(r.Value), tombstone: r.Value == nil, kept: r.Key == nil}
		}
		require.NoError(t, it.Err())
	}
	return got
}

// check compares a log with what was appended to it from its start on: nothing that must stay is
// missing, nothing came back, every record has its offset.
func (k *keyedLog) check(t testing.TB, l *Log, note string) map[uint64]keyed {
	t.Helper()
	frames := rawFrames(t, l)
	got := recordsOf(t, frames)
	latest, left := map[string]uint64{}, map[string]uint64{}
	for off := l.Start(); off < l.Written().Offset; off++ {
		want, sent := k.sent[off]
		r, ok := got[off]
		if !sent {
			require.False(t, ok, "%s: a record at offset %d", note, off)
			continue
		}
		if want.kept {
			require.True(t, ok, "%s: offset %d is missing", note, off)
		} else {
			latest[want.key] = off
		}
		if !ok {
			continue
		}
		require.Equal(t, want.key, r.key, "%s: offset %d", note, off)
		if r.value != "" || !want.kept {
			require.Equal(t, want, r, "%s: offset %d", note, off)
		}
		if !want.kept {
			left[r.key] = off
		}
	}
	for key, off := range latest {
		at, ok := left[key]
		if !ok && k.sent[off].tombstone {
			continue // with everything before it
		}
		require.Equal(t, off, at, "%s: latest of %s", note, key)
	}
	index := map[uint64]bool{}
	for _, f := range frames {
		index[f.Index()] = true
	}
	first := l.segments()[0].firstIndex
	for _, list := range [][]uint64{k.control, k.fired} {
		for _, i := range list {
			require.Equal(t, i >= first, index[i], "%s: index %d", note, i)
		}
	}
	return got
}

// clean requires that no key has two records below what was compacted.
func (k *keyedLog) clean(t testing.TB, l *Log, got map[uint64]keyed) {
	t.Helper()
	seen := map[string]bool{}
	for off := range l.clean.Load() {
		if r, ok := got[off]; ok && !r.kept {
			require.False(t, seen[r.key], "offset %d: %s once more", off, r.key)
			seen[r.key] = true
		}
	}
}

// lookups requires that every offset, index and time leads to the frame that is there or the next one.
func lookups(t testing.TB, l *Log, step int) {
	t.Helper()
	require.NoError(t, l.Sync(context.Background())) // readers of a durable log see no more than that
	frames := rawFrames(t, l)
	end := l.Written()
	r := l.FrameReader()
	defer r.Close()
	next := 0
	for index := uint64(1); index <= end.Index; index++ {
		for next < len(frames) && frames[next].Index() < index {
			next++
		}
		f, err := r.Read(index)
		if index < frames[0].Index() || frames[next].Index() != index {
			require.ErrorIs(t, err, ErrNoFrame)
			continue
		}
		requireFrame(t, frames[next], f, err)
	}
	offsets(t, l, frames, r, step)
}

// offsets is lookups by offset.
func offsets(t testing.TB, l *Log, frames []protocol.Frame, r *FrameReader, step int) {
	t.Helper()
	end := l.Written()
	var messages []protocol.Frame
	for _, f := range frames {
		if f.Header().RecordCount() > 0 {
			messages = append(messages, f)
		}
	}
	for off := l.Start(); off < end.Offset; off += uint64(step) {
		for len(messages) > 0 {
			if _, behind := messages[0].Span(); behind > off {
				break
			}
			messages = messages[1:]
		}
		want := messages[0]
		c, err := l.Seek(off)
		require.NoError(t, err)
		s, err := l.Next(&c, protocol.NoStop, 1)
		require.NoError(t, err)
		for _, f := range framesOf(t, s) {
			if f.Header().RecordCount() > 0 {
				requireFrame(t, want, f, nil)
				break
			}
		}
		base, behind := want.Span()
		f, err := r.Offset(off)
		if base > off {
			require.ErrorIs(t, err, ErrNoFrame)
		} else {
			requireFrame(t, want, f, err)
		}
		at, err := l.SeekTime(int64(want.Header().Timestamp()))
		require.NoError(t, err)
		require.LessOrEqual(t, at, base)
		c, err = l.Seek(off)
		require.NoError(t, err)
		for { // nothing that begins at stop or behind is delivered
			s, err := l.Next(&c, min(base+1, behind), 700)
			require.NoError(t, err)
			if s.Size == 0 {
				break
			}
			for _, f := range framesOf(t, s) {
				require.True(t, f.Opcode() != 0 || f.Header().Offset() <= base)
			}
		}
		require.GreaterOrEqual(t, c.Offset, behind)
		if base > off { // what begins before stop is gone
			c, err = l.Seek(off)
			require.NoError(t, err)
			c.Offset = off
			s, err := l.Next(&c, off+1, 700)
			require.NoError(t, err)
			require.Zero(t, s.Size)
		}
	}
}

func compact(t testing.TB, l *Log, o CompactOptions) CompactReport {
	t.Helper()
	r, err := l.Compact(context.Background(), o)
	require.NoError(t, err)
	return r
}

func TestCompactionKeepsTheLatestOfEachKeyAtItsOffset(t *testing.T) {
	soak.Exhaustive(t)
	for seed := range uint64(4) {
		c := newClock()
		m := vfs.NewMem()
		o := LogOptions{SegmentBytes: 64 << 10, Durable: seed%2 == 0}
		s, l, _ := testLog(t, m, c, o)
		k := newKeyedLog(seed, 60)
		k.fill(t, l, 1200)
		before, _ := l.Size()
		dirty, sealed := l.Dirty(^uint64(0))
		require.Equal(t, sealed, dirty)
		r := compact(t, l, CompactOptions{})
		require.Equal(t, 1, r.Rounds)
		require.Positive(t, r.Frames)
		require.Positive(t, r.Rewritten)
		require.Less(t, r.After, r.Before/2)
		after, _ := l.Size()
		require.Equal(t, before-(r.Before-r.After), after)
		dirty, _ = l.Dirty(^uint64(0))
		require.Zero(t, dirty)
		k.clean(t, l, k.check(t, l, "compacted"))
		lookups(t, l, 1)
		require.Zero(t, compact(t, l, CompactOptions{}), "there is nothing more to do")
		sparse := 0
		for _, f := range rawFrames(t, l) {
			if f.Prelude().Layout == protocol.LayoutSparse {
				sparse++
			}
		}
		require.Positive(t, sparse)

		k.fill(t, l, 300) // the clean part stays, and meets a new window
		compact(t, l, CompactOptions{})
		k.clean(t, l, k.check(t, l, "compacted again"))
		require.NoError(t, l.Sync(context.Background()))
		killed := kill(t, m)
		require.NoError(t, l.Close())
		require.NoError(t, s.Close())
		for what, img := range map[string]*vfs.Mem{"closed": m, "killed": killed, "no index": kill(t, m)} {
			if what == "no index" {
				for name := range indexesOf(t, img) {
					require.NoError(t, img.Remove(testDir+"/"+name))
				}
			}
			s, l, rep := testLog(t, img, c, o)
			require.Empty(t, rep.Damage, what)
			require.Empty(t, rep.SetAside, what)
			k.clean(t, l, k.check(t, l, what))
			require.Zero(t, l.Damaged(), what)
			if seed == 1 {
				lookups(t, l, 7)
			}
			require.NoError(t, l.Close())
			require.NoError(t, s.Close())
			r, err := Check(img, testDir, nil)
			require.NoError(t, err)
			require.True(t, r.OK(), "%s: %+v", what, r.Damage)
			require.Empty(t, r.Notes)
		}
	}
}

// Reported elsewhere (KAFKA-3587): compaction fails when the keys exceed its map.
func TestCompactionWithASmallKeyMapTakesMoreRounds(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{SegmentBytes: 64 << 10})
	k := newKeyedLog(1, 400)
	k.fill(t, l, 1500)
	told := int64(0)
	r := compact(t, l, CompactOptions{MapBytes: 1, Progress: func(done, total int64) {
		require.LessOrEqual(t, done, total)
		told++
	}})
	require.Greater(t, r.Rounds, 10)
	require.Positive(t, told)
	k.clean(t, l, k.check(t, l, "many rounds"))
	require.Zero(t, compact(t, l, CompactOptions{}))
	lookups(t, l, 3)
}

// Guarantee: compaction keeps the latest value of each key, and unfinished jobs.
func TestTombstonesExpireWithoutRevivingValues(t *testing.T) {
	m := vfs.NewMem()
	l, now, passed := aged(t, m, LogOptions{SegmentBytes: 20 << 10})
	put := func(key string, value []byte) {
		var b protocol.Batch
		require.NoError(t, b.Add([]byte(key), value, nil))
		run, err := protocol.CheckRun(b.Seal(), 1<<20)
		require.NoError(t, err)
		appendRun(t, l, run)
	}
	fill := func() {
		for range 60 {
			put("filler", make([]byte, 500))
		}
	}
	tombstones := func() (n int) {
		for _, r := range recordsOf(t, rawFrames(t, l)) {
			if r.key == "dead" {
				require.True(t, r.tombstone)
				n++
			}
		}
		return n
	}
	put("dead", []byte("value"))
	fill()
	pass(now, passed, 48*time.Hour) // the age of the record is not its grace
	put("dead", nil)
	fill()
	compact(t, l, CompactOptions{})
	require.Equal(t, 1, tombstones())
	pass(now, passed, 23*time.Hour)
	require.Zero(t, compact(t, l, CompactOptions{}), "its grace is not over")
	fill()
	require.Zero(t, compact(t, l, CompactOptions{}).Tombstones)
	require.Equal(t, 1, tombstones())
	now.Add(int64(1000 * time.Hour)) // the clock jumped
	require.Zero(t, compact(t, l, CompactOptions{}))
	now.Add(-int64(1000 * time.Hour))
	fill()
	pass(now, passed, 2*time.Hour)
	r := compact(t, l, CompactOptions{})
	require.Equal(t, int64(1), r.Tombstones)
	require.Zero(t, tombstones())
	require.Zero(t, compact(t, l, CompactOptions{}))
}

func TestTombstonesAreKeptAfterUnreadableFrames(t *testing.T) {
	for _, what := range []string{"nothing", "codec", "damage", "healed"} {
		m := vfs.NewMem()
		l, now, passed := aged(t, m, LogOptions{SegmentBytes: 20 << 10})
		put := func(p protocol.Prelude, key string, value []byte) {
			b := protocol.Batch{Prelude: p}
			require.NoError(t, b.Add([]byte(key), value, nil))
			appendRun(t, l, protocol.Run{Bytes: b.Seal(), Records: 1})
		}
		p := protocol.Prelude{}
		if what == "codec" {
			p.Codec = 1
		}
		put(p, "dead", []byte("value that nobody may see again"))
		for range 120 {
			put(protocol.Prelude{}, "filler", make([]byte, 500))
		}
		put(protocol.Prelude{}, "dead", nil)
		for range 120 {
			put(protocol.Prelude{}, "filler", make([]byte, 500))
		}
		name := l.segments()[0].path()
		if what == "damage" || what == "healed" {
			flip(t, m, name, 100, 1)
		}
		for i := range 2 {
			r := compact(t, l, CompactOptions{})
			require.Equal(t, what != "nothing" && (what != "healed" || i == 0), r.Blind, what)
			require.Equal(t, what == "damage" || what == "healed" && i == 0, r.Damaged > 0, what)
			if what == "healed" && i == 0 {
				flip(t, m, name, 100, 1)
				require.Equal(t, 1, l.Damaged())
				l.segments()[0].damage.Store(nil) // as its verification after a restart would
			}
			pass(now, passed, 25*time.Hour)
			put(protocol.Prelude{}, "filler", make([]byte, 500))
			_, err := l.Retain(24*time.Hour, 0, 1) // seals the segment, removes nothing
			require.NoError(t, err)
		}
		compact(t, l, CompactOptions{})
		left := 0
		if what == "damage" {
			flip(t, m, name, 100, 1)
		}
		for _, r := range recordsOf(t, rawFrames(t, l)) {
			if r.key == "dead" && r.tombstone {
				left++
			}
		}
		require.Equal(t, what != "nothing", left == 1, what)
	}
}

func TestCompactionIgnoresPinnedFrames(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{SegmentBytes: 64 << 10})
	k := newKeyedLog(5, 40)
	k.fill(t, l, 1000)
	before := rawFrames(t, l)
	for _, pin := range []uint64{1, 300, 301, 777} {
		compact(t, l, CompactOptions{Pin: pin})
		frames := rawFrames(t, l)
		n := len(before) - int(pin-1)
		require.Equal(t, before[pin-1:], frames[len(frames)-n:])
		seen := map[string]uint64{}
		for off, r := range k.sent {
			if !r.kept && off < l.clean.Load() {
				seen[r.key] = max(seen[r.key], off)
			}
		}
		got := recordsOf(t, frames)
		for key, off := range seen {
			require.Contains(t, got, off, "the latest of %s before the pin", key)
		}
		k.clean(t, l, k.check(t, l, fmt.Sprint("pin ", pin)))
	}
	lookups(t, l, 5)
}

func TestCompactionKeepsControlRecordsAndTicketsForReplay(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{SegmentBytes: 64 << 10})
	k := newKeyedLog(6, 20)
	k.fill(t, l, 1000)
	compact(t, l, CompactOptions{})
	for from := uint64(0); from < 1000; from += 37 {
		want := map[uint64]bool{}
		for _, list := range [][]uint64{k.control, k.fired} {
			for _, i := range list {
				if i > from {
					want[i] = true
				}
			}
		}
		last := from
		for _, f := range replayed(t, l, from) {
			require.Greater(t, f.Index(), last)
			last = f.Index()
			if f.Prelude().Flags&protocol.FlagLane == 0 {
				require.True(t, want[last], "index %d", last)
				delete(want, last)
			}
		}
		require.Empty(t, want)
	}
}

func TestCompactedLogIsReadBackFromEveryDisk(t *testing.T) {
	eachFS(t, func(t *testing.T, fsys vfs.FS) {
		c := newClock()
		s, l, _ := testLog(t, fsys, c, LogOptions{SegmentBytes: 64 << 10})
		k := newKeyedLog(9, 50)
		k.fill(t, l, 600)
		compact(t, l, CompactOptions{})
		k.fill(t, l, 100)
		lookups(t, l, 5)
		require.NoError(t, l.Close())
		require.NoError(t, s.Close())
		s, l, rep := testLog(t, fsys, c, LogOptions{SegmentBytes: 64 << 10})
		require.True(t, rep.Clean, rep.String())
		compact(t, l, CompactOptions{})
		k.clean(t, l, k.check(t, l, "read back"))
		require.Zero(t, s.Stats().IndexRebuilds)
		require.Positive(t, s.Stats().CompactedBytes)
		require.NoError(t, l.Close())
		require.NoError(t, s.Close())
	})
}

func TestTruncationRefusesCompactedRanges(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{SegmentBytes: 20 << 10})
	k := newKeyedLog(9, 50)
	k.fill(t, l, 300)
	compact(t, l, CompactOptions{})
	list := l.segments()
	last := list[len(list)-1]
	require.Error(t, l.TruncateFrom(last.firstIndex-1), "it is settled")
	k.check(t, l, "refused")
	require.NoError(t, l.TruncateFrom(last.firstIndex))
	require.Equal(t, End{last.base, last.firstIndex - 1}, l.Written())
	require.LessOrEqual(t, l.clean.Load(), last.base)
}
