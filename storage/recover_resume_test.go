package storage

import (
	"io/fs"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/ends"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestIndexOfAReopenedLogEqualsOneBuiltFromItsFrames(t *testing.T) {
	s := &storedLog{Mem: vfs.NewMem(), t: t}
	for range 3 {
		l, _ := s.open()
		appendRun(t, l, runOf(t, 5, 1, index.BlockBytes/4, 0))
		require.NoError(t, l.Close())
		require.NoError(t, l.store.Close())
		require.Empty(t, s.check().Notes)
	}
}

func TestRecoveryRemovesAScanPointThatItCannotUse(t *testing.T) {
	s := newStoredLog(t, false)
	s.put(testScanPoint, []byte("garbage"))
	s.open()
	_, err := s.Stat(testScanPoint)
	require.ErrorIs(t, err, fs.ErrNotExist)
}

func TestTornBytesBeforeAnEmptyNewerFileAreNoDamage(t *testing.T) {
	s := newStoredLog(t, false)
	s.overwrite(2, 4*s.frame, []byte("torn"))
	s.put(inLogDir(stem(12, 50)+walSuffix), nil)
	l, report := s.open()
	require.False(t, report.ReadOnly, report.Reason)
	require.Empty(t, report.Damage)
	require.EqualValues(t, 12, l.Sealed())
	durably(t, l, 1)
	require.Len(t, readAll(t, l, 0, 1<<20), 13)
}

func TestNewerFileOverridesTheCleanCloseOfAnOlderManifest(t *testing.T) {
	s := newStoredLog(t, true)
	older := s.read(inLogDir(manifestName))
	l, _ := s.open()
	require.NoError(t, l.Seal())
	durably(t, l, 4) // as large as the segment that was closed
	s.Mem = s.CrashClean()
	s.put(inLogDir(manifestName), older)
	s.remove(ends.Name)
	l, _ = s.open()
	require.Equal(t, End{16, 16}, l.Written())
}

func TestPreviousManifestHasNoTermsForItsLastSegment(t *testing.T) {
	s := newStoredLog(t, true)
	s.editManifest(func(m *manifest.Manifest) {
		m.Replica = &manifest.Replica{Terms: []manifest.TermStart{{Index: 1, Term: 1}, {Index: 11, Term: 5}}, UpTo: 12}
	})
	s.put(inLogDir(manifestName+".prev"), s.read(inLogDir(manifestName)))
	s.remove(inLogDir(manifestName))
	r, _, err := openStore(t, s.Mem, newClock()).OpenReplica(testDir, LogOptions{}, func() {})
	require.NoError(t, err)
	require.EqualValues(t, 1, r.TermAt(12), "the frames of term 5 were truncated and replaced")
}

func TestDamageThatAReaderFoundIsReportedAtTheNextStart(t *testing.T) {
	s := newStoredLog(t, true)
	s.damageFrame(0, 1)
	l, report := s.open()
	require.Empty(t, report.Damage)
	around(t, l, 0)
	durably(t, l, 1)
	require.NoError(t, l.Close())
	s.Mem = s.CrashClean()
	l, report = s.open()
	require.True(t, report.Clean)
	require.Equal(t, [][2]uint64{{1, 2}}, lostOffsets(report.Damage))
	around(t, l, 0)
	require.Zero(t, l.store.Stats().Errors, "it is not new")
}
