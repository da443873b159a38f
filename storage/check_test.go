package storage

import (
	"encoding/json"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/ends"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/scan"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// storedLog is the disk of a stopped store. Its log has three segments of four equal frames, each with one message.
type storedLog struct {
	*vfs.Mem
	t     *testing.T
	frame int64     // size of each frame
	wals  [3]string // paths of the segments
	early []byte    // the manifest before the first segment was sealed
}

func inLogDir(names ...string) string { return path.Join(testDir, path.Join(names...)) }

func indexNameOf(wal string) string { return strings.TrimSuffix(wal, walSuffix) + idxSuffix }

// quietLog opens the log in a store that does nothing in the background.
func quietLog(t *testing.T, disk vfs.FS, o LogOptions) (*Log, Report) {
	t.Helper()
	s, err := tryStore(t, disk, StoreOptions{Now: newClock().now, WriteBehindInterval: time.Hour, ParallelSyncs: -1})
	require.NoError(t, err)
	l, report, err := s.OpenLog(testDir, o)
	require.NoError(t, err)
	return l, report
}

func newStoredLog(t *testing.T, closed bool) *storedLog {
	s := &storedLog{Mem: vfs.NewMem(), t: t}
	l, _ := quietLog(t, s.Mem, LogOptions{})
	for i := range s.wals {
		require.NoError(t, l.Seal())
		durably(t, l, 4)
		s.wals[i], s.frame = l.active.path(), l.writtenMark().pos/4
		if i == 0 {
			s.early = s.read(inLogDir(manifestName))
		}
	}
	if closed {
		require.NoError(t, l.Close())
	}
	s.Mem = s.CrashClean()
	return s
}

func (s *storedLog) read(name string) []byte {
	s.t.Helper()
	b, err := sealed.ReadFile(s.Mem, name)
	require.NoError(s.t, err)
	return b
}

// put creates or replaces a file.
func (s *storedLog) put(name string, content []byte) {
	s.t.Helper()
	require.NoError(s.t, ignoreMissing(s.Remove(name)))
	require.NoError(s.t, sealed.WriteFile(s.Mem, name, content))
}

func (s *storedLog) remove(names ...string) {
	s.t.Helper()
	for _, name := range names {
		require.NoError(s.t, s.Remove(name))
	}
}

func (s *storedLog) truncate(segment int, size int64) {
	edit(s.t, s.Mem, s.wals[segment], func(f vfs.File) { require.NoError(s.t, f.Truncate(size)) })
}

func (s *storedLog) overwrite(segment int, pos int64, b []byte) {
	edit(s.t, s.Mem, s.wals[segment], func(f vfs.File) {
		_, err := f.WriteAt(b, pos)
		require.NoError(s.t, err)
	})
}

// damageFrame changes a bit in the body of a frame.
func (s *storedLog) damageFrame(segment int, frame int64) {
	flip(s.t, s.Mem, s.wals[segment], frame*s.frame+s.frame/2, 0)
}

func (s *storedLog) zeroLastFrame(segment int) {
	s.overwrite(segment, 3*s.frame, make([]byte, s.frame))
}

func (s *storedLog) restoreEarlyManifest() { s.put(inLogDir(manifestName), s.early) }

func (s *storedLog) editManifest(change func(*manifest.Manifest)) {
	m := savedManifest(s.t, s.Mem)
	change(&m)
	body, err := json.Marshal(&m)
	require.NoError(s.t, err)
	s.put(inLogDir(manifestName), sealed.Encode(manifest.Kind, Version, body))
}

func savedManifest(t *testing.T, disk vfs.FS) (m manifest.Manifest) {
	t.Helper()
	body, _, err := sealed.Read(disk, inLogDir(manifestName), manifest.Kind, manifest.Version)
	require.NoError(t, err)
	require.NoError(t, m.Decode(body))
	return m
}

func (s *storedLog) check() CheckReport {
	s.t.Helper()
	report, err := Check(s.Mem, testDir, nil)
	require.NoError(s.t, err)
	return report
}

func (s *storedLog) open() (*Log, Report) {
	s.t.Helper()
	return quietLog(s.t, s.Mem, LogOptions{Durable: true})
}

func TestCheckCountsAnIntactLog(t *testing.T) {
	for _, closed := range []bool{false, true} {
		s := newStoredLog(t, closed)
		require.Equal(t, CheckReport{Segments: 3, Frames: 12, Records: 12, Bytes: 12 * s.frame}, s.check())
	}
}

func TestCheckReportsProgressWithinASegment(t *testing.T) {
	disk := vfs.NewMem()
	l, _ := quietLog(t, disk, LogOptions{})
	appendRun(t, l, runOf(t, 6, 1, scan.WindowStep/4, 0))
	size, _ := l.Size()
	require.NoError(t, l.Close())
	var steps []int64
	_, err := Check(disk, testDir, func(bytes int64) { steps = append(steps, bytes) })
	require.NoError(t, err)
	require.Equal(t, []int64{size / 6 * 4, size / 6 * 2}, steps)
}

func TestCheckLocatesDamage(t *testing.T) {
	for name, c := range map[string]struct {
		closed   bool
		change   func(*storedLog)
		segment  int
		frame    int64
		from, to uint64
		kind     string
	}{
		"frame of a sealed segment":      {change: func(s *storedLog) { s.damageFrame(1, 1) }, segment: 1, frame: 1, from: 5, to: 6},
		"last frame of a sealed segment": {change: func(s *storedLog) { s.damageFrame(1, 3) }, segment: 1, frame: 3, from: 7, to: 8},
		"last frame of a closed log":     {closed: true, change: func(s *storedLog) { s.damageFrame(2, 3) }, segment: 2, frame: 3, from: 11, to: 12},
		"last durable frame":             {change: func(s *storedLog) { s.damageFrame(2, 3) }, segment: 2, frame: 3, from: 11, to: 12},
		"missing segment":                {change: func(s *storedLog) { s.remove(s.wals[1]) }, segment: 1, from: 4, to: 8, kind: "missing"},
		"missing last segment":           {closed: true, change: func(s *storedLog) { s.remove(s.wals[2]) }, segment: 2, from: 8, to: 12, kind: "missing"},
		"short sealed segment":           {change: func(s *storedLog) { s.truncate(0, 2*s.frame) }, frame: 2, from: 2, to: 4, kind: "file has"},
		"short closed log":               {closed: true, change: func(s *storedLog) { s.truncate(2, s.frame) }, segment: 2, frame: 1, from: 9, to: 12, kind: "file has"},
		"zeros in a sealed segment":      {change: func(s *storedLog) { s.zeroLastFrame(0) }, frame: 3, from: 3, to: 4, kind: "the manifest says 4"},
		"zeros for a durable frame":      {change: func(s *storedLog) { s.zeroLastFrame(2) }, segment: 2, frame: 3, from: 11, to: 12, kind: "12 was durable"},
		"gap before a newer file": {change: func(s *storedLog) {
			s.restoreEarlyManifest()
			s.remove(s.wals[1])
		}, segment: 2, from: 4, to: 8, kind: "does not follow"},
		"short newer file": {change: func(s *storedLog) {
			s.restoreEarlyManifest()
			s.truncate(2, 2*s.frame)
		}, segment: 2, frame: 2, from: 10, to: 12, kind: "12 was durable"},
		"checkpoint after the end": {closed: true, change: func(s *storedLog) {
			require.NoError(s.t, (&checkpointfile.File{Rest: nil}).Write(vfs.Folder(s.Mem, testDir), testDir, checkpointfile.Name(13)))
		}, segment: 2, frame: 4, from: 12, to: 12, kind: "13 was durable"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStoredLog(t, c.closed)
			c.change(s)
			report := s.check()
			require.False(t, report.OK())
			require.Len(t, report.Damage, 1)
			got := report.Damage[0]
			require.Contains(t, got.Kind, c.kind)
			require.Equal(t, CheckDamage{s.wals[c.segment], c.frame * s.frame, c.from, c.to, got.Kind}, got)
		})
	}
}

