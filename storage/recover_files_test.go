package storage

import (
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/ends"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func (s *storedLog) removeManifests() {
	s.remove(inLogDir(manifestName), inLogDir(manifestName+".prev"))
}

// afterPowerCuts calls f with several results of a power cut.
func afterPowerCuts(disk *vfs.Mem, f func(image *vfs.Mem)) {
	for seed := range uint64(8) {
		f(disk.Crash(rand.New(rand.NewPCG(seed, 1))))
	}
}

// lostOffsets returns the offsets of each damaged range.
func lostOffsets(damage []manifest.Damage) (ranges [][2]uint64) {
	for _, d := range damage {
		ranges = append(ranges, [2]uint64{d.From, d.To})
	}
	return ranges
}

func TestRecoveryLeavesALogUnchangedIfDataIsMissing(t *testing.T) {
	for reason, change := range map[string]func(*storedLog){
		"a checkpoint shows that index 13 was durable": func(s *storedLog) {
			require.NoError(s.t, (&checkpointfile.File{Rest: nil}).Write(vfs.Folder(s.Mem, testDir), testDir, checkpointfile.Name(13)))
		},
		"the manifest and the segment at offset 8 are missing": func(s *storedLog) {
			s.removeManifests()
			s.remove(s.wals[2])
		},
		"no manifest gives its position": func(s *storedLog) {
			s.removeManifests()
			s.damageFrame(0, 0)
		},
		"frames up to index 12 were settled": func(s *storedLog) { s.truncate(2, 3*s.frame) },
		"after index 11 cannot be read": func(s *storedLog) {
			s.damageFrame(2, 3)
			s.truncate(2, 4*s.frame-1)
		},
		"offsets [4, 8), is missing": func(s *storedLog) {
			s.remove(s.wals[1])
			s.put(inLogDir(stem(77, 0)+walSuffix), []byte("unlisted"))
		},
	} {
		t.Run(reason, func(t *testing.T) {
			s := newStoredLog(t, true)
			change(s)
			before, err := s.ReadDir(testDir)
			require.NoError(t, err)
			l, report := s.open()
			require.True(t, report.ReadOnly)
			require.Contains(t, report.Reason, reason)
			got, err := l.State()
			require.Equal(t, protocol.PartitionReadOnly, got)
			require.ErrorIs(t, err, ErrReadOnly)
			require.ErrorIs(t, l.Prepare(Growth{}), ErrReadOnly)
			require.NoError(t, l.Close())
			after, err := s.ReadDir(testDir)
			require.NoError(t, err)
			require.Equal(t, before, after)
		})
	}
}

func TestRecoveryRecordsDamageOfSegmentsThatAnOlderManifestLeftOpen(t *testing.T) {
	s := newStoredLog(t, false)
	s.restoreEarlyManifest()
	s.damageFrame(0, 1)
	s.damageFrame(1, 3)
	want := [][2]uint64{{1, 2}, {7, 8}}
	for range 2 {
		l, report := s.open()
		require.False(t, report.ReadOnly, report.Reason)
		require.Equal(t, want, lostOffsets(report.Damage))
		require.Equal(t, want, lostOffsets(savedManifest(t, s.Mem).Damage))
		require.Equal(t, 2, l.Damaged())
		values, damage := around(t, l, 0)
		require.Len(t, values, 10)
		require.Equal(t, want, damage)
		s.Mem = s.CrashClean()
	}
}

func TestRecoveryRecordsTheMissingPartOfAShortSegment(t *testing.T) {
	s := newStoredLog(t, true)
	s.truncate(1, 2*s.frame+10)
	_, report := s.open()
	require.False(t, report.ReadOnly)
	require.Equal(t, [][2]uint64{{6, 8}}, lostOffsets(report.Damage))
	require.Equal(t, 2*s.frame, report.Damage[0].Pos)
	require.Equal(t, report.Damage, savedManifest(t, s.Mem).Damage)
}

func TestRecoveryForgetsDamageOfALastSegmentThatWasRestored(t *testing.T) {
	s := newStoredLog(t, false)
	for _, want := range [][][2]uint64{{{9, 10}}, nil} {
		s.damageFrame(2, 1) // the second time undoes the first
		l, report := s.open()
		require.Equal(t, want, lostOffsets(report.Damage))
		require.Len(t, want, l.Damaged())
		s.Mem = s.CrashClean()
	}
}

