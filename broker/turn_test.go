package broker

import (
	"context"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// marked is one batch of messages with the marks of pre.
func marked(t testing.TB, pre protocol.Prelude, values ...string) []storage.Entry {
	t.Helper()
	b := protocol.Batch{Prelude: pre}
	for _, v := range values {
		require.NoError(t, b.Add([]byte("k"), []byte(v), nil))
	}
	run, err := protocol.CheckRun(append([]byte(nil), b.Seal()...), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	return []storage.Entry{{Run: run}}
}

// put appends entries and waits until they are durable.
func put(t testing.TB, p *Partition, entries []storage.Entry) {
	t.Helper()
	end, err := p.Append(entries, true)
	require.NoError(t, err)
	require.NoError(t, p.PartLog().WaitDurable(context.Background(), end.Index))
}

// oneEach lets a consumer hold one message, for a second, without a pause behind it.
func oneEach(name string) *protocol.SubscriptionSpec {
	return group(name, uint64(protocol.SettingConsumerInFlight), 1, uint64(protocol.SettingVisibility), 1000,
		uint64(protocol.SettingBackoffMin), 0, uint64(protocol.SettingMaxAttempts), 0)
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestFullConsumerIsWokenWhenItsLeasesEndByThemselves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c clock
		b := open(t, at(vfs.NewMem(), &c))
		p := obtain(t, b, "t")
		w, rung := consume(t, p, oneEach("g"), 1)
		publish(t, p, "a", "b")
		require.Equal(t, []uint64{0}, offsets(lease(t, w, 10)))
		require.Empty(t, lease(t, w, 10)) // it waits, and holds what it may
		publish(t, p, "c")
		require.Zero(t, rung.n.Load(), "it could not lease it")
		c.ns.Add(2 * second)
		until(t, "its turn", func() bool { b.Tick(); return rung.n.Load() == 1 })
		require.Equal(t, []uint64{0}, offsets(lease(t, w, 10)))
	})
}

// A consumer that was woken may be stuck in its socket for as long as it likes.
func TestEveryStretchOfNewMessagesWakesAnotherConsumer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := open(t, options(vfs.NewMem()))
		p := obtain(t, b, "t")
		var rung []*bells
		for i := range uint64(3) {
			w, r := consume(t, p, group("g"), i+1)
			require.Empty(t, lease(t, w, 10))
			rung = append(rung, r)
		}
		for i := range rung {
			publish(t, p, "a")
			until(t, "the next one is woken", func() bool { return rung[i].n.Load() == 1 })
		}
	})
}

func TestFullConsumerIsWokenWhenItMayHoldMore(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "t")
	publish(t, p, "a", "b", "c")
	w, rung := consume(t, p, group("g", uint64(protocol.SettingConsumerInFlight), 1), 1)
	require.Len(t, lease(t, w, 10), 1)
	require.Empty(t, lease(t, w, 10))
	_, err := b.CreateSubscription(context.Background(), "t", group("g", uint64(protocol.SettingConsumerInFlight), 10), protocol.SubscriptionAlter)
	require.NoError(t, err)
	require.EqualValues(t, 1, rung.n.Load())
	require.Equal(t, []uint64{1, 2}, offsets(lease(t, w, 10)))
}

// A consumer that subscribes anew holds what its other connection settles.
func TestFullConsumerIsWokenWhenItsOtherConnectionSettles(t *testing.T) {
	var c clock
	b := open(t, at(vfs.NewMem(), &c))
	p := obtain(t, b, "t")
	publish(t, p, "a", "b", "c")
	spec := group("g", uint64(protocol.SettingConsumerInFlight), 1)
	old, _ := consume(t, p, spec, 1)
	g := lease(t, old, 1)
	old.Rest()
	w, rung := consume(t, p, spec, 1)
	require.Empty(t, lease(t, w, 1))
	settle(t, old, protocol.SettleAck, g[0], 0)
	require.EqualValues(t, 1, rung.n.Load())
	g = lease(t, w, 1)
	require.Equal(t, []uint64{1}, offsets(g))
	old.Close()
	c.ns.Add(2 * partition.LeaveGrace)
	b.Tick()
	settle(t, w, protocol.SettleAck, g[0], 0)
	require.Equal(t, protocol.QueueCounts{Accepted: 3, Ready: 1, Acked: 2}, account(t, p, "g"), "its number is still there")
}