func TestCheckOnlyNotesWhatAStartCorrects(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*storedLog)
		note   string
		count  int
	}{
		"torn tail":     {func(s *storedLog) { s.overwrite(2, 4*s.frame, []byte("torn")) }, "a torn tail", 1},
		"missing index": {func(s *storedLog) { s.remove(indexNameOf(s.wals[0])) }, "does not exist", 1},
		"wrong index":   {func(s *storedLog) { flip(s.t, s.Mem, indexNameOf(s.wals[0]), 45, 0) }, "does not match its log", 1},
		"newer files":   {(*storedLog).restoreEarlyManifest, "not listed in a manifest", 2},
		"unfinished compaction": {func(s *storedLog) {
			s.put(inLogDir(stem(4, 99)+walSuffix), s.read(s.wals[1]))
		}, "not listed in a manifest", 1},
		"damaged checkpoint": {func(s *storedLog) { s.put(inLogDir(checkpointfile.Name(99)), []byte("garbage")) }, checkpointfile.Name(99), 1},
		"damaged chunk":      {func(s *storedLog) { s.put(inLogDir(checkpointfile.ChunkNames(1)[0]), []byte("garbage")) }, ".chunk", 1},
		"quarantine":         {func(s *storedLog) { require.NoError(s.t, s.MkdirAll(inLogDir(QuarantineDir))) }, "quarantine/", 1},
		"unfinished deletion": {change: func(s *storedLog) {
			s.editManifest(func(m *manifest.Manifest) { m.Removing, m.Segments = []uint64{m.Segments[0].ID}, m.Segments[1:] })
		}},
		"bytes after a sealed end": {change: func(s *storedLog) { s.overwrite(0, 4*s.frame, []byte("more")) }},
		"no ENDS":                  {change: func(s *storedLog) { s.remove(ends.Name) }},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStoredLog(t, false)
			c.change(s)
			report := s.check()
			require.Empty(t, report.Damage)
			require.Len(t, report.Notes, c.count)
			for _, note := range report.Notes {
				require.Contains(t, note, c.note)
			}
			l, opened := s.open()
			require.False(t, opened.ReadOnly, opened.Reason)
			require.EqualValues(t, 12, l.Written().Offset)
		})
	}
}