func TestRecoveryQuarantinesNewerFilesThatDoNotBelongToTheLog(t *testing.T) {
	for name, base := range map[string]uint64{"unfinished compaction": 4, "frames of another offset": 12} {
		t.Run(name, func(t *testing.T) {
			s := newStoredLog(t, true)
			stray, content := stem(base, 99)+walSuffix, s.read(s.wals[1])
			for _, kept := range []string{stray, stray + ".1"} {
				s.put(inLogDir(stray), content)
				s.put(inLogDir(indexNameOf(stray)), nil)
				l, report := s.open()
				require.False(t, report.ReadOnly, report.Reason)
				require.Equal(t, []string{stray}, report.SetAside)
				require.Len(t, readAll(t, l, 0, 1<<20), 12)
				require.EqualValues(t, 100, savedManifest(t, s.Mem).NextSegment, "no id is used twice")
				_, err := s.Stat(inLogDir(indexNameOf(stray)))
				require.ErrorIs(t, err, fs.ErrNotExist)
				s.Mem = s.Crash(rand.New(rand.NewPCG(1, 1)))
				require.Equal(t, content, s.read(inLogDir(QuarantineDir, kept)))
			}
		})
	}
}

func TestRecoveryAdoptsOnlyTheFirstOfTwoEmptyFiles(t *testing.T) {
	s := newStoredLog(t, false)
	s.put(inLogDir(stem(12, 50)+walSuffix), nil)
	s.put(inLogDir(stem(12, 51)+walSuffix), nil)
	l, report := s.open()
	require.Equal(t, []string{stem(12, 51) + walSuffix}, report.SetAside)
	durably(t, l, 1)
	require.Equal(t, End{13, 13}, l.Written())
	require.EqualValues(t, 50, l.active.id)
}

// tornLog returns a log whose last segment has a damaged frame and two intact ones after its durable end. The last is a
// control record.
func tornLog(t *testing.T) (s *storedLog, tail []byte) {
	s = newStoredLog(t, true)
	l, _ := s.open()
	appendRun(t, l, runOf(t, 2, 1, 50, 0))
	_, err := appendControl(l, protocol.AppendControl(nil, protocol.ControlNoop, nil, nil), false)
	require.NoError(t, err)
	s.Mem = s.CrashClean()
	s.damageFrame(2, 4)
	return s, s.read(s.wals[2])[4*s.frame : l.writtenMark().pos]
}

func TestRecoveryKeepsTheBytesOfATornTailAndReportsThem(t *testing.T) {
	s, tail := tornLog(t)
	l, report := s.open()
	require.Positive(t, report.Elapsed)
	require.GreaterOrEqual(t, report.TornFrames, int64(2))
	require.Equal(t, Report{ScannedBytes: 4*s.frame + int64(len(tail)), ScannedFrames: 6, TornBytes: int64(len(tail)), TornFrames: report.TornFrames,
		LostSuffix: true, Epoch: 1, IndexRebuilt: 1, Elapsed: report.Elapsed}, report)
	require.Equal(t, End{12, 12}, l.Durable())
	kept := inLogDir(QuarantineDir, fmt.Sprintf("%s.%d.torn", path.Base(s.wals[2]), 4*s.frame))
	afterPowerCuts(s.Mem, func(image *vfs.Mem) {
		got, err := sealed.ReadFile(image, kept)
		require.NoError(t, err)
		require.Equal(t, tail, got)
		_, again := quietLog(t, image, LogOptions{Durable: true})
		require.Zero(t, again.TornBytes)
		require.EqualValues(t, 1, again.Epoch)
	})
	last := acquired(t, l.written.seg)
	defer last.release()
	require.False(t, last.index.Has(index.Marked), "the flag of the removed control record")
	require.Zero(t, l.store.Stats().IndexRebuilds)
}

func TestRecoveryKeepsATornTailInPlaceOnAFullDisk(t *testing.T) {
	s, _ := tornLog(t)
	before := s.read(s.wals[2])
	_, report := quietLog(t, vfs.Fault(s.Mem, func(op vfs.Op) error {
		if op.Kind == vfs.OpCreate && strings.Contains(op.Name, QuarantineDir) {
			return syscall.ENOSPC
		}
		return nil
	}), LogOptions{})
	require.Contains(t, report.Reason, "the disk is full")
	require.Zero(t, report.TornBytes)
	require.Equal(t, before, s.read(s.wals[2]))
}

