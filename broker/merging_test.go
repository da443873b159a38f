package broker

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func segmentsOf(p *Partition) int {
	_, segments := p.Log().Size()
	return segments
}

// sealedPuts gives the table segments of one batch each, and compacts it.
func (k *table) sealedPuts(t *testing.T, segments int) {
	for range segments {
		k.fill(t, 1)
		require.NoError(t, k.p.Log().Seal())
	}
	compactNow(t, k.p)
}

// runsInMaintenance returns how many compactions five rounds of maintenance cause.
func runsInMaintenance(t *testing.T, b *Broker, p *Partition) int {
	before := p.Compaction().Cleanup().Runs
	for range 5 {
		tend(b)
		b.Compact(t.Context())
	}
	return int(p.Compaction().Cleanup().Runs - before)
}

func TestSegmentsThatCannotBeMergedCauseNoSeriesOfCompactions(t *testing.T) {
	var c clock
	o := at(vfs.NewMem(), &c)
	o.Upkeep = -1
	b := open(t, o)
	k := compacted(t, b, 1, protocol.Setting{ID: protocol.SettingArchive, Value: 1})
	for range 30 { // archived and unarchived segments alternate
		k.fill(t, 1)
		require.NoError(t, k.p.PartLog().Seal())
		publish(t, k.p, "without a key")
		require.NoError(t, k.p.PartLog().Seal())
	}
	k.sealedPuts(t, 1)
	require.Greater(t, segmentsOf(k.p), 50)
	require.Zero(t, runsInMaintenance(t, b, k.p))
	require.NoError(t, b.Close())

	b = open(t, o)
	p := obtain(t, b, "t")
	for _, want := range []int{1, 1, 0, 0} { // after the start, and when the grace periods are over
		require.Equal(t, want, runsInMaintenance(t, b, p))
		c.ns.Add(25 * hour)
	}
}

func TestMergingDelaysRetentionByAtMostAnEighth(t *testing.T) {
	const retention, hours = 16, 40
	var c clock
	o := at(vfs.NewMem(), &c)
	o.Upkeep = -1
	b := open(t, o)
	_, err := b.Create("t", protocol.TopicSettings{
		{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact | protocol.CleanupDelete)},
		{ID: protocol.SettingRetention, Value: uint64((retention * time.Hour).Milliseconds())},
		{ID: protocol.SettingDeleteRetention, Value: uint64((1000 * time.Hour).Milliseconds())},
	})
	require.NoError(t, err)
	p := obtain(t, b, "t")
	for i := range hours {
		publish(t, p, fmt.Sprint(i)) // without a key, so only retention removes it
		compactNow(t, p)
		c.ns.Add(hour)
		tend(b)
		require.LessOrEqual(t, len(contents(t, p)), retention+retention/8)
		require.GreaterOrEqual(t, len(contents(t, p)), min(i+1, retention-1))
	}
	require.Less(t, segmentsOf(p), retention*3/4)
}

func TestThinnedSegmentsAreMerged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newSnoozedAmongFinished(t)
		k.age(t)
		require.Equal(t, []string{"snoozed"}, contents(t, k.p))
		require.Less(t, segmentsOf(k.p), 5)
	})
}

func TestTrimWaitsForTheSplitOfAPreview(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c clock
		var splitting atomic.Bool
		resume, results := make(chan struct{}), make(chan error, 2)
		o := at(vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpCreate && strings.HasSuffix(op.Name, ".wal") && splitting.Swap(false) {
				<-resume
			}
			return nil
		}), &c)
		o.Upkeep, o.CompactRate = -1, -1
		k := compacted(t, open(t, o), 1)
		k.sealedPuts(t, 10)
		offsets := left(t, k.p)
		middle := offsets[len(offsets)/2]
		splitting.Store(true)
		for _, preview := range []bool{true, false} {
			go func() {
				_, err := k.p.Retention().Trim(protocol.At(middle), binding.Unlimited, retention.ModeOf(preview))
				results <- err
			}()
			synctest.Wait()
		}
		close(resume)
		require.NoError(t, <-results)
		require.NoError(t, <-results)
		require.Greater(t, k.p.Log().Start(), offsets[0])
	})
}
