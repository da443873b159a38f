package repair

import (
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// journaled is a killed broker's directory: three partitions of 40 messages, the last of them only in the journal.
func journaled(t *testing.T) files {
	disk, err := vfs.OS(system.DependOnFixture(t, "../../testdata/wal/journal"))
	require.NoError(t, err)
	defer func() { require.NoError(t, disk.Close()) }()
	return snapshot(t, disk, ".")
}

// repairedPartitions starts a broker, which must find nothing wrong.
func repairedPartitions(t *testing.T, disk vfs.FS) []*broker.Partition {
	t.Helper()
	require.Empty(t, planOf(t, disk).Findings)
	b := openBroker(t, disk, now)
	require.Empty(t, b.Health().Findings)
	topic, err := b.Topic("t")
	require.NoError(t, err)
	return topic.Partitions()
}

func TestRepairKeepsWhatIsOnlyInTheJournal(t *testing.T) {
	f := journaled(t)
	require.Empty(t, planOf(t, f.disk(t)).Findings)
	f.remove("1/MANIFEST*")
	disk := f.disk(t)
	p := planOf(t, disk)
	require.NotEmpty(t, p.Findings)
	require.Equal(t, f, snapshot(t, disk, "."), "a plan changes nothing")
	require.NoError(t, p.Apply(t.Context()))
	for _, p := range repairedPartitions(t, disk) {
		require.EqualValues(t, 40, p.PartLog().Visible().Offset)
	}
}

func TestRepairOfADamagedJournalNeverReusesAnOffset(t *testing.T) {
	for what, damage := range map[string]func(files){
		"damaged": func(f files) { f.flip("JOURNAL.1", 10000) },
		"short":   func(f files) { f["JOURNAL.1"] = f["JOURNAL.1"][:10000] },
		"missing": func(f files) { delete(f, "JOURNAL.1") },
	} {
		f, rng := journaled(t), rand.New(rand.NewPCG(1, 18))
		damage(f)
		_, err := broker.Open(broker.Options{FS: f.disk(t), Now: now.UnixNano})
		require.ErrorContains(t, err, "millrace repair", what)
		one, err := newPlan(t.Context(), f.disk(t), []string{"t"}, now, func(int64) {})
		require.NoError(t, err)
		require.True(t, one.Findings[0].Manual && len(one.steps) == 0, what)

		for n, done := 1, false; !done; n += 3 {
			disk := f.disk(t)
			p := planOf(t, vfs.Fault(disk, vfs.FailFrom(n, syscall.EIO, vfs.OpSync)))
			require.True(t, slices.ContainsFunc(p.Findings, func(f Finding) bool { return f.SkipTo > 40 }), what)
			if done = p.Apply(t.Context()) == nil; !done {
				disk = disk.Crash(rng)
				require.NoError(t, planOf(t, disk).Apply(t.Context()), "%s, step %d", what, n)
			}
			for _, p := range repairedPartitions(t, disk) {
				require.Greater(t, p.PartLog().Visible().Offset, uint64(40), "%s, step %d", what, n)
			}
		}
	}
}
