package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"path"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// meddler is a file system that runs a hook before the nth operation.
type meddler struct {
	vfs.FS
	left int
	act  func()
}

func (m *meddler) step() {
	if m.left--; m.left == 0 {
		m.act()
	}
}

func (m *meddler) Open(name string) (vfs.File, error) {
	m.step()
	return m.FS.Open(name)
}

func (m *meddler) ReadDir(name string) ([]vfs.Entry, error) {
	m.step()
	return m.FS.ReadDir(name)
}

func (m *meddler) Stat(name string) (vfs.Entry, error) {
	m.step()
	return m.FS.Stat(name)
}

// restless is a file system that runs a hook before each listing of the topics.
type restless struct {
	vfs.FS
	act func()
}

func (r *restless) ReadDir(name string) ([]vfs.Entry, error) {
	if name == catalog.Root {
		r.act()
	}
	return r.FS.ReadDir(name)
}

// logged is a log below a data directory in memory, and what was appended to it.
type logged struct {
	t     *testing.T
	disk  *vfs.Mem
	store *storage.Store
	log   *storage.Log
	dir   string
	clock atomic.Int64
	n     uint64
}

// startLog makes a topic with one partition.
func startLog(t *testing.T, archive ...bool) *logged {
	l := &logged{t: t, disk: vfs.NewMem()}
	l.clock.Store(1_000_000)
	var err error
	l.store, err = storage.OpenStore(l.disk, storage.StoreOptions{Now: l.now})
	require.NoError(t, err)
	s, err := catalog.SettingsOf(protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 1}}, nil)
	require.NoError(t, err)
	topic := catalog.Topic{Name: "t", ID: 0xaa, Made: 1, Settings: s}
	require.NoError(t, l.disk.MkdirAll(catalog.Root))
	require.NoError(t, topic.Make(l.disk, catalog.Dir("t", 0xaa)))
	l.dir = path.Join(catalog.Dir("t", 0xaa), "0")
	l.log, _, err = l.store.OpenLog(l.dir, storage.LogOptions{SegmentBytes: 600, Durable: true, Archive: len(archive) > 0})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, errors.Join(l.log.Close(), l.store.Close())) })
	return l
}

// now is a fake clock that advances on each call.
func (l *logged) now() int64 {
	return l.clock.Add(1)
}

// append appends frames, durably.
func (l *logged) append(frames int) {
	for range frames {
		var b protocol.Batch
		require.NoError(l.t, b.Add(fmt.Appendf(nil, "k%d", l.n%3), fmt.Appendf(nil, "%d", l.n), nil))
		l.n++
		run, err := protocol.CheckRun(b.Seal(), protocol.DefaultMessageBytes)
		require.NoError(l.t, err)
		_, err = l.log.Append([]storage.Entry{{Run: run}}, true)
		require.NoError(l.t, err)
	}
	require.NoError(l.t, l.log.Sync(l.t.Context()))
}

// backUp copies a tree into memory.
func backUp(t *testing.T, tree vfs.FS, now func() time.Time, allow bool) ([]byte, *Report, error) {
	s := &snapshot{head: backupfile.Head{Format: 1}, tree: tree, now: now}
	defer func() { require.NoError(t, s.close()) }()
	report := &Report{}
	if err := s.take(t.Context()); err != nil {
		return nil, report, err
	}
	var out bytes.Buffer
	c := copier{snapshot: s, allow: allow, report: report, w: newWriter(&out, time.Unix(0, 0), concurrent.NewPace(0, now), func(int64) {})}
	err := c.copy(t.Context())
	return out.Bytes(), report, err
}

// unpack restores a backup file into a tree in memory.
func unpack(t *testing.T, archive []byte, allow bool) (*vfs.Mem, *Report, error) {
	disk := vfs.NewMem()
	r := restorer{tree: disk, stage: "stage"}
	err := r.unpack(t.Context(), bytes.NewReader(archive), backupfile.Options{AllowDamage: allow, Now: time.Now,
		Lifetimes: protocol.TopicSettings{{ID: protocol.SettingRetention}}})
	return disk, r.report, err
}

