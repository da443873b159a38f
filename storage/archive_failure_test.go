package storage

import (
	"math"
	"path"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

var expiringArchive = LogOptions{Archive: true, ArchiveBytes: 1}

func TestSegmentThatCannotMoveIsReadableAndMovesLater(t *testing.T) {
	disk := newHookedDisk(vfs.NewMem())
	l := markedHistory(t, disk)
	disk.fail(vfs.OpRename, walSuffix)
	retainBefore(t, l, 7)
	require.Len(t, namesEnding(t, l.fs, archiveDir, walSuffix), 2)
	require.Len(t, historyFrames(t, l, 0, 1<<20), 8)

	disk.heal()
	for range 2 {
		_, err := l.RetainArchive()
		require.NoError(t, err)
		require.Len(t, namesEnding(t, l.fs, archiveDir, walSuffix), 3)
		require.EqualValues(t, 3, l.store.Stats().Archived)
	}
}

func TestSegmentThatExpiresBeforeItHasMovedIsDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newHookedDisk(vfs.NewMem())
		l := markedHistory(t, disk)
		disk.fail(vfs.OpRename, walSuffix)
		retainBefore(t, l, 7)
		l.SetOptions(expiringArchive)
		removed, err := l.RetainArchive()
		require.NoError(t, err)
		require.Equal(t, 3, removed)
		require.Empty(t, l.unmoved)
		synctest.Wait() // background work may hold a removed segment
		require.Len(t, namesEnding(t, l.fs, ".", walSuffix), len(l.segments()))

		l = reopenedLog(t, disk.mem, LogOptions{})
		require.Empty(t, namesEnding(t, l.fs, archiveDir, ""), "the next start removes the index, which had moved")
	})
}

func TestArchiveKeepsASegmentThatTheLogCouldNotDrop(t *testing.T) {
	disk := newHookedDisk(vfs.NewMem())
	l := markedHistory(t, disk)
	disk.fail(vfs.OpCreate, manifestName)
	_, err := l.Retain(0, 1, 7)
	require.ErrorIs(t, err, syscall.EIO)

	disk.heal()
	l.SetOptions(expiringArchive)
	removed, err := l.RetainArchive()
	require.NoError(t, err)
	require.Equal(t, 2, removed)
	require.Len(t, readAll(t, l, 2, 1<<20), 2)
}

func TestArchiveThatCannotBeWrittenRemovesNothing(t *testing.T) {
	disk := newHookedDisk(vfs.NewMem())
	l := markedHistory(t, disk)
	l.SetOptions(expiringArchive)
	disk.fail(vfs.OpCreate, archiveName)
	_, err := l.RetainArchive()
	require.ErrorIs(t, err, syscall.EIO)

	disk.heal()
	retainBefore(t, l, 7) // writes ARCHIVE
	listed, _, err := l.readArchive()
	require.NoError(t, err)
	require.Empty(t, listed.Removing)
	require.Len(t, historyFrames(t, l, 0, 1<<20), 8)
}

func TestArchiveForgetsDeletionsOnceTheyAreDurable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := markedHistory(t, vfs.NewMem())
		for _, offset := range []uint64{1, 2} {
			_, err := l.Trim(offset, math.MaxUint64, false)
			require.NoError(t, err)
			synctest.Wait() // background work may hold a removed segment
			listed, _, err := l.readArchive()
			require.NoError(t, err)
			require.Len(t, listed.Removing, 1)
		}
	})
}

func TestReadOnlyOrClosedLogRemovesNothing(t *testing.T) {
	disk := vfs.NewMem()
	l := markedHistory(t, disk)
	require.NoError(t, l.fs.Remove(l.segments()[1].walName()))
	l = reopenedLog(t, disk, expiringArchive)
	removed, err := l.Retain(0, 1, math.MaxUint64)
	require.NoError(t, err)
	expired, err := l.RetainArchive()
	require.NoError(t, err)
	require.Zero(t, removed+expired)

	require.NoError(t, l.Close())
	_, err = l.Retain(0, 1, math.MaxUint64)
	require.ErrorIs(t, err, ErrClosed)
	_, err = l.RetainArchive()
	require.ErrorIs(t, err, ErrClosed)
}

func TestLogDoesNotOpenWithoutAnArchiveListThatMayBeIntact(t *testing.T) {
	mem := vfs.NewMem()
	l := markedHistory(t, mem)
	disk := newHookedDisk(mem.CrashClean())
	disk.fail(vfs.OpOpen, archiveName)
	_, _, err := openStore(t, disk, newClock()).OpenLog(testDir, LogOptions{})
	require.ErrorIs(t, err, syscall.EIO)

	require.NoError(t, sealed.Write(l.fs, archiveName, "archive", manifestVersion+1, nil))
	_, _, err = openStore(t, mem.CrashClean(), newClock()).OpenLog(testDir, LogOptions{})
	require.ErrorIs(t, err, sealed.ErrNewer)
}

