package storage

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// The tests of this file are bug reports of other brokers' users, on real files where these matter.

// TestRetentionUsesRecordTimesNotFileTimes: segments were deleted at a start because the times of their
// files or of a lost index were taken for those of the records.
//
// Reported elsewhere (lavinmq#1759, pulsar#21940): restarts or producers' clocks change expiry.
func TestRetentionUsesRecordTimesNotFileTimes(t *testing.T) {
	dir := t.TempDir()
	c := newClock()
	o := LogOptions{SegmentBytes: 64 << 10}
	fsys, err := vfs.OS(dir)
	require.NoError(t, err)
	s, l, _ := testLog(t, fsys, c, o)
	for i := range 65 {
		appendRun(t, l, runOf(t, 2, 5, 500, uint64(i)))
	}
	_, segments := l.Size()
	require.GreaterOrEqual(t, segments, 5)
	want := readAll(t, l, 0, 1<<20)
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
	files, err := filepath.Glob(filepath.Join(dir, testDir, "*"))
	require.NoError(t, err)
	for what, harm := range map[string]func(name string) error{
		"restart": func(string) error { return nil },
		"indexes": func(name string) error {
			if strings.HasSuffix(name, idxSuffix) {
				return os.Remove(name)
			}
			return nil
		},
		"touched": func(name string) error {
			err := os.Chtimes(name, time.Unix(0, 0), time.Unix(0, 0))
			if os.IsNotExist(err) { // an index that is made when it is needed
				return nil
			}
			return err
		},
		"copied": func(name string) error {
			b, err := os.ReadFile(name)
			if os.IsNotExist(err) {
				return nil
			}
			require.NoError(t, os.Remove(name))
			require.NoError(t, err)
			return os.WriteFile(name, b, 0o600)
		},
	} {
		for _, name := range files {
			require.NoError(t, harm(name))
		}
		s, l, _ := testLog(t, fsys, c, o)
		n, err := l.Retain(time.Hour, 0, ^uint64(0))
		require.NoError(t, err)
		require.Zero(t, n, what)
		require.Equal(t, want, readAll(t, l, 0, 1<<20), what)
		require.NoError(t, l.Close())
		require.NoError(t, s.Close())
	}
	manifest := filepath.Join(testDir, manifestName) // unknown age means keep
	body, version, err := sealed.Read(fsys, manifest, "manifest", manifestVersion)
	require.NoError(t, err)
	unknown := strings.ReplaceAll(string(body), `"last_ts": `, `"was": `)
	require.NoError(t, sealed.Write(fsys, manifest, "manifest", version, []byte(unknown)))
	s, l, _ = testLog(t, fsys, c, o)
	c.ns.Add(int64(1000 * time.Hour))
	n, err := l.Retain(time.Hour, 0, ^uint64(0))
	require.NoError(t, err)
	require.Zero(t, n)
	require.Equal(t, want, readAll(t, l, 0, 1<<20))
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
}

// dated appends one record whose frame comes with a time of its producer's.
func dated(t testing.TB, l *Log, at time.Duration, key string, value []byte) uint64 {
	t.Helper()
	var b protocol.Batch
	require.NoError(t, b.Add([]byte(key), value, nil))
	f := protocol.Frame(b.Seal())
	stamp := protocol.Stamp{Timestamp: uint64(l.store.opts.Now() + int64(at))}
	stamp.Apply(f)
	run, err := protocol.CheckRun(f, 1<<20)
	require.NoError(t, err)
	return appendRun(t, l, run)
}

