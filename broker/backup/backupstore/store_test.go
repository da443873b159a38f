package backupstore

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// memory is a Store whose changes can fail.
type memory struct {
	mu      sync.Mutex
	objects map[string][]byte
	reads   int
	fault   func() (takesEffect bool, err error)
}

func newMemory() *memory {
	return &memory{objects: map[string][]byte{}, fault: func() (bool, error) { return true, nil }}
}

func (m *memory) Create(_ context.Context, name string, data []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, taken := m.objects[name]; taken {
		return fs.ErrExist
	}
	effect, err := m.fault()
	if effect {
		m.objects[name] = bytes.Clone(data)
	}
	return err
}

func (m *memory) Read(_ context.Context, name string, pos int64, p []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.reads++
	data, there := m.objects[name]
	if !there {
		return fs.ErrNotExist
	}
	if copy(p, data[min(int(pos), len(data)):]) < len(p) {
		return io.ErrUnexpectedEOF
	}
	return nil
}

func (m *memory) List(_ context.Context, prefix string, each func(string, int64)) error {
	for name, data := range m.objects {
		if strings.HasPrefix(name, prefix) {
			each(name, int64(len(data)))
		}
	}
	return nil
}

func (m *memory) Delete(_ context.Context, name string) error {
	effect, err := m.fault()
	if effect {
		delete(m.objects, name)
	}
	return err
}

func hour(n int) time.Time { return time.Unix(0, 0).Add(time.Duration(n) * time.Hour) }

// logAt is the content of the file "log" at an hour.
func logAt(n int) (content []byte) {
	for i := 1; i <= n; i++ {
		content = fmt.Appendf(content, "line %d\n", i)
	}
	return content
}

func commit(t *testing.T, w *Writer, n int, replaces ID, missing ...string) error {
	w.Head = backupfile.Head{Cut: hour(n), Node: "source"}
	content := logAt(n)
	if err := w.Write(t.Context(), "log", File{Name: "log", Size: int64(len(content))}, content[w.File("log").Size:]); err != nil {
		return err
	}
	return w.Commit(t.Context(), missing, replaces)
}

// fill writes three chains, for the hours 1 to 3, 4 to 6 and 7 to 9.
func fill(t *testing.T, store Store) (w *Writer) {
	for n := range 9 {
		var replaces ID
		if n%3 == 0 {
			if w != nil {
				replaces = w.Last()
			}
			w = NewWriter(store, n/3+1)
		}
		require.NoError(t, commit(t, w, n+1, replaces))
	}
	return w
}

func readAt(t *testing.T, store Store, at time.Time) ([]byte, error) {
	v, err := Find(t.Context(), store, Query{At: at, Usable: func(p Point) bool { return len(p.Missing) == 0 }, Wanted: func(string) bool { return true }})
	if err != nil {
		return nil, err
	}
	content := make([]byte, v.Files["log"].Size)
	_, err = v.Files["log"].Reader().ReadAt(t.Context(), content, 0)
	var download Download
	downloaded := make(buffer, len(content))
	download.Add(v.Files["log"], downloaded)
	require.Equal(t, err != nil, download.Run(t.Context(), func(int64) {}) != nil, "a download finds the same damage")
	if err == nil {
		require.Equal(t, buffer(content), downloaded)
	}
	return content, err
}

func requireHour(t *testing.T, store Store, n int) {
	t.Helper()
	content, err := readAt(t, store, hour(n))
	require.NoError(t, err)
	require.Equal(t, logAt(n), content)
}

func damageOf(t *testing.T, store Store) error {
	damage, err := Verify(t.Context(), store, true, func(Point, int64) error { return nil })
	require.NoError(t, err)
	return errors.Join(damage...)
}

// Guarantee: a backup holds one consistent point in time.
func TestFailuresAndKillsLeaveEveryPointWhole(t *testing.T) {
	rng, store := rand.New(rand.NewPCG(1, 2)), newMemory()
	store.fault = func() (bool, error) {
		if rng.IntN(4) == 0 { // full, unreachable, or the reply is lost
			return rng.IntN(2) == 0, syscall.ENOSPC
		}
		return true, nil
	}
	w := NewWriter(store, 1)
	var stored []int
	for n := 1; n < 50; n++ {
		if err := commit(t, w, n, ID{}); err == nil {
			stored = append(stored, n)
		} else {
			require.ErrorIs(t, err, syscall.ENOSPC)
		}
		if rng.IntN(4) == 0 {
			found, err := Resume(t.Context(), store)
			require.NoError(t, cmp.Or(err, found.Damage))
			w = found.Current
		}
	}
	require.Greater(t, len(stored), 15)
	require.NoError(t, damageOf(t, store))
	for _, n := range stored {
		requireHour(t, store, n)
	}
}