func TestArchiveHasVersion2OnlyWithACompactedSegment(t *testing.T) {
	l := markedHistory(t, vfs.NewMem())
	_, version, err := sealed.ReadEither(l.fs, archiveName, "archive", manifestVersion)
	require.NoError(t, err)
	require.EqualValues(t, 1, version)

	l.SetOptions(LogOptions{})
	putSegments(t, l, "a a")
	compact(t, l, CompactOptions{})
	l.SetOptions(LogOptions{Archive: true})
	retainBefore(t, l, math.MaxUint64)
	_, version, err = sealed.ReadEither(l.fs, archiveName, "archive", manifestVersion)
	require.NoError(t, err)
	require.EqualValues(t, 2, version)
}

func TestRecordedDamageOfTheArchiveIsReportedOnceAfterARestart(t *testing.T) {
	disk := vfs.NewMem()
	l := markedHistory(t, disk)
	first, second := l.inArchive()[0], l.inArchive()[1]
	flip(t, l.fs, first.walName(), first.sealed.Load().size-1, 0)
	edit(t, l.fs, second.walName(), func(f vfs.File) { require.NoError(t, f.Truncate(second.sealed.Load().size-1)) })
	for _, s := range l.inArchive() {
		_, err := l.checkArchived(s.id)
		require.NoError(t, err)
	}
	require.NoError(t, l.fs.Remove(second.walName()))
	retainBefore(t, l, 7) // writes ARCHIVE

	_, l, report := testLog(t, disk.CrashClean(), newClock(), LogOptions{})
	require.Len(t, report.Damage, 2)
	require.Len(t, l.inArchive()[0].damaged(), 1)
	require.Len(t, l.inArchive()[1].damaged(), 1)
}

func readWhole(t *testing.T, disk vfs.FS, name string) []byte {
	t.Helper()
	info, err := disk.Stat(name)
	require.NoError(t, err)
	data := make([]byte, info.Size)
	edit(t, disk, name, func(f vfs.File) { _, err = f.ReadAt(data, 0) })
	require.NoError(t, err)
	return data
}

func TestUnlistedFileOfTheArchiveIsAdoptedOnlyIfItIsIntactAndNew(t *testing.T) {
	original := vfs.NewMem()
	l := markedHistory(t, original)
	archived, kept := l.inArchive()[0], l.segments()[0]
	ofArchived, ofKept := readWhole(t, l.fs, archived.walName()), readWhole(t, l.fs, kept.walName())
	for name, c := range map[string]struct {
		base, id  uint64
		data      []byte
		listsLost bool
	}{
		"the list is intact": {kept.base, 99, ofKept, false},
		"no frame":           {kept.base, 99, []byte("not a frame"), true},
		"incomplete":         {kept.base, 99, ofKept[:len(ofKept)-1], true},
		"also in the log":    {kept.base, kept.id, ofKept, true},
		"archived already":   {archived.base, 99, ofArchived, true},
	} {
		t.Run(name, func(t *testing.T) {
			disk := original.CrashClean()
			dir, stray := vfs.Folder(disk, testDir), stem(c.base, c.id)+walSuffix
			require.NoError(t, sealed.WriteFile(dir, path.Join(archiveDir, stray), c.data))
			if c.listsLost {
				require.NoError(t, dir.Remove(archiveName))
			}
			_, l, _ := testLog(t, disk, newClock(), LogOptions{})
			require.Equal(t, []string{stray}, namesEnding(t, dir, QuarantineDir, ""))
			require.Len(t, l.inArchive(), 2)
			require.Len(t, historyFrames(t, l, 0, 1<<20), 8)
			listed, _, err := l.readArchive()
			require.NoError(t, err)
			require.Len(t, listed.Segments, 2)
		})
	}
}

func TestReadOnlyLogLeavesItsArchiveAsItFoundIt(t *testing.T) {
	disk := vfs.NewMem()
	l := markedHistory(t, disk)
	require.NoError(t, sealed.WriteFile(l.fs, path.Join(archiveDir, stem(0, 99)+walSuffix), []byte("stray")))
	require.NoError(t, l.fs.Remove(l.segments()[1].walName()))
	l = reopenedLog(t, disk, LogOptions{})
	require.Len(t, l.inArchive(), 2)
	require.Len(t, namesEnding(t, l.fs, archiveDir, walSuffix), 3)
}