// TestTombstoneGraceIgnoresProducerTimestamps: the horizon of a tombstone came from another record,
// and a slow reader never saw the key being deleted.
//
// Reported elsewhere (kafka#2251): a tombstone is removed too early.
func TestTombstoneGraceIgnoresProducerTimestamps(t *testing.T) {
	l, now, passed := aged(t, vfs.NewMem(), LogOptions{SegmentBytes: 20 << 10})
	fill := func() {
		for range 60 {
			dated(t, l, 0, "filler", make([]byte, 500))
		}
	}
	seen := func() (values, tombstones int) {
		for _, r := range recordsOf(t, rawFrames(t, l)) {
			switch {
			case r.key != "k":
			case r.tombstone:
				tombstones++
			default:
				values++
			}
		}
		return values, tombstones
	}
	dated(t, l, 365*24*time.Hour, "k", []byte("value"))
	fill()
	compact(t, l, CompactOptions{})
	dated(t, l, -365*24*time.Hour, "k", nil)
	fill()
	for range 2 {
		compact(t, l, CompactOptions{})
		values, tombstones := seen()
		require.Equal(t, [2]int{0, 1}, [2]int{values, tombstones})
		pass(now, passed, 11*time.Hour)
		fill()
	}
	pass(now, passed, 3*time.Hour)
	compact(t, l, CompactOptions{})
	values, tombstones := seen()
	require.Equal(t, [2]int{0, 0}, [2]int{values, tombstones}, "and then it goes, and the key does not return")
}

// TestCompactionToNothingSurvivesACrashAtEveryStep: a rewrite in place lost messages, and a log of which nothing
// was left forgot where it was.
func TestCompactionToNothingSurvivesACrashAtEveryStep(t *testing.T) {
	c := newClock()
	m := vfs.NewMem()
	o := LogOptions{SegmentBytes: 12 << 10, Durable: true}
	var images []*vfs.Mem
	on := false
	var mu sync.Mutex // preparing space runs beside
	rng := rand.New(rand.NewPCG(1, 1))
	_, l, _ := testLog(t, vfs.Fault(m, func(vfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if on { // before each operation, so after each of them
			images = append(images, m.CrashClean(), m.Crash(rng))
		}
		return nil
	}), c, o)
	for i := range 40 {
		dated(t, l, 0, "k", fmt.Append(nil, i, strings.Repeat("x", 700)))
	}
	dated(t, l, 0, "k", nil)
	require.NoError(t, l.Seal())
	end := l.Written()
	mu.Lock()
	on = true
	mu.Unlock()
	compact(t, l, CompactOptions{})
	c.ns.Add(int64(48 * time.Hour))
	compact(t, l, CompactOptions{DeleteRetention: 1})
	mu.Lock()
	on = false
	images = append(images, m.CrashClean(), m.Crash(rng))
	mu.Unlock()
	left := 0
	for _, r := range recordsOf(t, rawFrames(t, l)) {
		if !r.tombstone {
			left++
		}
	}
	require.Zero(t, left)
	require.Greater(t, len(images), 50)
	for i, img := range images {
		s, l, rep := testLog(t, img, c, o)
		require.False(t, rep.ReadOnly, "image %d: %s", i, rep.String())
		require.Empty(t, rep.Damage)
		require.Equal(t, end, l.Written(), "image %d", i)
		frames := rawFrames(t, l)
		require.NotEmpty(t, frames)
		values := recordsOf(t, frames)
		for off, r := range values {
			require.True(t, r.tombstone || strings.HasPrefix(r.value, fmt.Sprint(off)), "image %d", i)
		}
		require.Equal(t, end.Offset, dated(t, l, 0, "k", []byte("next")), "offsets go on")
		require.NoError(t, l.Close())
		require.NoError(t, s.Close())
	}
}

// TestCompactionKeepsTheLatestOfHotKeysDuringAppends: a message that was published during a compaction
// was purged, because the lock was dropped between the decision and the deed.
//
// Reported elsewhere (nats-server#8400): compaction removes a concurrent publish.
func TestCompactionKeepsTheLatestOfHotKeysDuringAppends(t *testing.T) {
	s, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{SegmentBytes: 32 << 10})
	const producers, keys, each = 8, 50, 600
	type put struct {
		off   uint64
		value string
	}
	var mu sync.Mutex
	latest := map[string]put{}
	var all sync.WaitGroup
	for p := range producers {
		all.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(p), 4))
			for i := range each {
				key, value := fmt.Sprint("key-", rng.IntN(keys)), fmt.Sprintf("%d/%d %0*d", p, i, rng.IntN(200), i)
				off := dated(t, l, 0, key, []byte(value))
				mu.Lock()
				if now, ok := latest[key]; !ok || now.off < off {
					latest[key] = put{off, value}
				}
				mu.Unlock()
			}
		})
	}
	done := make(chan struct{})
	go func() { all.Wait(); close(done) }()
	rewritten := 0
	for over := false; !over; {
		select {
		case <-done:
			over = true
		default:
		}
		r, err := l.Compact(context.Background(), CompactOptions{MapBytes: 1})
		require.NoError(t, err)
		rewritten += r.Rewritten
	}
	require.Greater(t, rewritten, 5)
	got := map[string]put{}
	for off, r := range recordsOf(t, rawFrames(t, l)) {
		if now, ok := got[r.key]; !ok || now.off < off {
			got[r.key] = put{off, r.value}
		}
	}
	require.Equal(t, latest, got)
	require.Len(t, got, keys)
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
}