// More of them have expired than one record tells of; behind them are some that have not.
func TestLeaseThatMeetsOnlyWhatHasExpiredGoesOn(t *testing.T) {
	const n = 600
	var c clock
	b := open(t, at(vfs.NewMem(), &c))
	p := obtain(t, b, "t")
	dead := protocol.Prelude{Flags: protocol.FlagLane | protocol.FlagExpireAt, Lane: protocol.LaneHigh, ExpireAt: uint64(c.now() + 1000)}
	var all []storage.Entry
	for range n {
		all = append(append(all, marked(t, dead, "h")...), entry(t, "n")...)
	}
	put(t, p, all)
	c.ns.Add(second)
	w, _ := consume(t, p, group("g"), 1)
	require.Equal(t, []uint64{1, 3, 5}, offsets(lease(t, w, 3)), "nobody would wake it for them")
	require.Equal(t, protocol.QueueCounts{Accepted: 2 * n, Ready: n - 3, Leased: 3, Expired: n}, account(t, p, "g"))
}

// In one step the leases of two queues end. The record of the second one is refused.
func TestARefusedRecordOfOneQueueKeepsNobodyOfAnotherAsleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c clock
		var writes atomic.Int64
		writes.Store(-1_000_000)
		b := open(t, at(vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpWritev && writes.Add(1) == 2 {
				return syscall.ENOSPC
			}
			return nil
		}), &c))
		p := obtain(t, b, "t")
		publish(t, p, "a")
		var rung []*bells
		for _, name := range []string{"x", "y"} {
			holds, _ := consume(t, p, oneEach(name), 1)
			require.Len(t, lease(t, holds, 1), 1)
			waits, r := consume(t, p, oneEach(name), 2)
			require.Empty(t, lease(t, waits, 1))
			rung = append(rung, r)
		}
		err := p.Inspect().Step(func() {
			writes.Store(0)
			c.ns.Add(2 * second)
		})
		require.ErrorIs(t, err, syscall.ENOSPC)
		require.EqualValues(t, 1, rung[0].n.Load()+rung[1].n.Load(), "that of the queue whose record was taken")
		c.ns.Add(2 * second)
		b.Tick()
		c.ns.Add(6 * second) // once the disk has room again, the other lease gets time for an extension
		until(t, "both are woken", func() bool { b.Tick(); return rung[0].n.Load() == 1 && rung[1].n.Load() == 1 })
	})
}

func TestRemovedSubscriptionsLeaveNoBellBehind(t *testing.T) {
	for _, level := range []protocol.Level{protocol.LevelWritten, protocol.LevelDurable} {
		o := options(vfs.NewMem())
		o.Topic = protocol.TopicSettings{{ID: protocol.SettingDurability, Value: uint64(level)}}
		b := open(t, o)
		p := obtain(t, b, "t")
		for range 10 {
			w, rung := consume(t, p, group("g"), 1)
			require.Empty(t, lease(t, w, 10))
			require.Equal(t, 1, p.PartLog().Waiters())
			require.NoError(t, b.DeleteSubscription(context.Background(), "t", "g"))
			require.EqualValues(t, 1, rung.n.Load(), "its consumer is told")
			w.Close()
			require.Zero(t, p.PartLog().Waiters())
		}
	}
}

func TestEveryWaitingConsumerIsToldThatTheTopicIsGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := open(t, options(vfs.NewMem()))
		for i := range 20 {
			name := "t" + strconv.Itoa(i)
			p := obtain(t, b, name)
			var list []*partition.Consumer
			var rung []*bells
			for k := range uint64(8) {
				w, r := consume(t, p, group("g"), k+1)
				list, rung = append(list, w), append(rung, r)
				require.Empty(t, lease(t, w, 1))
			}
			require.NoError(t, b.Delete(name))
			for k, w := range list {
				until(t, "woken", func() bool { return rung[k].n.Load() > 0 }) // a flush may have taken it out of the line, and is about to
				_, _, err := w.Lease(1, nil)
				require.ErrorIs(t, err, code.ErrDeleted)
				w.Close()
			}
		}
	})
}

func TestOrderThatIsTurnedOnHoldsForWhatIsOut(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "t")
	put(t, p, marked(t, protocol.Prelude{}, "a", "b", "c"))
	w, _ := consume(t, p, group("g"), 1)
	g := lease(t, w, 1)
	_, err := b.CreateSubscription(context.Background(), "t", group("g", uint64(protocol.SettingOrdered), 1), protocol.SubscriptionAlter)
	require.NoError(t, err)
	require.Empty(t, lease(t, w, 1), "its key is out")
	settle(t, w, protocol.SettleAck, g[0], 0)
	require.Equal(t, []uint64{1}, offsets(lease(t, w, 5)))
}
