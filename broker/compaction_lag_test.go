package broker

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func lagOf(id protocol.SettingID, d time.Duration) protocol.Setting {
	return protocol.Setting{ID: id, Value: uint64(d.Milliseconds())}
}

func TestCompactionKeepsMessagesForTheMinimumLag(t *testing.T) {
	c := new(clock)
	k := compacted(t, open(t, at(vfs.NewMem(), c)), 1, lagOf(protocol.SettingMinCompactionLag, time.Hour))
	k.fill(t, 40)
	old := k.n
	c.ns.Add(2 * hour)
	k.fill(t, 40) // these begin in the same segment
	compactNow(t, k.p)
	offsets := k.check(t)
	firstYoung, _ := slices.BinarySearch(offsets, uint64(old))
	require.LessOrEqual(t, firstYoung, 20)
	require.Len(t, offsets[firstYoung:], k.n-old)

	c.ns.Add(2 * hour)
	compactNow(t, k.p)
	require.Len(t, k.check(t), 20)
}

func TestMinimumLagDoesNotTrustAClockThatJumpedAhead(t *testing.T) {
	c := new(clock)
	options := at(vfs.NewMem(), c)
	options.Elapsed = func() int64 { return 0 }
	k := compacted(t, open(t, options), 1, lagOf(protocol.SettingMinCompactionLag, time.Hour))
	k.fill(t, 40)
	c.ns.Add(1000 * hour)
	compactNow(t, k.p)
	require.Len(t, k.check(t), k.n)
}

func TestCompactionStartsAtTheMaximumLag(t *testing.T) {
	c := new(clock)
	b := open(t, at(vfs.NewMem(), c))
	k := compacted(t, b, 1, lagOf(protocol.SettingMaxCompactionLag, time.Hour), protocol.Setting{ID: protocol.SettingMinDirty, Value: 100})
	x, _ := consume(t, k.p, group("x"), 1) // its control records must not count
	pass := func(ns int64) {
		c.ns.Add(ns)
		for range 2 {
			tend(b)
			b.Compact(t.Context())
		}
	}
	for range 2 { // the second time, min_dirty is not reached
		k.fill(t, 30)
		drain(t, x)
		before := len(k.check(t))
		pass(hour / 2)
		require.Len(t, k.check(t), before)
		pass(hour)
		require.Len(t, k.check(t), len(k.last))
	}
	runs, sealed := k.p.Compaction().Cleanup().Runs, k.p.Log().Sealed()
	pass(2 * hour)
	require.Equal(t, runs, k.p.Compaction().Cleanup().Runs)
	require.Equal(t, sealed, k.p.Log().Sealed())

	tooLong := lagOf(protocol.SettingMinCompactionLag, 2*time.Hour)
	_, err := b.Alter("t", protocol.TopicSettings{tooLong})
	require.ErrorIs(t, err, protocol.BadRequest)
	_, err = b.Create("u", protocol.TopicSettings{tooLong, lagOf(protocol.SettingMaxCompactionLag, time.Hour)})
	require.ErrorIs(t, err, protocol.BadRequest)
}
