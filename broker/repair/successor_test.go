package repair

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// merge adds the file that compaction makes of the first three segments of partition 1, and returns its name and theirs.
func (f files) merge() (merged string, parts []string) {
	parts = f.match("1/*.wal")[:3]
	merged = path.Join(path.Dir(parts[0]), stem(0, 100)+walSuffix)
	f[merged] = slices.Concat(f[parts[0]], f[parts[1]], f[parts[2]])
	return merged, parts
}

func requireRepairedWithoutLoss(t *testing.T, f files) {
	t.Helper()
	disk := f.disk(t)
	p := planOf(t, disk)
	require.Equal(t, except(0, 0), left(p.Findings))
	require.NoError(t, p.Apply(t.Context()))
	requireWorking(t, disk, except(0, 0))
}

// A reader can keep any of the merged files from being deleted.
func TestRepairFindsAMergedSegmentThatNoManifestNames(t *testing.T) {
	stopped, _ := fixture(t)
	for _, lost := range []string{"1/MANIFEST", "1/MANIFEST*"} {
		for deleted := 1; deleted < 1<<3; deleted++ {
			t.Run(fmt.Sprintf("%s, deleted %03b", path.Base(lost), deleted), func(t *testing.T) {
				f := maps.Clone(stopped)
				_, parts := f.merge()
				for i, name := range parts {
					if deleted>>i&1 == 1 {
						delete(f, name)
					}
				}
				f.remove(lost)
				requireRepairedWithoutLoss(t, f)
			})
		}
	}
}

func TestRepairPrefersTheOriginalsToAnUnfinishedMerge(t *testing.T) {
	f, _ := fixture(t)
	merged, parts := f.merge()
	firstFrame := len(f[parts[1]]) / perSegment
	f[merged] = f[merged][:len(f[parts[0]])+firstFrame]
	f.remove("1/MANIFEST*")
	requireRepairedWithoutLoss(t, f)
}

func TestRepairFindsAMergedSegmentThatReachesBeyondTheManifest(t *testing.T) {
	old, _ := fixture(t)
	disk := old.disk(t)
	b := openBroker(t, disk, now)
	topic, err := b.Topic("t")
	require.NoError(t, err)
	want := except(0, 0)
	for offset := uint64(messages); offset < messages+perSegment; offset++ {
		_, err := topic.Partitions()[1].Append([]storage.Entry{{Run: batch(t, protocol.Prelude{}, nil, value(offset))}}, true)
		require.NoError(t, err)
		want = append(want, offset)
	}
	require.NoError(t, b.Close())

	f := snapshot(t, disk, ".")
	third, fourth, name := f.wal(2), f.wal(3), f.match("1/MANIFEST")[0]
	f[path.Join(path.Dir(third), stem(2*perSegment, 100)+walSuffix)] = slices.Concat(f[third], f[fourth])
	delete(f, third)
	delete(f, fourth)
	f[name] = old[name]

	disk = f.disk(t)
	require.NoError(t, planOf(t, disk).Apply(t.Context()))
	requireWorking(t, disk, want)
}
