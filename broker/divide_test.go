package broker

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func withLargeSegment(t *testing.T, disk vfs.FS) (*Broker, *Partition) {
	o := at(disk, new(clock))
	o.Upkeep = -1
	b := open(t, o)
	p := obtain(t, b, "t")
	for range 70 {
		publish(t, p, strings.Repeat("x", 1<<20-1000))
	}
	return b, p
}

func maintainAndCompact(t *testing.T, b *Broker, p *Partition) {
	for range 5 {
		require.NoError(t, p.Maintain(t.Context()))
		b.Runtime().Compactor.Compact(t.Context())
	}
}

func TestASecondSettingKeepsAQueuedDivision(t *testing.T) {
	b, p := withLargeSegment(t, vfs.NewMem())
	limitBytes(t, b, 20<<20)
	require.NoError(t, p.Maintain(t.Context()))
	limitBytes(t, b, 10<<20)
	maintainAndCompact(t, b, p)
	require.NotZero(t, p.Log().Start(), "wanted: %v", p.Retention().DivisionWanted())
}

func TestATrimIsErasedAfterARestart(t *testing.T) {
	disk := vfs.NewMem()
	b, p := withLargeSegment(t, disk)
	_, err := p.Retention().Trim(protocol.At(60), binding.Unlimited, retention.Erase)
	require.NoError(t, err)
	require.NoError(t, b.Close())
	o := at(disk, new(clock))
	o.Upkeep = -1
	b = open(t, o)
	p = obtain(t, b, "t")
	maintainAndCompact(t, b, p)
	require.EqualValues(t, 60, p.PartLog().Start())
	require.EqualValues(t, 60, p.Log().Start())
}

func TestATrimInsideTheFirstBatchDoesNotStopLaterOnes(t *testing.T) {
	o := at(vfs.NewMem(), new(clock))
	o.Upkeep = -1
	b := open(t, o)
	p := obtain(t, b, "t")
	consume(t, p, group("x"), 1) // a control record begins the segment
	for range 5 {
		publish(t, p, "a", "b", "c")
	}
	_, err := p.Retention().Trim(protocol.At(2), binding.Unlimited, retention.Erase)
	require.NoError(t, err)
	done, err := p.Retention().Trim(protocol.At(9), binding.Unlimited, retention.Erase)
	require.NoError(t, err)
	maintainAndCompact(t, b, p)
	require.EqualValues(t, 9, p.Log().Start(), "%+v", done)
}

func TestATrimIsErasedAfterARestartThatFollowsItsDivision(t *testing.T) {
	disk := vfs.NewMem()
	b, p := withLargeSegment(t, disk)
	_, err := p.Retention().Trim(protocol.At(60), binding.Unlimited, retention.Erase)
	require.NoError(t, err)
	b.Runtime().Compactor.Compact(t.Context())
	require.NoError(t, b.Close())
	o := at(disk, new(clock))
	o.Upkeep = -1
	b = open(t, o)
	p = obtain(t, b, "t")
	maintainAndCompact(t, b, p)
	require.EqualValues(t, 60, p.PartLog().Start())
	require.EqualValues(t, 60, p.Log().Start())
}

func TestALimitThatIsLoweredDuringARoundKeepsWhatFits(t *testing.T) {
	for name, stale := range map[string]bool{"between rounds": false, "during a round": true} {
		t.Run(name, func(t *testing.T) {
			o := at(vfs.NewMem(), new(clock))
			o.Upkeep = -1
			b := open(t, o)
			p := obtain(t, b, "t")
			limitBytes(t, b, 1<<30)
			for i := range 20 {
				publish(t, p, string(make([]byte, 100_000)))
				if i%2 == 1 {
					require.NoError(t, p.Log().Seal())
				}
			}
			old := p.PartLog().Topic.Settings() // the round has read the settings
			limitBytes(t, b, 1_150_000)
			if stale {
				require.NoError(t, p.Retention().Maintain(t.Context(), old))
			}
			maintainAndCompact(t, b, p)
			require.EqualValues(t, 9, p.PartLog().Start())
		})
	}
}

// withLoweredAge returns a broker with one large segment, whose first two messages are beyond a lowered age limit.
func withLoweredAge(t *testing.T, o Options, now *clock) *Broker {
	b := open(t, o)
	for range 70 {
		publish(t, obtain(t, b, "t"), strings.Repeat("x", 1<<20-1000))
		now.ns.Add(hour)
	}
	age := 68*time.Hour + time.Minute
	_, err := b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: uint64(age.Milliseconds())}})
	require.NoError(t, err)
	return b
}

func TestAFullDiskDividesALargeSegmentOnceForItsAge(t *testing.T) {
	disk, now := vfs.NewMem(), new(clock)
	o := at(disk, now)
	o.Upkeep = -1
	o.ReserveBytes = 1 << 30
	require.NoError(t, withLoweredAge(t, o, now).Close())
	disk.SetSpace(200<<20, 1<<40) // below the reserve, with room for a rewrite
	b := open(t, o)
	p := obtain(t, b, "t")
	b.Tend(t.Context())
	require.True(t, p.Retention().DivisionWanted())
	for range 3 {
		b.Runtime().Compactor.Compact(t.Context())
		now.ns.Add(hour) // one more message ages during each rewrite
		require.NoError(t, p.Maintain(t.Context()))
	}
	require.EqualValues(t, 2, p.PartLog().Start())
}

func TestTheDivisionOfATrimDoesNotCountAsThatOfALimit(t *testing.T) {
	now := new(clock)
	o := at(vfs.NewMem(), now)
	o.Upkeep = -1
	b := withLoweredAge(t, o, now)
	p := obtain(t, b, "t")
	require.NoError(t, p.Maintain(t.Context()))
	require.True(t, p.Retention().DivisionWanted())
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := p.Retention().RunDivision(cancelled)
	require.Error(t, err)

	_, err = p.Retention().Trim(protocol.At(1), binding.Unlimited, retention.Erase)
	require.NoError(t, err)
	require.True(t, p.Retention().DivisionWanted())
	b.Runtime().Compactor.Compact(t.Context())
	maintainAndCompact(t, b, p)
	require.EqualValues(t, 2, p.PartLog().Start())
}

func TestADivisionThatIsInterruptedOnAFullDiskIsFinished(t *testing.T) {
	disk, now := vfs.NewMem(), new(clock)
	interrupted, interrupt := context.WithCancel(t.Context())
	var dividing atomic.Bool
	o := at(vfs.Fault(disk, func(op vfs.Op) error {
		if dividing.Load() && op.Kind == vfs.OpTruncate { // the first piece has been cut off
			interrupt()
		}
		return nil
	}), now)
	o.Upkeep = -1
	o.ReserveBytes = 1 << 30
	require.NoError(t, withLoweredAge(t, o, now).Close())
	disk.SetSpace(30<<20, 1<<40) // room for a part of the segment
	b := open(t, o)
	p := obtain(t, b, "t")
	b.Tend(t.Context())

	dividing.Store(true)
	report, err := p.Retention().RunDivision(interrupted)
	require.ErrorIs(t, err, context.Canceled)
	require.EqualValues(t, 1, report.Divided)
	maintainAndCompact(t, b, p)
	require.EqualValues(t, 2, p.PartLog().Start())
}