// numbers reads the values of a restored log and its archive, by offset.
func numbers(t *testing.T, disk vfs.FS, dir string) map[uint64]string {
	t.Helper()
	store, err := storage.OpenStore(vfs.Folder(disk, "stage"), storage.StoreOptions{Now: func() int64 { return math.MaxInt64 / 2 }})
	require.NoError(t, err)
	log, report, err := store.OpenLog(dir, storage.LogOptions{Durable: true})
	require.NoError(t, err)
	require.True(t, report.Clean)
	require.False(t, report.ReadOnly, report.Reason)
	found := map[uint64]string{}
	h := log.History()
	c, err := h.Seek(h.Start())
	require.NoError(t, err)
	for {
		s, err := log.Next(&c, math.MaxUint64, 1<<20)
		require.NoError(t, err)
		if s.Size == 0 {
			break
		}
		b := make([]byte, s.Size)
		_, err = s.File().ReadAt(b, s.Pos())
		require.NoError(t, err)
		for len(b) > 0 {
			f := protocol.Frame(b[:protocol.HeaderOf(b).FrameSize()])
			b = b[len(f):]
			it := protocol.Records(f)
			for it.Next() {
				found[it.Record.Offset] = string(it.Record.Value)
			}
		}
		s.Release()
	}
	require.NoError(t, errors.Join(log.Close(), store.Close()))
	return found
}

// The log seals, removes and compacts segments and saves checkpoints before each file operation of a backup in turn.
func TestBackupIsCompleteDespiteConcurrentLogChanges(t *testing.T) {
	acts := map[string]func(l *logged){
		"retention": func(l *logged) {
			l.append(20)
			require.NoError(l.t, l.log.SaveChunkedCheckpoint(l.log.Written().Index, []byte("x"), nil, checkpointfile.ChunkBytes))
			_, err := l.log.Retain(0, 700, math.MaxUint64)
			require.NoError(l.t, err)
		},
		"archive": func(l *logged) {
			l.append(20)
			require.NoError(l.t, l.log.SaveChunkedCheckpoint(l.log.Written().Index, []byte("x"), nil, checkpointfile.ChunkBytes))
			_, err := l.log.Retain(0, 700, math.MaxUint64)
			require.NoError(l.t, err)
		},
		"compaction": func(l *logged) {
			l.append(20)
			require.NoError(l.t, l.log.Seal())
			_, err := l.log.Compact(context.Background(), storage.CompactOptions{})
			require.NoError(l.t, err)
			l.append(1)
		},
		"checkpoints": func(l *logged) {
			for range 3 {
				l.append(1)
				require.NoError(l.t, l.log.SaveChunkedCheckpoint(l.log.Written().Index, []byte("x"), nil, checkpointfile.ChunkBytes))
			}
		},
	}
	for name, act := range acts {
		t.Run(name, func(t *testing.T) {
			for n := 1; ; n++ {
				l := startLog(t)
				if name == "archive" {
					l = startLog(t, true)
				}
				l.append(30)
				require.NoError(t, l.log.SaveChunkedCheckpoint(l.log.Written().Index-3, []byte("x"), nil, checkpointfile.ChunkBytes))
				before := l.n
				m := &meddler{FS: l.disk, left: n, act: func() { act(l) }}
				archive, _, err := backUp(t, m, func() time.Time { return time.Unix(0, l.now()) }, false)
				require.NoError(t, err, "before operation %d", n)
				disk, report, err := unpack(t, archive, false)
				require.NoError(t, err, "before operation %d", n)
				require.Equal(t, []string{"t: its retention was 7d, and stays raised until you set it again"}, report.Notes, "only the note on what unpack sets")
				p := report.Partitions[0]
				require.GreaterOrEqual(t, p.End, before)
				got := numbers(t, disk, l.dir)
				start := p.Start
				if name == "archive" {
					start = 0
				}
				for o := start; o < p.End; o++ {
					if name != "compaction" || o+3 >= p.End { // the latest value of each key survives
						require.Equal(t, fmt.Sprint(o), got[o], "before operation %d", n)
					}
				}
				if m.left > 0 {
					require.Greater(t, n, 5)
					return
				}
			}
		})
	}
}

func TestBackupEndsAtTheCut(t *testing.T) {
	l := startLog(t)
	l.append(5)
	s := &snapshot{head: backupfile.Head{Format: 1}, tree: l.disk, now: func() time.Time { return time.Unix(0, l.now()) }}
	require.NoError(t, s.take(t.Context()))
	l.append(2) // into the segment that the backup has open
	var out bytes.Buffer
	c := copier{snapshot: s, report: &Report{}, w: newWriter(&out, time.Unix(0, 0), concurrent.NewPace(0, time.Now), func(int64) {})}
	require.NoError(t, c.copy(t.Context()))
	require.EqualValues(t, 5, c.report.Partitions[0].End)
	require.NoError(t, s.close())
}

func TestAClockThatWasSetBackLosesNothing(t *testing.T) {
	l := startLog(t)
	l.append(5)
	archive, report, err := backUp(t, l.disk, func() time.Time { return time.Unix(0, 1) }, false)
	require.NoError(t, err)
	require.EqualValues(t, 5, report.Partitions[0].End)
	_, _, err = unpack(t, archive, false)
	require.NoError(t, err)
}

