package storage

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/ends"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// withoutEnds leaves a store as a power cut does that comes before ENDS is written back.
func withoutEnds(t testing.TB, m *vfs.Mem) *vfs.Mem {
	t.Helper()
	img := kill(t, m)
	require.NoError(t, img.Remove(ends.Name))
	return img
}

// Guarantee: missing data is reported, and only a repair accepts its loss.
func TestRecoveryMakesALogReadOnlyIfDurableFramesAreMissing(t *testing.T) {
	c, m := newClock(), vfs.NewMem()
	_, l, _ := testLog(t, m, c, LogOptions{Durable: true})
	durably(t, l, 2)
	boundary := l.writtenMark().pos
	durably(t, l, 1)
	recovered := withoutEnds(t, m) // a start records the end too, without an append
	testLog(t, recovered, c, LogOptions{Durable: true})
	for _, from := range []*vfs.Mem{m, recovered} {
		for _, size := range []int64{0, boundary, l.writtenMark().pos - 1} {
			img := kill(t, from)
			edit(t, img, walOf(t, img, 0), func(f vfs.File) { require.NoError(t, f.Truncate(size)) })
			checked, err := Check(img, l.dir, nil)
			require.NoError(t, err)
			require.Len(t, checked.Damage, 1)
			require.EqualValues(t, 3, checked.Damage[0].To)
			_, again, report := testLog(t, img, c, LogOptions{Durable: true})
			state, _ := again.State()
			require.Equal(t, protocol.PartitionReadOnly, state, "size %d", size)
			require.Contains(t, report.String(), "millrace repair")
		}
	}
}

func TestEpochRisesForAnEmptySegmentAfterAnOlderVersionCrashed(t *testing.T) {
	c, m := newClock(), vfs.NewMem()
	_, l, _ := testLog(t, m, c, LogOptions{Durable: true})
	durably(t, l, 3)
	img := withoutEnds(t, m)
	body := `{"epoch":0,"next_segment":1,"segments":[{"id":0,"base":0,"first_index":1}]}`
	require.NoError(t, sealed.Write(img, l.dir+"/"+manifestName, "manifest", Version, []byte(body)))
	edit(t, img, walOf(t, img, 0), func(f vfs.File) { require.NoError(t, f.Truncate(0)) })
	_, again, report := testLog(t, img, c, LogOptions{Durable: true})
	require.True(t, report.LostSuffix)
	require.EqualValues(t, 1, again.Epoch())
}

func TestLogNeverPassesTheCeilingOfItsManifest(t *testing.T) {
	c, m := newClock(), vfs.NewMem()
	_, l, _ := testLog(t, m, c, LogOptions{})
	var b protocol.Batch
	for range 100_000 {
		require.NoError(t, b.Add(nil, nil, nil))
	}
	run, err := protocol.CheckRun(b.Seal(), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	ceilings := map[uint64]bool{}
	for range 25 {
		end, err := l.Append([]Entry{{Run: run}}, false)
		require.NoError(t, err)
		saved := &Log{fs: l.fs}
		_, _, err = saved.readManifest()
		require.NoError(t, err)
		require.GreaterOrEqual(t, saved.manifest.Ceiling, end.Offset)
		ceilings[saved.manifest.Ceiling] = true
	}
	require.Len(t, ceilings, 2, "the manifest is written rarely")
}
