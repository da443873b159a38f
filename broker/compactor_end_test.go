package broker

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// slow is a broker whose compactions take a while.
func slow(t *testing.T, rate int64) (*Broker, *table) {
	o := options(vfs.NewMem())
	o.CompactRate = rate
	b := open(t, o)
	k := compacted(t, b, 8)
	k.fill(t, 300)
	return b, k
}

func setCleanup(t *testing.T, b *Broker, topic string, c protocol.Cleanup) {
	t.Helper()
	_, err := b.Alter(topic, protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: uint64(c)}})
	require.NoError(t, err)
}

func TestCompactionThatIsTurnedOffTakesNothing(t *testing.T) {
	b, k := slow(t, 1) // a byte a second
	before := left(t, k.p)
	require.NoError(t, k.p.Compaction().Soon())
	until(t, "it runs", func() bool { return k.p.Compaction().Cleanup().State == protocol.CleanupRunning })
	setCleanup(t, b, "t", protocol.CleanupDelete)
	require.Equal(t, protocol.CleanupIdle, k.p.Compaction().Cleanup().State, "it has ended when Alter returns")
	require.Equal(t, before, left(t, k.p))
	require.ErrorIs(t, k.p.Compaction().Soon(), protocol.BadRequest)
	k.p.Inspect().QueueCompaction() // maintenance had looked at the settings before
	until(t, "its turn passes", func() bool { return k.p.Compaction().Cleanup().State == protocol.CleanupIdle })
	require.Equal(t, before, left(t, k.p))
	require.Zero(t, b.rt.Counts.CompactionErrors.Load(), "that was no failure")

	b.Reconfigure(Live{CompactRate: -1})
	setCleanup(t, b, "t", protocol.CleanupCompact)
	compactNow(t, k.p)
	require.Less(t, len(k.check(t)), len(before), "it can be turned on again")
}

func TestCompactionThatIsTurnedOffWhileItWaitsForItsTurnNeverRuns(t *testing.T) {
	b, k := slow(t, 1)
	_, err := b.Create("u", protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}, {ID: protocol.SettingSegmentBytes, Value: 64 << 10}})
	require.NoError(t, err)
	other := &table{p: obtain(t, b, "u"), rng: k.rng, last: map[string]uint64{}, text: map[string]string{}}
	other.fill(t, 300)
	before := left(t, other.p)
	require.NoError(t, k.p.Compaction().Soon())
	until(t, "it runs", func() bool { return k.p.Compaction().Cleanup().State == protocol.CleanupRunning })
	require.NoError(t, other.p.Compaction().Soon())
	require.Equal(t, protocol.CleanupQueued, other.p.Compaction().Cleanup().State)
	setCleanup(t, b, "u", protocol.CleanupDelete)
	require.Equal(t, protocol.CleanupIdle, other.p.Compaction().Cleanup().State)
	setCleanup(t, b, "t", protocol.CleanupDelete)
	b.Compact(t.Context())
	require.Zero(t, other.p.Compaction().Cleanup().Runs)
	require.Equal(t, before, left(t, other.p))
}

func TestClockThatIsSetBackDoesNotStopTheCompactor(t *testing.T) {
	var back atomic.Int64
	o := options(vfs.NewMem())
	o.Now = func() int64 { return time.Now().UnixNano() - back.Load() }
	o.CompactRate = 4 << 20
	b := open(t, o)
	k := compacted(t, b, 8)
	k.fill(t, 300)
	require.NoError(t, k.p.Compaction().Soon())
	until(t, "it runs", func() bool { return k.p.Compaction().Cleanup().State == protocol.CleanupRunning })
	back.Store(int64(time.Hour))
	until(t, "it ends", func() bool { return k.p.Compaction().Cleanup().State == protocol.CleanupIdle })
	require.Less(t, len(k.check(t)), k.n, fmt.Sprint(k.p.Compaction().Cleanup()))
}