func TestBackupFailsIfALogNeverStopsRolling(t *testing.T) {
	l := startLog(t)
	l.append(1)
	m := &restless{l.disk, func() { l.append(10) }}
	_, _, err := backUp(t, m, func() time.Time { return time.Unix(0, l.now()) }, false)
	require.ErrorContains(t, err, "a topic, partition or segment was created")
}

// changed applies a change to the bytes of a file of the data directory.
func changed(t *testing.T, disk vfs.FS, name string, change func(b []byte)) {
	t.Helper()
	f, err := disk.OpenWrite(name)
	require.NoError(t, err)
	size, err := f.Size()
	require.NoError(t, err)
	b := make([]byte, size)
	_, err = f.ReadAt(b, 0)
	require.True(t, err == nil || errors.Is(err, io.EOF))
	change(b)
	_, err = f.WriteAt(b, 0)
	require.NoError(t, errors.Join(err, f.Close()))
}

// Guarantee: damage in a backup or its source is reported.
func TestDamageIsReportedAndCopiedOnlyIfAllowed(t *testing.T) {
	clock := func() time.Time { return time.Unix(0, math.MaxInt64/2) }
	for name, c := range map[string]struct {
		file string
		pos  int64
	}{
		"sealed":      {"00000000000000000000-0.wal", 100},
		"last":        {"00000000000000000024-3.wal", 10},
		"last header": {"00000000000000000024-3.wal", 0},
	} {
		t.Run(name, func(t *testing.T) {
			l := startLog(t)
			l.append(28)
			l.append(2) // these frames prove that the earlier ones were durable
			file := path.Join(l.dir, c.file)
			changed(t, l.disk, file, func(b []byte) { b[c.pos] ^= 0x40 })
			_, _, err := backUp(t, l.disk, clock, false)
			var damage *Damage
			require.ErrorAs(t, err, &damage)
			require.Equal(t, file, damage.File)
			require.LessOrEqual(t, damage.Pos, c.pos)
			require.Greater(t, damage.Pos+100, c.pos)
			archive, report, err := backUp(t, l.disk, clock, true)
			require.NoError(t, err)
			require.Equal(t, []Damage{*damage}, report.Damage)
			_, _, err = unpack(t, archive, false)
			require.ErrorContains(t, err, "--allow-damage")
			disk, report, err := unpack(t, archive, true)
			require.NoError(t, err)
			require.Len(t, report.Damage, 1)
			got, err := storage.Check(vfs.Folder(disk, "stage"), l.dir, nil)
			require.NoError(t, err)
			require.Len(t, got.Damage, 1, "it is still there")
		})
	}
}

func TestAMissingSegmentAndAMissingPartitionAreDamage(t *testing.T) {
	l := startLog(t)
	l.append(30)
	require.NoError(t, l.disk.Remove(path.Join(l.dir, "00000000000000000000-0.wal")))
	clock := func() time.Time { return time.Unix(0, l.now()) }
	_, _, err := backUp(t, l.disk, clock, false)
	require.ErrorContains(t, err, "the file is missing")
	archive, _, err := backUp(t, l.disk, clock, true)
	require.NoError(t, err)
	_, _, err = unpack(t, archive, true)
	require.NoError(t, err)

	mem := vfs.NewMem()
	settings, err := catalog.SettingsOf(nil, nil)
	require.NoError(t, err)
	topic := catalog.Topic{Name: "t", ID: 0xaa, Made: 1, Settings: settings}
	require.NoError(t, mem.MkdirAll(catalog.Root))
	require.NoError(t, topic.Make(mem, catalog.Dir("t", 0xaa)))
	_, _, err = backUp(t, mem, clock, false)
	require.ErrorContains(t, err, "the directory is missing")
}

func TestATornTailIsLeftOut(t *testing.T) {
	l := startLog(t)
	l.append(28)
	last := path.Join(l.dir, "00000000000000000024-3.wal")
	changed(t, l.disk, last, func(b []byte) { // the last frame, which nothing proves durable
		end, _, err := newest(bytes.NewReader(b), int64(len(b)))
		require.NoError(t, err)
		b[end-1] ^= 1
	})
	archive, report, err := backUp(t, l.disk, func() time.Time { return time.Unix(0, l.now()) }, false)
	require.NoError(t, err)
	require.EqualValues(t, 27, report.Partitions[0].End)
	require.Len(t, report.Notes, 1)
	_, _, err = unpack(t, archive, false)
	require.NoError(t, err)
}
