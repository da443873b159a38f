package broker

import (
	"context"
	"path"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// anyhow waits for as long as it takes.
func anyhow() bool { return true }

// queueOf returns what EachQueue tells of a subscription.
func queueOf(t testing.TB, p *Partition, name string) (counts protocol.QueueCounts, oldest int64, delayed int) {
	t.Helper()
	found := false
	delayed, _ = p.EachQueue(anyhow, func(n string, c protocol.QueueCounts, _ queue.Withdrawals, at int64) {
		if n == name {
			counts, oldest, found = c, at, true
		}
	})
	require.True(t, found)
	return counts, oldest, delayed
}

// observed returns count and sum, in seconds, of a histogram.
func observed(h *metrics.Histogram) (uint64, float64) {
	var s metrics.Snapshot
	h.Snapshot(&s)
	return s.Count, s.Sum
}

func TestLatenessIsThatOfFiringAndOfTheFirstSend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c clock
		o := at(vfs.NewMem(), &c)
		o.Meters = metrics.NewMeters()
		b := open(t, o)
		p := obtain(t, b, "t")
		now := c.now()
		for i := range int64(3) {
			_, _, err := p.Schedule(delayed(t, now+second+i, "v"), true)
			require.NoError(t, err)
		}
		waiting, _ := p.EachQueue(anyhow, func(string, protocol.QueueCounts, queue.Withdrawals, int64) {})
		require.Equal(t, 3, waiting)
		c.ns.Store(now + 3*second)
		until(t, "fired and noted, in either order", func() bool { return len(contents(t, p)) == 3 && p.internals().UnsentFired == 3 })
		n, sum := observed(o.Meters.DelayFire)
		require.Equal(t, uint64(3), n)
		require.InDelta(t, 6.0, sum, 0.001, "each 2 s late")
		n, _ = observed(o.Meters.DelaySend)
		require.Zero(t, n, "nobody has got any")
		c.ns.Store(now + 6*second)
		p.Sending(0, 2, 2, 100)
		n, sum = observed(o.Meters.DelaySend)
		require.Equal(t, uint64(2), n)
		require.InDelta(t, 10.0, sum, 0.001, "each 5 s late")
		p.Sending(0, 3, 3, 100)
		n, sum = observed(o.Meters.DelaySend)
		require.Equal(t, uint64(3), n, "the first send of each counts")
		require.InDelta(t, 15.0, sum, 0.001)
		require.Zero(t, p.internals().UnsentFired)
	})
}

func TestAccountsAndOutcomesAreToldPerMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c clock
		b := open(t, at(vfs.NewMem(), &c))
		p := obtain(t, b, "t")
		w, _ := consume(t, p, group("g", uint64(protocol.SettingMaxAttempts), 2), 1)
		publish(t, p, "a", "b", "c", "d", "e", "f")
		first := c.now()
		c.ns.Add(second)
		publish(t, p, "later")
		grants := lease(t, w, 4)
		require.Len(t, offsets(grants), 4)
		at := func(offset uint64) protocol.Grant {
			g := grants[0]
			g.Base, g.Records = offset, 1
			return g
		}
		settle(t, w, protocol.SettleAck, at(0), 0)
		settle(t, w, protocol.SettleAck, at(1), 0)
		settle(t, w, protocol.SettleNack, at(2), 5000)
		settle(t, w, protocol.SettleDead, at(3), 0)
		until(t, "buried", func() bool { return account(t, p, "g").Dead == 1 })
		counts, oldest, _ := queueOf(t, p, "g")
		require.Equal(t, protocol.QueueCounts{Accepted: 7, Ready: 3, Retrying: 1, Acked: 2, Dead: 1}, counts)
		require.Equal(t, first, oldest, "of e, which was appended with a")
		counts, oldest, _ = queueOf(t, obtain(t, b, "t.dlq"), settingrules.DeadLetterQueue)
		require.Equal(t, protocol.QueueCounts{Accepted: 1, Ready: 1}, counts)
		require.Zero(t, oldest, "a dead letter waits for people: it says nothing about workers")
		more := lease(t, w, 2)
		require.Len(t, offsets(more), 2)
		_, oldest, _ = queueOf(t, p, "g")
		require.Equal(t, first+second, oldest, "e and f are leased")
		settle(t, w, protocol.SettleRelease, more[0], 0)
		c.ns.Add(100 * second)
		for b.Tick() {
		}
		require.Len(t, offsets(lease(t, w, 10)), 4)
		c.ns.Add(100 * second)
		for b.Tick() {
		}
		until(t, "c is buried: that was its second attempt", func() bool { return b.rt.Counts.Dead.Load() >= 2 })
		s := protocol.Stats{Items: b.Stats()}
		require.Equal(t, uint64(2), s.Get("messages_acked"))
		require.Equal(t, uint64(1), s.Get("messages_nacked"))
		require.Equal(t, uint64(more[0].Records), s.Get("messages_released"))
		require.Equal(t, uint64(2), s.Get("messages_dead"))
		require.Equal(t, uint64(3), s.Get("messages_lost"), "of e, f and later")
	})
}

func TestLagIsThatOfTheFirstRecordThatIsNotCommitted(t *testing.T) {
	var c clock
	b := open(t, at(vfs.NewMem(), &c))
	p := obtain(t, b, "t")
	var times []int64
	for range 4 {
		times = append(times, c.now())
		publish(t, p, "x", "y")
		c.ns.Add(second)
	}
	type state struct {
		lag   uint64
		since int64
	}
	lags := func() map[string]state {
		m := map[string]state{}
		p.Groups().EachGroup(func(group string, lag uint64, since int64) { m[group] = state{lag, since} })
		return m
	}
	require.Empty(t, lags())
	ctx := context.Background()
	require.NoError(t, p.Groups().Commit(ctx, "slow", 0))
	require.NoError(t, p.Groups().Commit(ctx, "half", 5))
	require.NoError(t, p.Groups().Commit(ctx, "done", 8))
	require.Equal(t, map[string]state{"slow": {8, times[0]}, "half": {3, times[2]}, "done": {0, 0}}, lags())
}

func TestRecoveryIsInTheNumbers(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, at(disk, &clock{}))
	p := obtain(t, b, "t")
	publish(t, p, "a")
	_, err := p.Append(entry(t, "torn"), false)
	require.NoError(t, err)
	killed := disk.CrashClean()
	name := ""
	list, err := killed.ReadDir(p.dir)
	require.NoError(t, err)
	for _, e := range list {
		if strings.HasSuffix(e.Name, ".wal") {
			name = path.Join(p.dir, e.Name)
		}
	}
	f, err := killed.OpenWrite(name)
	require.NoError(t, err)
	size, _ := p.Log().Size()
	_, err = f.WriteAt([]byte{0xFF}, size-1)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	b = open(t, at(killed, &clock{}))
	s := protocol.Stats{Items: b.Stats()}
	require.Positive(t, s.Get("recovery_truncated_bytes"))
}