func TestRecoveryMakesWhatItFindsDurable(t *testing.T) {
	s := newStoredLog(t, true)
	l, _ := s.open()
	appendRun(t, l, runOf(t, 1, 1, 50, 0))
	var ops []vfs.OpKind
	l, _ = quietLog(t, vfs.Fault(s.CrashClean(), func(op vfs.Op) error {
		if op.Name == s.wals[2] && (op.Kind == vfs.OpDropCache || op.Kind == vfs.OpSync) {
			ops = append(ops, op.Kind)
		}
		return nil
	}), LogOptions{})
	require.Equal(t, []vfs.OpKind{vfs.OpDropCache, vfs.OpSync}, ops)
	require.Equal(t, End{13, 13}, l.Durable())
}

func TestReopenedLogKeepsItsTimesAndItsDurableEnd(t *testing.T) {
	for _, closed := range []bool{false, true} {
		s := newStoredLog(t, closed)
		l, _ := s.open()
		require.Equal(t, End{12, 12}, l.Durable())
		timeOf := func(index uint64) uint64 {
			f, err := l.ReadFrame(index, nil)
			require.NoError(t, err)
			return f.Header().Timestamp()
		}
		require.EqualValues(t, timeOf(12), l.Newest())
		require.NoError(t, l.Seal())
		for i, e := range savedManifest(t, s.Mem).Segments[:3] {
			require.Equal(t, timeOf(uint64(4*i+1)), e.FirstTS)
			require.Equal(t, timeOf(uint64(4*i+4)), e.LastTS)
		}
	}
}

func TestLogThatEndsWithASealedSegmentContinuesInANewOne(t *testing.T) {
	s := newStoredLog(t, true)
	s.editManifest(func(m *manifest.Manifest) { m.Segments, m.Closed = m.Segments[:2], nil })
	s.remove(s.wals[2])
	l, _ := s.open()
	require.Equal(t, End{8, 8}, l.Durable())
	require.EqualValues(t, 8, l.Sealed())
	durably(t, l, 1)
	require.Len(t, readAll(t, l, 0, 1<<20), 9)
	require.Len(t, s.read(s.wals[1]), int(4*s.frame))
}

func TestPreviousManifestKeepsTheEpochButNotTheEnd(t *testing.T) {
	s := newStoredLog(t, true)
	s.editManifest(func(m *manifest.Manifest) { m.Epoch, m.CutTo = 7, &s.frame })
	s.put(inLogDir(manifestName+".prev"), s.read(inLogDir(manifestName)))
	s.put(inLogDir(manifestName), []byte("garbage"))
	s.remove(ends.Name)
	l, report := s.open()
	require.False(t, report.Clean)
	require.Len(t, report.SetAside, 1)
	require.Contains(t, report.SetAside[0], manifestName)
	require.Equal(t, End{12, 12}, l.Written())
	require.EqualValues(t, 7, savedManifest(t, s.Mem).Epoch)
}

func TestManifestHasACeilingOnlyWhileTheLogIsOpen(t *testing.T) {
	s := newStoredLog(t, true)
	require.Zero(t, savedManifest(t, s.Mem).Ceiling)
	l, _ := s.open()
	durably(t, l, 1)
	saved := savedManifest(t, s.Mem)
	require.Nil(t, saved.Closed)
	require.EqualValues(t, 12+minHeadroom, saved.Ceiling)

	require.NoError(t, l.Prepare(Growth{Records: 2 * minHeadroom}))
	require.EqualValues(t, 13+3*minHeadroom, savedManifest(t, s.Mem).Ceiling)
}

func TestFirstAppendSavesARecoveryThatAFullDiskRefused(t *testing.T) {
	s := newStoredLog(t, false)
	full := true
	l, report := quietLog(t, vfs.Fault(s.Mem, func(op vfs.Op) error {
		if full && op.Kind == vfs.OpCreate && strings.Contains(op.Name, manifestName) {
			return syscall.ENOSPC
		}
		return nil
	}), LogOptions{})
	require.EqualValues(t, 1, report.Epoch)
	require.EqualValues(t, 1, l.store.Stats().Errors)
	require.ErrorIs(t, l.Prepare(Growth{}), ErrNoSpace)
	full = false
	require.NoError(t, l.Prepare(Growth{}))
	require.EqualValues(t, 1, savedManifest(t, s.Mem).Epoch)
}
