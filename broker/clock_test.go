package broker

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const year = 365 * 24 * 3600 * second

// clocked are options of a broker whose clock can be set, apart from the time that passes.
func clocked(disk vfs.FS, c, passed *clock) Options {
	o := at(disk, c)
	o.Elapsed = passed.now
	return o
}

// pass lets time pass on both.
func pass(c, passed *clock, ns int64) {
	c.ns.Add(ns)
	passed.ns.Add(ns)
}

// A lease lasts as long as was said and a pause too, whatever the clock is set to meanwhile.
func TestLeasesAndPausesLastAsLongAsWasSaidWhateverTheClock(t *testing.T) {
	for name, by := range map[string]int64{"a year ahead": year, "a year back": -year, "an hour back": -3600 * second, "two seconds ahead": 2 * second} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var c, passed clock
				b := open(t, clocked(vfs.NewMem(), &c, &passed))
				p := obtain(t, b, "t")
				w, _ := consume(t, p, group("g", uint64(protocol.SettingVisibility), 10_000, uint64(protocol.SettingBackoffMin), 5000, uint64(protocol.SettingBackoffMax), 5000,
					uint64(protocol.SettingBackoffJitter), 0), 1)
				publish(t, p, "leased", "paused")
				require.Len(t, lease(t, w, 1), 1)
				settle(t, w, protocol.SettleNack, lease(t, w, 1)[0], 5000)
				c.ns.Add(by) // what the clock shows is not what has passed
				b.Tick()
				require.Equal(t, protocol.QueueCounts{Accepted: 2, Leased: 1, Retrying: 1}, account(t, p, "g"))
				pass(&c, &passed, 4*second)
				b.Tick()
				require.Equal(t, protocol.QueueCounts{Accepted: 2, Leased: 1, Retrying: 1}, account(t, p, "g"))
				pass(&c, &passed, 2*second)
				b.Tick()
				require.Equal(t, protocol.QueueCounts{Accepted: 2, Leased: 1, Ready: 1}, account(t, p, "g"))
				pass(&c, &passed, 5*second)
				b.Tick()
				require.Equal(t, protocol.QueueCounts{Accepted: 2, Retrying: 1, Ready: 1}, account(t, p, "g"))
			})
		})
	}
}

// Leases and pauses end in their time, too, when the clock was set while nobody asked for anything but the time.
func TestTheAgendaNoticesAClockThatWasSetBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c, passed clock
		b := open(t, clocked(vfs.NewMem(), &c, &passed))
		p := obtain(t, b, "t")
		w, bells := consume(t, p, group("g", uint64(protocol.SettingVisibility), 10_000, uint64(protocol.SettingBackoffMin), 0), 1)
		publish(t, p, "a")
		require.Len(t, lease(t, w, 1), 1)
		require.Empty(t, lease(t, w, 1))
		pass(&c, &passed, second)
		c.ns.Add(-year)
		pass(&c, &passed, 11*second)
		require.Eventually(t, func() bool { return bells.n.Load() > 0 }, 2*time.Minute, time.Millisecond)
		require.Len(t, lease(t, w, 1), 1)
	})
}

// A clock that was set back while the broker was down, or killed after it, keeps no message for longer than was said.
func TestAClockThatWasSetBackOverARestartHoldsNothing(t *testing.T) {
	for name, clean := range map[string]bool{"clean": true, "killed": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var c, passed clock
				disk := vfs.NewMem()
				b := open(t, clocked(disk, &c, &passed))
				p := obtain(t, b, "t")
				w, _ := consume(t, p, group("g", uint64(protocol.SettingVisibility), 10_000, uint64(protocol.SettingBackoffMin), 5000, uint64(protocol.SettingBackoffMax), 5000,
					uint64(protocol.SettingBackoffJitter), 0), 1)
				publish(t, p, "leased", "paused")
				require.Len(t, lease(t, w, 1), 1)
				settle(t, w, protocol.SettleNack, lease(t, w, 1)[0], 5000)
				if clean {
					require.NoError(t, b.Close())
				} else {
					disk = disk.CrashClean()
				}
				c.ns.Add(-year)
				b = open(t, clocked(disk, &c, &passed))
				p = obtain(t, b, "t")
				b.Tick()
				require.Equal(t, protocol.QueueCounts{Accepted: 2, Leased: 1, Retrying: 1}, account(t, p, "g"))
				pass(&c, &passed, 11*second)
				b.Tick()
				require.Equal(t, uint64(1), account(t, p, "g").Ready)
				pass(&c, &passed, 6*second)
				b.Tick()
				require.Equal(t, protocol.QueueCounts{Accepted: 2, Ready: 2}, account(t, p, "g"))
			})
		})
	}
}

// Delayed messages go by the broker's clock: never before it shows their time, once whatever it does.
func TestDelayedMessagesGoByTheClockAndFireOnceWhateverItIsSetTo(t *testing.T) {
	var c, passed clock
	disk := vfs.NewMem()
	b := open(t, clocked(disk, &c, &passed))
	p := obtain(t, b, "t")
	begun := c.now()
	for i := range 5 {
		scheduleOne(t, p, begun+int64(i+1)*60*second, "m")
	}
	fired := func() uint64 {
		for b.Tick() {
		}
		return p.Log().Written().Offset
	}
	c.ns.Add(-year)
	require.Zero(t, fired())
	c.ns.Store(begun + 130*second)
	require.EqualValues(t, 2, fired())
	c.ns.Add(-3600 * second)
	require.EqualValues(t, 2, fired())
	require.NoError(t, b.Close())
	c.ns.Add(-year)
	b = open(t, clocked(disk, &c, &passed))
	p = obtain(t, b, "t")
	require.EqualValues(t, 2, fired())
	c.ns.Store(begun + year)
	require.EqualValues(t, 5, fired())
	c.ns.Store(begun)
	require.EqualValues(t, 5, fired())
}

// Time to live, a subscription's time without consumers and retention stand still while the clock is ahead.
func TestNothingEndsForAClockThatWasSetAhead(t *testing.T) {
	var c, passed clock
	b := open(t, clocked(vfs.NewMem(), &c, &passed))
	_, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingTTL, Value: 60_000}, {ID: protocol.SettingRetention, Value: 60_000}})
	require.NoError(t, err)
	p := obtain(t, b, "t")
	w, _ := consume(t, p, group("g"), 1)
	publish(t, p, "a", "b")
	put(t, p, marked(t, protocol.Prelude{Flags: protocol.FlagExpireAt, ExpireAt: uint64(c.now() + 60*second)}, "c"))
	c.ns.Add(year)
	b.Tend(context.Background())
	require.Equal(t, protocol.QueueCounts{Accepted: 3, Ready: 3}, account(t, p, "g"))
	require.Len(t, offsets(lease(t, w, 10)), 3)
}

// A clock that is slewed is followed: nothing jumps.
func TestASlewedClockMovesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c, passed clock
		b := open(t, clocked(vfs.NewMem(), &c, &passed))
		p := obtain(t, b, "t")
		w, _ := consume(t, p, group("g", uint64(protocol.SettingVisibility), 3600_000), 1)
		publish(t, p, "a")
		require.Len(t, lease(t, w, 1), 1)
		for range 3590 {
			passed.ns.Add(second)
			c.ns.Add(second + second/2000)
			b.Tick()
		}
		require.EqualValues(t, 1, account(t, p, "g").Leased)
		for range 15 {
			pass(&c, &passed, second)
			b.Tick()
		}
		require.Zero(t, account(t, p, "g").Leased)
	})
}
