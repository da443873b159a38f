package storage

import (
	"io"
	"math/rand/v2"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// sectionFrom returns a section of about limit bytes. It is released when the test ends.
func sectionFrom(t *testing.T, l *Log, offset uint64, limit int64) *Section {
	t.Helper()
	c, err := l.Seek(offset)
	require.NoError(t, err)
	s, err := l.Next(&c, protocol.NoStop, limit)
	require.NoError(t, err)
	t.Cleanup(s.Release)
	return &s
}

func requireCorrupt(t *testing.T, err error, from, to uint64) {
	t.Helper()
	var bad *CorruptError
	require.ErrorAs(t, err, &bad)
	require.Equal(t, [2]uint64{from, to}, [2]uint64{bad.From, bad.To})
}

// verifiedLog returns an open log whose segments have all been read, so that it takes them for intact.
func verifiedLog(t *testing.T) (*storedLog, *Log) {
	s := newStoredLog(t, true)
	l, _ := s.open()
	require.Len(t, readAll(t, l, 0, 1<<20), 12)
	return s, l
}

func TestFrameReaderReportsAMissingSegmentAsDamage(t *testing.T) {
	s := newStoredLog(t, true)
	s.remove(s.wals[1])
	l, _ := s.open()
	_, err := l.ReadFrame(6, nil)
	requireCorrupt(t, err, 4, 8)
	f, err := l.ReadFrame(9, nil)
	require.NoError(t, err)
	offset, err := l.SeekTime(int64(f.Header().Timestamp()) - 1)
	require.NoError(t, err)
	require.EqualValues(t, 8, offset)

	f, err = l.ReadFrame(4, nil)
	require.NoError(t, err)
	offset, err = l.SeekTime(int64(f.Header().Timestamp()) + 1)
	require.NoError(t, err)
	require.EqualValues(t, 4, offset, "the reader then meets the damage")
}

func TestFrameReaderNeverReturnsAValidFrameFromTheWrongPlace(t *testing.T) {
	for _, source := range []int64{0, 3} {
		for _, byIndex := range []bool{false, true} {
			s, l := verifiedLog(t)
			s.overwrite(1, 2*s.frame, s.read(s.wals[1])[source*s.frame:][:s.frame])
			r := l.FrameReader()
			_, err := r.Offset(6)
			if byIndex {
				_, err = r.Read(7)
			}
			require.Error(t, err)
			r.Close()
		}
	}
}

func TestZerosInAnOpenSegmentAreRecordedAndReportedOnce(t *testing.T) {
	s, l := verifiedLog(t)
	s.zeroLastFrame(1)
	for range 2 {
		_, err := l.ReadFrame(8, nil)
		requireCorrupt(t, err, 7, 8)
		require.Equal(t, 1, l.Damaged())
		require.EqualValues(t, 1, l.store.Stats().Errors)
	}
	values, damage := around(t, l, 0)
	require.Len(t, values, 11)
	require.Equal(t, [][2]uint64{{7, 8}}, damage)

	require.NoError(t, l.Seal())
	require.Equal(t, damage, lostOffsets(savedManifest(t, s.Mem).Damage))
}

func TestLaterDamageInABlockIsRecordedBesideTheEarlier(t *testing.T) {
	s, l := verifiedLog(t)
	for _, frame := range []uint64{2, 0} {
		s.damageFrame(1, int64(frame))
		_, err := l.ReadFrame(5+frame, nil)
		requireCorrupt(t, err, 4+frame, 5+frame)
	}
	values, damage := around(t, l, 0)
	require.Len(t, values, 10)
	require.Equal(t, [][2]uint64{{4, 5}, {6, 7}}, damage)
}

func TestWrongRecordCountOfTheLastFrameIsDamage(t *testing.T) {
	s, l := verifiedLog(t)
	header := protocol.HeaderOf(s.read(s.wals[1])[3*s.frame:])
	header.SetRecordCount(2)
	s.overwrite(1, 3*s.frame, header[:])
	c, err := l.Seek(7)
	require.NoError(t, err)
	_, err = l.Next(&c, protocol.NoStop, 1)
	requireCorrupt(t, err, 7, 8)
}

func TestWrongOffsetInAHeaderIsDamage(t *testing.T) {
	s, l := verifiedLog(t)
	header := protocol.HeaderOf(s.read(s.wals[1])[s.frame:])
	header.SetOffset(6)
	s.overwrite(1, s.frame, header[:])
	require.Equal(t, 2*s.frame, placeOfFrame(t, l, 6))
	_, damage := around(t, l, 0)
	require.Equal(t, [][2]uint64{{5, 6}}, damage)
}

func TestDamagedControlRecordIsSkippedWithoutAnError(t *testing.T) {
	disk := vfs.NewMem()
	l, _ := quietLog(t, disk, LogOptions{})
	durably(t, l, 1)
	pos := l.writtenMark().pos
	_, err := appendControl(l, protocol.AppendControl(nil, protocol.ControlNoop, nil, nil), false)
	require.NoError(t, err)
	durably(t, l, 2)
	disk = disk.CrashClean()
	flip(t, disk, walOf(t, disk, 0), pos+protocol.HeaderSize, 0)
	l, report := quietLog(t, disk, LogOptions{})
	require.Equal(t, [][2]uint64{{1, 1}}, lostOffsets(report.Damage))
	require.Len(t, readAll(t, l, 0, 1<<20), 3)
}

func TestSectionKnowsWhetherItsSegmentHasCompressedFrames(t *testing.T) {
	disk := vfs.NewMem()
	l, _ := quietLog(t, disk, LogOptions{})
	durably(t, l, 1)
	require.NoError(t, l.Seal())
	plain := runOf(t, 1, 1, 8<<10, 0).Bytes
	compressed, ok := protocol.AppendLZ4(nil, plain, nil)
	require.True(t, ok)
	appendRun(t, l, protocol.Run{Bytes: compressed, Records: 1})
	requireFlags := func() {
		for offset, want := range []bool{false, true, false} {
			s := sectionFrom(t, l, uint64(offset), 1)
			require.Equal(t, want, s.MayHaveLZ4())
			require.False(t, s.MayHaveKafka())
		}
	}
	requireFlags()
	l, _ = quietLog(t, disk.CrashClean(), LogOptions{})
	requireFlags()
}

func TestExcerptOfACompressedFrameWithOneRecordIsTheWholeFrame(t *testing.T) {
	l, _ := quietLog(t, vfs.NewMem(), LogOptions{})
	plain := protocol.Frame(runOf(t, 1, 1, 8<<10, 0).Bytes)
	compressed, ok := protocol.AppendCompressed(nil, plain)
	require.True(t, ok)
	appendRun(t, l, protocol.Run{Bytes: compressed, Records: 1})
	section, r := sectionFrom(t, l, 0, 1), l.FrameReader()
	defer r.Close()
	for range 2 { // the second round finds it in the cache
		f, err := section.Excerpt(0, 1, make([]byte, section.Size))
		require.NoError(t, err)
		require.Equal(t, plain.Body(), f.Body())
		f, err = r.Excerpt(0)
		require.NoError(t, err)
		require.Equal(t, plain.Body(), f.Body())
	}
	require.NoError(t, l.Close())
	require.Empty(t, l.store.decompressed.byKey)
}

func TestExcerptRefusesSeveralFramesAndAShortFile(t *testing.T) {
	s, l := verifiedLog(t)
	several, last := sectionFrom(t, l, 0, 1<<20), sectionFrom(t, l, 3, 1)
	_, err := several.Excerpt(0, 1, make([]byte, several.Size))
	requireCorrupt(t, err, 0, 1)
	s.truncate(0, 4*s.frame-1)
	_, err = last.Excerpt(3, 4, make([]byte, last.Size))
	require.ErrorIs(t, err, io.EOF)
}

func TestClosingALogLeavesTheCachedDataOfOthers(t *testing.T) {
	l := newBatchLog(t, 1)
	_, err := l.excerpt(t, 0, 1)
	require.NoError(t, err)
	rng := rand.New(rand.NewPCG(1, 1))
	other, _, err := l.store.OpenLog("other", LogOptions{})
	require.NoError(t, err)
	appendRun(t, other, runOf(t, 1, 100, 100, 0))
	section := sectionFrom(t, other, 0, 1)
	_, err = section.Excerpt(0, 1, make([]byte, section.Size))
	require.NoError(t, err)
	for _, each := range []*Log{l.Log, other} {
		require.NoError(t, each.Seal())
		from := each.Written().Offset
		fill(t, each, rng, []kind{plain, scheduled, plain, scheduled, plain, scheduled, plain, scheduled, plain})
		readAll(t, each, from, 1<<20)
	}
	require.Len(t, l.store.blocks.byKey, 2)
	require.Len(t, l.store.frameMaps.byKey, 2)
	require.NoError(t, other.Close())
	require.Len(t, l.store.blocks.byKey, 1)
	require.Len(t, l.store.frameMaps.byKey, 1)
	require.Equal(t, l.store.frameMaps.oldest[0].memory(), l.store.frameMaps.memory)
}

func TestFailedReadIsNeitherDamageNorRemembered(t *testing.T) {
	inBusyStore(t, 1, func(t *testing.T, b *busyStore) {
		l := b.logs[0]
		appendRun(t, l, runOf(t, 3*index.BlockBytes/100, 1, 50, 0))
		r := l.FrameReader()
		defer r.Close()
		for _, want := range []uint64{1, 300, 100} {
			r.Close()
			b.failOn(vfs.OpRead, walSuffix, syscall.EIO)
			_, err := r.Read(want)
			require.ErrorIs(t, err, syscall.EIO)
			_, err = l.Seek(want)
			require.ErrorIs(t, err, syscall.EIO)
			b.failNothing()
			f, err := r.Read(want)
			require.NoError(t, err)
			require.Equal(t, want, f.Index())
		}
		require.Zero(t, l.Damaged())
	})
}