func TestCheckFindsFramesAppendedAfterAnOlderCleanClose(t *testing.T) {
	s := newStoredLog(t, true)
	older := s.read(inLogDir(manifestName))
	l, _ := s.open()
	durably(t, l, 2)
	s.Mem = s.CrashClean()
	s.put(inLogDir(manifestName), older)
	require.Empty(t, s.check().Damage)

	s.truncate(2, 5*s.frame)
	damage := s.check().Damage
	require.Len(t, damage, 1)
	require.Equal(t, CheckDamage{s.wals[2], 5 * s.frame, 13, 14, damage[0].Kind}, damage[0])
}

func TestCheckReportsDamagedListsAndRefusesNewerOnes(t *testing.T) {
	for name, kind := range map[string]string{manifestName: manifest.Kind, archiveName: "archive"} {
		s := newStoredLog(t, true)
		for _, content := range [][]byte{[]byte("garbage"), sealed.Encode(kind, Version, []byte("{"))} {
			s.put(inLogDir(name), content)
			damage := s.check().Damage
			require.Len(t, damage, 1)
			require.Equal(t, inLogDir(name), damage[0].File)
		}
		s.put(inLogDir(name), sealed.Encode(kind, manifestVersion+1, []byte("{}")))
		_, err := Check(s.Mem, testDir, nil)
		require.ErrorIs(t, err, sealed.ErrNewer)
	}
}