func TestSecondWriterIsStopped(t *testing.T) {
	store := Directory(filepath.Join(t.TempDir(), "new", "store"))
	first := NewWriter(store, 1)
	require.NoError(t, first.Probe(t.Context()))
	require.NoError(t, commit(t, first, 1, ID{}))
	second, err := Resume(t.Context(), store)
	require.NoError(t, err)
	require.NoError(t, commit(t, first, 2, ID{}))
	require.ErrorIs(t, commit(t, second.Current, 3, ID{}), ErrSecondWriter)
	require.NoError(t, commit(t, first, 4, ID{}))
	requireHour(t, store, 2)
	requireHour(t, store, 4)
}

func TestEveryDamagedObjectIsNamed(t *testing.T) {
	store := newMemory()
	w := fill(t, store)
	for name, whole := range maps.Clone(store.objects) {
		changed := bytes.Clone(whole)
		changed[len(changed)-2]++
		for _, data := range [][]byte{nil, whole[:len(whole)/2], changed, store.objects[ID{2, 2}.name()]} {
			if bytes.Equal(data, whole) || data == nil && name == w.Last().name() { // only its age shows a lost newest point
				continue
			}
			store.objects[name] = data
			if data == nil {
				delete(store.objects, name)
			}
			require.ErrorContains(t, damageOf(t, store), name)
			for n := 1; n <= 9; n++ { // the right content or an error, never an older point
				if content, err := readAt(t, store, hour(n).Add(time.Minute)); err != nil {
					require.ErrorContains(t, err, name)
				} else {
					require.Equal(t, logAt(n), content, name)
				}
			}
		}
		store.objects[name] = whole
	}
	require.NoError(t, w.Check(t.Context()))
	delete(store.objects, ID{3, 2}.name())
	require.ErrorContains(t, damageOf(t, store), "--at 3/1")
	require.ErrorContains(t, Explain(t.Context(), store, w.Check(t.Context())), "--at 3/1")
	requireHour(t, store, 7)
	found, err := Resume(t.Context(), store)
	require.NoError(t, err)
	require.Error(t, found.Damage)
	require.Equal(t, ID{4, 0}, found.Current.Last())
}

func TestInvalidRecordsAreRefused(t *testing.T) {
	for say, r := range map[string]record{
		"does not continue": {Previous: digest(nil)},
		"invalid object":    {Objects: []object{{"../../secret", 1}}},
		"invalid range":     {Objects: []object{{digest(nil), 1}}, Changes: []change{{Extents: []extent{{Size: 2}}}}},
		"does not fit":      {Changes: []change{{File: File{Name: "log", Size: 5}}}},
	} {
		r.ID = ID{1, 1}
		data, err := r.encode()
		require.NoError(t, err)
		_, err = readAt(t, &memory{objects: map[string][]byte{r.name(): data}}, time.Time{})
		require.ErrorContains(t, err, say)
	}
	_, err := Resume(t.Context(), &memory{objects: map[string][]byte{ID{1, 1}.name(): sealed.Encode(recordKind, Version+1, nil)}})
	require.ErrorIs(t, err, sealed.ErrNewer)
}

