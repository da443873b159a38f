package broker

import (
	"context"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// sick is a disk that takes no writes, or gives nothing back, while it is told so.
type sick struct{ full, mute atomic.Bool }

func (s *sick) over(disk vfs.FS) vfs.FS {
	return vfs.Fault(disk, func(op vfs.Op) error {
		switch {
		case op.Kind == vfs.OpWritev && s.full.Load():
			return syscall.ENOSPC
		case op.Kind == vfs.OpRead && s.mute.Load():
			return syscall.EIO
		}
		return nil
	})
}

// A record was refused, so the queues have to be built anew, and the log cannot be read.
func TestQueuesThatCannotBeBuiltDecideAndSaveNothing(t *testing.T) {
	for _, killed := range []bool{false, true} {
		t.Run(map[bool]string{false: "healed", true: "killed"}[killed], func(t *testing.T) {
			var s sick
			disk := vfs.NewMem()
			b := open(t, options(s.over(disk)))
			_, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
			require.NoError(t, err)
			for _, p := range b.Topics()[0].Partitions() {
				publish(t, p, "a", "b", "c")
			}
			p := obtain(t, b, "t")
			w, _ := consume(t, p, group("g"), 1)
			settle(t, w, protocol.SettleAck, lease(t, w, 1)[0], 0)
			out := lease(t, w, 1)
			saved := p.internals().Checkpoint

			s.full.Store(true)
			s.mute.Store(true)
			_, _, err = w.Lease(1, nil)
			require.ErrorIs(t, err, syscall.ENOSPC)
			s.full.Store(false)
			_, _, err = w.Lease(1, nil)
			require.ErrorIs(t, err, code.ErrUnavailable)
			require.Equal(t, protocol.Throttled, code.Of(err).Code, "the read has only just failed, so a worker tries again")
			require.ErrorContains(t, code.Of(err), "cannot rebuild its queues")
			item := protocol.SettleItem{Verb: protocol.SettleAck, Lease: out[0].Lease, Base: out[0].Base, Records: 1}
			_, err = w.Settle([]protocol.SettleItem{item}, new(protocol.SettleReply))
			require.ErrorIs(t, err, code.ErrUnavailable)
			_, err = p.Peek(&protocol.Peek{Name: "g"})
			require.ErrorIs(t, err, code.ErrUnavailable)
			_, _, err = p.Consume(context.Background(), group("g"), partition.ConsumerOptions{Consumer: 2, Wake: func() {}})
			require.ErrorIs(t, err, code.ErrUnavailable)
			publish(t, p, "d") // messages are taken as ever
			b.Tick()
			require.True(t, p.internals().Dirty)
			require.NoError(t, p.Checkpoints().Save(true))
			require.Zero(t, p.internals().Pin, "retention is blocked")
			require.Equal(t, saved, p.internals().Checkpoint)
			s.mute.Store(false)
			if killed {
				require.NoError(t, b.Close())
				b = open(t, options(disk))
				p = obtain(t, b, "t")
			}
			require.Equal(t, protocol.QueueCounts{Accepted: 7, Ready: 5, Leased: 1, Acked: 1}, account(t, p, "g"))
			if !killed {
				settle(t, w, protocol.SettleAck, out[0], 0)
				require.Equal(t, []uint64{2, 3}, offsets(lease(t, w, 5)))
			}
		})
	}
}

// Commits go another way into the log than what the queues say: their table is never behind it.
func TestQueuesThatAreBuiltAnewLeaveCommitsAlone(t *testing.T) {
	var s sick
	b := open(t, options(s.over(vfs.NewMem())))
	p := obtain(t, b, "t")
	publish(t, p, "a", "b", "c")
	ctx := context.Background()
	require.NoError(t, p.Groups().Commit(ctx, "g", 3))
	require.NoError(t, p.Checkpoints().Save(true))
	w, _ := consume(t, p, group("q"), 1)
	e := b.rt.Offsets.Partition(p.topic.id, p.number).Obtain("g", commits.MaxGroups)
	e.Commit(1, 0) // and its record is on its way
	s.full.Store(true)
	_, _, err := w.Lease(1, nil)
	require.ErrorIs(t, err, syscall.ENOSPC)
	s.full.Store(false)
	offset, ok := p.Groups().Committed("g")
	require.True(t, ok)
	require.EqualValues(t, 1, offset)
}

// TestADiskThatTakesNothingCostsOneBuilding: views are built anew for the first record that is refused, and not for
// each of those behind it.
func TestADiskThatTakesNothingCostsOneBuilding(t *testing.T) {
	var s sick
	b := open(t, options(s.over(vfs.NewMem())))
	p := obtain(t, b, "t")
	publish(t, p, "a", "b", "c")
	w, _ := consume(t, p, group("g"), 1)
	out := lease(t, w, 1)
	ticket := scheduleOne(t, p, b.Now()+3600*second, "later")
	built := p.internals().Rebuilds
	s.full.Store(true)
	for range 20 {
		_, err := w.Settle([]protocol.SettleItem{{Verb: protocol.SettleAck, Lease: out[0].Lease, Base: out[0].Base, Records: 1}}, new(protocol.SettleReply))
		require.ErrorIs(t, err, syscall.ENOSPC)
		_, _, err = w.Lease(1, nil)
		require.ErrorIs(t, err, syscall.ENOSPC)
		_, err = p.Delays().Cancel(context.Background(), ticket)
		require.ErrorIs(t, err, syscall.ENOSPC)
		require.Equal(t, protocol.QueueCounts{Accepted: 3, Ready: 2, Leased: 1}, account(t, p, "g"), "who asks is told")
		_, err = p.Peek(&protocol.Peek{Name: "g", State: protocol.StateReady})
		require.NoError(t, err)
	}
	require.Equal(t, built+1, p.internals().Rebuilds)
	s.full.Store(false)
	settle(t, w, protocol.SettleAck, out[0], 0)
	require.Equal(t, []uint64{1}, offsets(lease(t, w, 1)))
	ok, err := p.Delays().Cancel(context.Background(), ticket)
	require.NoError(t, err)
	require.True(t, ok)
}