// TestRetentionUsesBrokerTime: a client whose clock was a year ahead kept its data for ever.
//
// Reported elsewhere (lavinmq#1759, pulsar#21940): restarts or producers' clocks change expiry.
func TestRetentionUsesBrokerTime(t *testing.T) {
	for _, at := range []time.Duration{365 * 24 * time.Hour, -50 * 365 * 24 * time.Hour} {
		l, now, passed := aged(t, vfs.NewMem(), LogOptions{SegmentBytes: 12 << 10})
		for range 60 {
			dated(t, l, at, "k", make([]byte, 500))
			dated(t, l, 0, "k", make([]byte, 500))
		}
		pass(now, passed, 50*time.Second)
		n, err := l.Retain(time.Minute, 0, ^uint64(0))
		require.NoError(t, err)
		require.Zero(t, n, "nothing is hastened")
		pass(now, passed, 11*time.Second)
		_, err = l.Retain(time.Minute, 0, ^uint64(0))
		require.NoError(t, err)
		require.Equal(t, l.Written().Offset, l.Start(), "and nothing held up")
	}
}

// TestSeekTimeMatchesALinearScanWithShuffledProducers: a search by time went wrong where times were not in order. They
// are, whatever producers send, before and after a start and when the index was built anew.
func TestSeekTimeMatchesALinearScanWithShuffledProducers(t *testing.T) {
	dir := t.TempDir()
	fsys, err := vfs.OS(dir)
	require.NoError(t, err)
	c := newClock()
	o := LogOptions{SegmentBytes: 256 << 10}
	s, l, _ := testLog(t, fsys, c, o)
	rng := rand.New(rand.NewPCG(5, 2))
	for i := range 10_000 {
		c.ns.Add(rng.Int64N(3) * 1000)
		dated(t, l, time.Duration(rng.Int64N(int64(48*time.Hour)))-24*time.Hour, "k", fmt.Append(nil, i, " ", strings.Repeat("x", 60)))
	}
	type place struct{ ts, off uint64 }
	var all []place
	for _, f := range rawFrames(t, l) {
		if n := len(all); n > 0 {
			require.GreaterOrEqual(t, f.Header().Timestamp(), all[n-1].ts)
		}
		all = append(all, place{f.Header().Timestamp(), f.Header().Offset()})
	}
	require.Len(t, all, 10_000)
	check := func(what string) {
		for range 200 {
			ts := all[rng.IntN(len(all))].ts + rng.Uint64N(3) - 1
			want := l.Visible().Offset
			for _, p := range all {
				if p.ts >= ts {
					want = p.off
					break
				}
			}
			got, err := l.SeekTime(int64(ts))
			require.NoError(t, err)
			require.Equal(t, want, got, what)
		}
	}
	check("written")
	for _, what := range []string{"started anew", "without indexes"} {
		require.NoError(t, l.Close())
		require.NoError(t, s.Close())
		if what == "without indexes" {
			list, err := filepath.Glob(filepath.Join(dir, testDir, "*"+idxSuffix))
			require.NoError(t, err)
			require.Greater(t, len(list), 3)
			for _, name := range list {
				require.NoError(t, os.Remove(name))
			}
		}
		s, l, _ = testLog(t, fsys, c, o)
		check(what)
	}
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
}