// Guarantee: interruptions and pruning leave backups usable.
func TestPruningKeepsWhatIsNeededOrForeign(t *testing.T) {
	store := Directory(t.TempDir())
	fill(t, store)
	foreign := []string{"notes.txt", "chain-00000001/notes.data", "chain-00000001/000000001.record.bak"}
	for _, name := range foreign {
		require.NoError(t, os.WriteFile(store.path(name), nil, 0o600))
	}
	pruned := func(since int) int {
		result, err := Prune(t.Context(), store, Horizon{hour(since), hour(since)})
		require.NoError(t, err)
		return result.Deleted
	}
	require.Zero(t, pruned(3))
	require.Equal(t, 1, pruned(6))
	requireHour(t, store, 6)

	require.NoError(t, commit(t, NewWriter(store, 4), 10, ID{}, "partial"))
	require.NoError(t, commit(t, NewWriter(store, 5), 11, ID{}))
	require.NoError(t, os.WriteFile(store.path(object{SHA256: digest(logAt(11))}.name(5)), make([]byte, len(logAt(11))), 0o600))
	require.Equal(t, 1, pruned(1000), "neither a partial nor a damaged chain replaces chain 3")
	requireHour(t, store, 9)
	require.NoDirExists(t, store.path(chainDir(2)))
	for _, name := range foreign {
		require.FileExists(t, store.path(name))
	}
}

// Guarantee: interruptions and pruning leave backups usable.
func TestInterruptedPruningIsNoDamage(t *testing.T) {
	store := newMemory()
	fill(t, store)
	for err := error(syscall.EIO); err != nil; {
		steps := 0
		store.fault = func() (bool, error) {
			if steps++; steps > 2 {
				return false, syscall.EIO
			}
			return true, nil
		}
		_, err = Prune(t.Context(), store, Horizon{hour(9), hour(9)})
		require.NoError(t, damageOf(t, store))
	}
	require.Len(t, store.objects, 6)
}

func TestLongCopyContinuesAfterAKill(t *testing.T) {
	soak.Exhaustive(t)
	store := newMemory()
	fill(t, store)
	content := make([]byte, readAhead+3*maxExtent+5)
	_, err := rand.NewChaCha8([32]byte{}).Read(content)
	require.NoError(t, err)
	w := NewWriter(store, 4)
	require.NoError(t, w.Write(t.Context(), "log", File{Name: "log", Size: int64(len(content))}, content))
	require.NoError(t, w.Put(t.Context(), "large", make([]byte, saveInline)))
	require.NoError(t, w.Put(t.Context(), "lost", []byte("x")))
	newest, err := readAt(t, store, time.Time{})
	require.NoError(t, err)
	require.Equal(t, logAt(9), newest, "an unfinished record is no point")

	found, err := Resume(t.Context(), store)
	require.NoError(t, err)
	require.Equal(t, ID{3, 3}, found.Current.Last())
	require.NoError(t, found.Next.Commit(t.Context(), nil, found.Current.Last()))
	v, err := Find(t.Context(), store, Query{Usable: func(Point) bool { return true }, Wanted: func(string) bool { return true }})
	require.NoError(t, err)
	r, pos := v.Files["log"].Reader(), int64(0)
	for want := range slices.Chunk(content, 700_001) {
		got := make([]byte, len(want))
		_, err := r.ReadAt(t.Context(), got, pos)
		require.NoError(t, err)
		require.True(t, bytes.Equal(want, got), "at %d", pos)
		pos += int64(len(want))
	}
}

func TestRequestsOfARestoreDoNotGrowWithPartitions(t *testing.T) {
	const points, names = readsAtOnce + 2, "abcdefgh"
	store := newMemory()
	w, want := NewWriter(store, 1), map[string]string{}
	for n := range points + 1 {
		for name := range strings.SplitSeq(names, "") {
			piece := fmt.Sprint(name, n)
			require.NoError(t, w.Write(t.Context(), name, File{Name: name, Size: w.File(name).Size + int64(len(piece))}, []byte(piece)))
			if n < points {
				want[name] += piece
			}
		}
		w.Head.Cut = hour(n)
		require.NoError(t, w.Commit(t.Context(), nil, ID{}))
	}
	v, err := Find(t.Context(), store, Query{Usable: func(p Point) bool { return p.Number <= points && p.Number%3 != 0 }, Wanted: func(string) bool { return true }})
	require.NoError(t, err)
	var download Download
	got := map[string]buffer{}
	for name, f := range v.Files {
		got[name] = make(buffer, f.Size)
		download.Add(f, got[name])
	}
	store.reads = 0
	require.NoError(t, download.Run(t.Context(), func(int64) {}))
	for name, content := range want {
		require.Equal(t, content, string(got[name]))
	}
	require.Equal(t, points, store.reads)
}

// buffer is a file in memory.
type buffer []byte

func (b buffer) WriteAt(p []byte, pos int64) (int, error) { return copy(b[pos:], p), nil }
