package storage

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// saveManifestOf returns a function that puts the present manifest of a log on a disk.
func saveManifestOf(t *testing.T, l *Log) (restore func(disk vfs.FS)) {
	body, version, err := sealed.ReadEither(l.fs, manifestName, "manifest", manifestVersion)
	require.NoError(t, err)
	return func(disk vfs.FS) {
		require.NoError(t, sealed.Write(vfs.Folder(disk, testDir), manifestName, "manifest", version, body))
	}
}

func TestIncompleteFileIsNoSuccessor(t *testing.T) {
	original := vfs.NewMem()
	_, l, _ := testLog(t, original, newClock(), LogOptions{})
	putSegments(t, l, "a a b c", "d")
	outdate := saveManifestOf(t, l)
	compact(t, l, CompactOptions{})
	noOrphans(t, original, l, "compacted")
	successor := l.segments()[0]
	size, lastFrame := successor.sealed.Load().size, markBefore(t, l, 4).pos
	for name, change := range map[string]func(f vfs.File) error{
		"empty":                  func(f vfs.File) error { return f.Truncate(0) },
		"without its last frame": func(f vfs.File) error { return f.Truncate(lastFrame) },
		"too long":               func(f vfs.File) error { return f.Truncate(size + 1) },
		"damaged": func(f vfs.File) error {
			_, err := f.WriteAt([]byte("?"), lastFrame-1)
			return err
		},
	} {
		disk := original.CrashClean()
		outdate(disk)
		edit(t, disk, successor.path(), func(f vfs.File) { require.NoError(t, change(f)) })
		_, _, report := testLog(t, disk, newClock(), LogOptions{})
		require.True(t, report.ReadOnly, name)
		require.Contains(t, report.Reason, "offsets [0, 4), is missing", name)
	}
}

func TestOnlyTheNewestVersionSucceedsAMissingSegment(t *testing.T) {
	disk := vfs.NewMem()
	_, l, _ := testLog(t, disk, newClock(), LogOptions{})
	putSegments(t, l, "a a b c", "d")
	outdate := saveManifestOf(t, l)
	compact(t, l, CompactOptions{})
	older := l.segments()[0].walName()
	olderFrames := readWhole(t, l.fs, older)
	putSegments(t, l, "b")
	compact(t, l, CompactOptions{})
	noOrphans(t, disk, l, "compacted")
	require.NoError(t, sealed.WriteFile(l.fs, older, olderFrames))

	outdated := disk.CrashClean()
	outdate(outdated)
	_, again, report := testLog(t, outdated, newClock(), LogOptions{})
	require.Equal(t, []string{older}, report.SetAside)
	require.Equal(t, rawFrames(t, l), rawFrames(t, again))
	want, got := *l.segments()[0].sealed.Load(), *again.segments()[0].sealed.Load()
	require.Equal(t, want, got)

	require.NoError(t, l.fs.Remove(l.segments()[0].walName()))
	_, _, report = testLog(t, disk.CrashClean(), newClock(), LogOptions{})
	require.True(t, report.ReadOnly, "an older version would bring back replaced messages")
}

func TestMergedSuccessorMayHaveLostTheFramesOfItsFirstParts(t *testing.T) {
	disk := vfs.NewMem()
	l, now, passed := aged(t, disk, LogOptions{})
	putSegments(t, l, "a", "b", "c -d e")
	compact(t, l, CompactOptions{})
	outdate := saveManifestOf(t, l)
	require.Equal(t, 2, compact(t, l, merging).Merged)
	putSegments(t, l, "a b")
	compact(t, l, CompactOptions{})
	require.EqualValues(t, 3, rawFrames(t, l)[0].Index())
	noOrphans(t, disk, l, "compacted")

	outdated := disk.CrashClean()
	outdate(outdated)
	_, again, report := testLog(t, outdated, newClock(), LogOptions{})
	require.False(t, report.ReadOnly, report.String())
	require.Equal(t, rawFrames(t, l), rawFrames(t, again))
	require.EqualValues(t, 1, again.segments()[0].firstIndex)

	pass(now, passed, 48*time.Hour)
	compact(t, again, CompactOptions{}) // its grace period begins again
	require.EqualValues(t, 1, compact(t, again, CompactOptions{Now: now.Load()}).Tombstones)
}

func TestSuccessorOfAnArchivedSegmentIsNotArchivedAgain(t *testing.T) {
	disk := vfs.NewMem()
	_, l, _ := testLog(t, disk, newClock(), LogOptions{Archive: true})
	putSegments(t, l, "a", "b b", "c")
	outdate := saveManifestOf(t, l)
	compact(t, l, CompactOptions{})
	outdate(disk)
	l = reopenedLog(t, disk, LogOptions{Archive: true})
	_, err := l.Trim(1, 9, false)
	require.NoError(t, err)
	l.SetOptions(expiringArchive)
	_, err = l.RetainArchive()
	require.NoError(t, err)
	retainBefore(t, l, 4)
	require.False(t, slices.ContainsFunc(l.inArchive(), func(s *segment) bool { return s.gaps }))
}

func TestRecoverySavesTheSuccessorsThatItFinds(t *testing.T) {
	disk := vfs.NewMem()
	s, l, _ := testLog(t, disk, newClock(), LogOptions{})
	putSegments(t, l, "a a b c", "d")
	require.NoError(t, l.Close()) // a clean close leaves recovery no other reason to write the manifest
	l, _, err := s.OpenLog(testDir, LogOptions{})
	require.NoError(t, err)
	outdate := saveManifestOf(t, l)
	require.Positive(t, compact(t, l, CompactOptions{}).Rewritten)

	disk = disk.CrashClean()
	outdate(disk)
	testLog(t, disk, newClock(), LogOptions{})
	report, err := Check(disk.CrashClean(), testDir, nil)
	require.NoError(t, err)
	require.True(t, report.OK(), "%+v", report.Damage)
}