func TestCheckReadsEachSegmentOnceAtEveryStepOfArchiving(t *testing.T) {
	s := newStoredLog(t, true)
	requireCounts := func(archived, notes int) {
		t.Helper()
		report := s.check()
		require.Empty(t, report.Damage)
		require.EqualValues(t, 12, report.Frames)
		require.Equal(t, archived, report.Archived)
		require.Len(t, report.Notes, notes)
	}
	body, err := json.Marshal(manifest.Archive{Segments: savedManifest(t, s.Mem).Segments[:2]})
	require.NoError(t, err)
	s.put(inLogDir(archiveName), sealed.Encode("archive", Version, body))
	requireCounts(0, 0)

	s.editManifest(func(m *manifest.Manifest) { m.Segments = m.Segments[2:] })
	requireCounts(2, 2)

	require.NoError(t, s.MkdirAll(inLogDir(archiveDir)))
	for i, wal := range s.wals[:2] {
		s.wals[i] = inLogDir(archiveDir, path.Base(wal))
		require.NoError(t, s.Rename(wal, s.wals[i]))
		require.NoError(t, s.Rename(indexNameOf(wal), indexNameOf(s.wals[i])))
		requireCounts(2, 1-i)
	}
	s.damageFrame(1, 0)
	require.Equal(t, s.wals[1], s.check().Damage[0].File)
}

func TestCheckReadsFramesThatOnlyTheJournalHas(t *testing.T) {
	inBusyStore(t, 2, func(t *testing.T, b *busyStore) {
		report, err := Check(b.powerCut(), sharedDir(0), nil)
		require.NoError(t, err)
		require.Empty(t, report.Damage)
		require.EqualValues(t, b.logs[0].Written().Index, report.Frames)
	})
}

func TestCheckGivesTheEndOfZerosInAClosedLog(t *testing.T) {
	s := newStoredLog(t, true)
	s.zeroLastFrame(2)
	require.EqualValues(t, 12, s.check().Damage[0].To)
}

func TestCheckFindsDamageAfterAnOlderCleanClose(t *testing.T) {
	s := newStoredLog(t, true)
	older := s.read(inLogDir(manifestName))
	l, _ := s.open()
	durably(t, l, 3)
	s.Mem = s.CrashClean()
	s.put(inLogDir(manifestName), older)
	s.damageFrame(2, 5)
	checked := s.check()
	_, report := s.open()
	require.Len(t, report.Damage, 1)
	require.False(t, checked.OK(), "%+v", checked)
}

func TestCheckFindsDamageInAFileNewerThanTheManifest(t *testing.T) {
	s := newStoredLog(t, false)
	s.restoreEarlyManifest()
	s.damageFrame(1, 1)
	checked := s.check()
	_, report := s.open()
	require.Len(t, report.Damage, 1)
	require.False(t, checked.OK(), "%+v", checked)
}

func TestCheckFindsNoDamageAfterAPowerLossDuringATruncation(t *testing.T) {
	s := newStoredLog(t, false)
	s.remove(ends.Name) // the truncation has lowered the end in it
	s.editManifest(func(m *manifest.Manifest) { m.CutTo = &s.frame })
	s.overwrite(2, s.frame, make([]byte, s.frame))
	// An intact frame after the hole says that the frame in the hole was durable.
	last := protocol.Frame(s.read(s.wals[2])[3*s.frame : 4*s.frame])
	stamp := protocol.Stamp{Timestamp: last.Header().Timestamp(), Offset: 11, Index: 12, Term: last.Term(), SettledLag: 1}
	stamp.Apply(last)
	s.overwrite(2, 3*s.frame, last)

	report := s.check()
	require.Empty(t, report.Damage)
	require.Len(t, report.Notes, 1)
	require.Contains(t, report.Notes[0], "truncation")

	current := s.read(inLogDir(manifestName))
	s.remove(inLogDir(manifestName))
	s.put(inLogDir(manifestName+".prev"), current)
	require.NotEmpty(t, s.check().Damage, "the truncation in a previous manifest may have been completed long ago")
	s.put(inLogDir(manifestName), current)

	s.damageFrame(2, 0)
	require.NotEmpty(t, s.check().Damage, "the first frame stays")
}
