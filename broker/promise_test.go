package broker

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// leaseAll leases until nothing is left, and returns the grants.
func leaseAll(t testing.TB, c *partition.Consumer) (list []protocol.Grant) {
	t.Helper()
	for {
		g := lease(t, c, 1000)
		if len(g) == 0 {
			return list
		}
		list = append(list, g...)
	}
}

// settleAll settles grants of one consumer together, and returns the refusals.
func settleAll(t testing.TB, c *partition.Consumer, verb protocol.SettleVerb, grants []protocol.Grant) []protocol.SettleRefusal {
	t.Helper()
	var items []protocol.SettleItem
	for _, g := range grants {
		items = append(items, protocol.SettleItem{Verb: verb, Lease: g.Lease, Base: g.Base, Records: g.Records, Millis: protocol.BackoffMillis, Reason: "because"})
	}
	var reply protocol.SettleReply
	_, err := c.Settle(items, &reply)
	require.NoError(t, err)
	return reply.Refused
}

// Reported elsewhere (nats-server#2083): removed messages count as in flight.
func TestPlacesOfMessagesThatRetentionRemovedAreFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c clock
		b := open(t, at(vfs.NewMem(), &c))
		_, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 60_000}, {ID: protocol.SettingSegmentAge, Value: 1000}})
		require.NoError(t, err)
		p := obtain(t, b, "t")
		publish(t, p, "0", "1", "2", "3", "4", "5", "6", "7", "8", "9")
		w, rung := consume(t, p, group("g", uint64(protocol.SettingMaxInFlight), 10, uint64(protocol.SettingVisibility), 12*3600*1000, uint64(protocol.SettingRetain), 0), 1)
		gone := lease(t, w, 100)
		require.Len(t, offsets(gone), 10)
		publish(t, p, "a", "b", "c", "d", "e", "f", "g", "h", "i", "j")
		require.Empty(t, lease(t, w, 100), "ten are out")

		c.ns.Add(2 * second)
		b.Tend(context.Background()) // the segment is old enough
		publish(t, p, "k")
		c.ns.Add(59 * second)
		for range 3 {
			b.Tend(context.Background())
		}
		require.Equal(t, uint64(20), p.PartLog().Start())
		require.Equal(t, protocol.QueueCounts{Accepted: 21, Ready: 1, Expired: 20}, account(t, p, "g"))
		until(t, "the consumer is told", func() bool { return rung.n.Load() > 0 })
		g := lease(t, w, 100)
		require.Equal(t, []uint64{20}, offsets(g))
		late := settleAll(t, w, protocol.SettleAck, gone)
		require.Len(t, late, len(gone))
		for _, r := range late {
			require.Equal(t, protocol.LeaseLost, r.Status)
		}
		settle(t, w, protocol.SettleAck, g[0], 0)
		require.Equal(t, protocol.QueueCounts{Accepted: 21, Acked: 1, Expired: 20}, account(t, p, "g"))
		publish(t, p, "0", "1", "2", "3", "4", "5", "6", "7", "8", "9")
		require.Len(t, offsets(leaseAll(t, w)), 10, "late acks gave no place away")
	})
}

// Reported elsewhere (faktory#409): a job dies with attempts left.
func TestMessageWhoseConsumersDieIsDeliveredAsOftenAsItMayBe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c clock
		b := open(t, at(vfs.NewMem(), &c))
		p := obtain(t, b, "t")
		publish(t, p, "survives", "fails")
		spec := group("g", uint64(protocol.SettingMaxAttempts), 5, uint64(protocol.SettingBackoffMin), 0, uint64(protocol.SettingBackoffMax), 0)
		for attempt := uint16(1); attempt <= 4; attempt++ {
			w, _ := consume(t, p, spec, uint64(attempt))
			g := lease(t, w, 1)
			require.Equal(t, []uint64{0}, offsets(g))
			require.Equal(t, attempt, g[0].Attempt)
			w.Close() // and never comes back
			c.ns.Add(partition.LeaveGrace + second)
			until(t, "its lease ends", func() bool { return account(t, p, "g").Ready == 2 })
		}
		w, _ := consume(t, p, spec, 9)
		g := lease(t, w, 1)
		require.Equal(t, uint16(5), g[0].Attempt, "the last attempt is one, too")
		settle(t, w, protocol.SettleAck, g[0], 0)
		for attempt := uint16(1); attempt <= 5; attempt++ {
			g := lease(t, w, 1)
			require.Equal(t, []uint64{1}, offsets(g))
			require.Equal(t, attempt, g[0].Attempt)
			settle(t, w, protocol.SettleNack, g[0], protocol.BackoffMillis)
		}
		until(t, "moved", func() bool { return account(t, p, "g").Dead == 1 })
		require.Equal(t, protocol.QueueCounts{Accepted: 2, Acked: 1, Dead: 1}, account(t, p, "g"))
		require.Equal(t, map[string]string{"fails": "5"}, storedLetters(t, b, "t.dlq"))
	})
}

// storedLetters reads dead letters: value and attempts. Each is there once.
func storedLetters(t testing.TB, b *Broker, name string) map[string]string {
	t.Helper()
	list := map[string]string{}
	require.NoError(t, obtain(t, b, name).eachRecord(context.Background(), 0, func(r *protocol.Record) {
		require.NotContains(t, list, string(r.Value), "a letter is there twice")
		n, _ := r.Headers.Get(jobwire.HeaderAttempts)
		list[string(r.Value)] = string(n)
	}))
	return list
}

// dieAll makes a topic whose messages from first on are all dying, and holds the burials up.
func dieAll(t testing.TB, b *Broker, values ...string) (p *Partition, dig func()) {
	t.Helper()
	dig = sync.OnceFunc(b.rt.DeadLetters.Hold())
	t.Cleanup(dig)
	p = obtain(t, b, "t")
	publish(t, p, values...)
	w, _ := consume(t, p, group("g", uint64(protocol.SettingMaxAttempts), 1), 1)
	require.Empty(t, settleAll(t, w, protocol.SettleNack, leaseAll(t, w)))
	require.Equal(t, uint64(len(values)), account(t, p, "g").Retrying)
	return p, dig
}

// Guarantee: a job that fails for good gets exactly one dead letter.
func TestDeadLettersThatWereDeletedMeanwhileAreMadeAgain(t *testing.T) {
	for _, crash := range []bool{false, true} {
		t.Run(fmt.Sprintf("crash=%v", crash), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := vfs.NewMem()
				b := open(t, options(disk))
				_, dig := dieAll(t, b, "o", "p", "q", "r", "s", "u", "v", "w")
				dig()
				p := obtain(t, b, "t")
				until(t, "moved", func() bool { return account(t, p, "g").Dead == 8 })

				_, dig = dieAll(t, b, "x", "y", "z") // behind the eight that are there
				require.NoError(t, b.Delete("t.dlq"))
				if crash { // between the letters and what the source says of them
					disk = withLettersOnly(t, disk, b, dig)
					b = open(t, options(disk))
					p = obtain(t, b, "t")
					dig = func() {}
				}
				dig()
				until(t, "moved", func() bool { return account(t, p, "g").Dead == 11 })
				require.Equal(t, map[string]string{"x": "1", "y": "1", "z": "1"}, storedLetters(t, b, "t.dlq"))
			})
		})
	}
}

// withLettersOnly lets a broker bury and returns the disk as it is when the dead letters are durable
// and the source does not know yet.
func withLettersOnly(t testing.TB, disk *vfs.Mem, b *Broker, dig func()) *vfs.Mem {
	t.Helper()
	var image *vfs.Mem
	var mu sync.Mutex
	disk.OnSync(func(_, name string) {
		mu.Lock()
		defer mu.Unlock()
		to, ok := b.topics.get("t.dlq")
		if image != nil || !ok {
			return
		}
		for _, d := range to.Partitions() {
			if d.Log() != nil && strings.HasPrefix(name, d.dir) && d.Log().Written().Offset > 0 {
				image = disk.CrashClean()
			}
		}
	})
	dig()
	until(t, "the letters are there", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return image != nil
	})
	require.NoError(t, b.Close())
	disk.OnSync(nil)
	return image
}

// Reported elsewhere (rabbitmq-server#8495): dead letters are lost or loop.
func TestDyingMessagesStayUntilTheirLettersCanBeWritten(t *testing.T) {
	want := map[string]string{"o": "1", "x": "1", "y": "1", "z": "1"}
	for what, fault := range map[string]syscall.Errno{"full": syscall.ENOSPC, "failed": syscall.EIO} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				mem := vfs.NewMem()
				var dir atomic.Pointer[string] // whose writes fail
				b := open(t, options(vfs.Fault(mem, func(op vfs.Op) error {
					hit := op.Kind == vfs.OpSync // behind the append: the letters are there, and nobody can be sure
					if fault == syscall.ENOSPC {
						hit = op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev
					}
					if d := dir.Load(); d != nil && hit && strings.HasPrefix(op.Name, *d) {
						return fault
					}
					return nil
				})))
				p, dig := dieAll(t, b, "o")
				dig()
				until(t, "moved", func() bool { return account(t, p, "g").Dead == 1 })
				dir.Store(&obtain(t, b, "t.dlq").dir)
				_, dig = dieAll(t, b, "x", "y", "z")
				dig()
				for range 3 {
					require.True(t, b.Bury(context.Background()), "they cannot be moved")
					require.Equal(t, protocol.QueueCounts{Accepted: 4, Retrying: 3, Dead: 1}, account(t, p, "g"))
				}
				dir.Store(nil)
				if fault == syscall.EIO { // such a disk is not believed again before a restart
					require.True(t, b.Bury(context.Background()))
					image := mem.Crash(rand.New(rand.NewPCG(4, 8)))
					if err := b.Close(); err != nil {
						t.Log(err)
					}
					b = open(t, options(image))
					p = obtain(t, b, "t")
				}
				until(t, "moved", func() bool { b.Bury(context.Background()); return account(t, p, "g").Dead == 4 })
				require.Equal(t, want, storedLetters(t, b, "t.dlq"))
			})
		})
	}
}

// TestEverySecondAckOfManySurvives acks every second of a hundred thousand messages, which no list
// of a few ranges tells, and restarts.
//
// Reported elsewhere (pulsar#25540): acks with many gaps are lost.
func TestEverySecondAckOfManySurvives(t *testing.T) {
	const n, each = 100_000, 1000
	for _, end := range []string{"closed", "killed", "without checkpoint"} {
		t.Run(end, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := vfs.NewMem()
				var c clock
				b := open(t, at(disk, &c))
				p := obtain(t, b, "t")
				values := strings.Split(strings.Repeat("m,", each-1)+"m", ",")
				for range n / each {
					publish(t, p, values...)
				}
				spec := group("g", uint64(protocol.SettingMaxInFlight), 1_000_000, uint64(protocol.SettingConsumerInFlight), 100_000,
					uint64(protocol.SettingBackoffMin), 0, uint64(protocol.SettingBackoffMax), 0)
				w, _ := consume(t, p, spec, 1)
				for _, g := range leaseAll(t, w) {
					var odd []protocol.Grant
					for o := g.Base | 1; o < g.End(); o += 2 {
						odd = append(odd, protocol.Grant{Lease: g.Lease, Base: o, Records: 1})
					}
					require.Empty(t, settleAll(t, w, protocol.SettleAck, odd))
				}
				require.Equal(t, protocol.QueueCounts{Accepted: n, Leased: n / 2, Acked: n / 2}, account(t, p, "g"))
				if end == "killed" {
					disk = disk.CrashClean()
				}
				require.NoError(t, b.Close())
				if end == "without checkpoint" {
					dropCheckpoints(t, disk, p.dir)
				}
				c.ns.Add(60 * second)
				b = open(t, at(disk, &c))
				p = obtain(t, b, "t")
				c.ns.Add(30 * second) // the time that a restart gives the workers to return
				until(t, "all leases ended", func() bool { return account(t, p, "g").Ready == n/2 })
				w, _ = consume(t, p, spec, 2)
				next := uint64(0)
				for _, g := range leaseAll(t, w) {
					require.Equal(t, uint16(2), g.Attempt)
					for o := g.Base; o < g.End(); o++ {
						if o != next {
							require.Equal(t, next, o)
						}
						next += 2
					}
				}
				require.EqualValues(t, n, next)
			})
		})
	}
}

// inPlace appends messages of one lane and is done when they are visible.
func inPlace(t testing.TB, p *Partition, lane protocol.Lane, n int) {
	t.Helper()
	end, err := p.Append(inLane(t, lane, strings.Split(strings.Repeat("m,", n-1)+"m", ",")...), true)
	require.NoError(t, err)
	require.NoError(t, p.PartLog().WaitDurable(context.Background(), end.Index))
}

// TestHighLaneGetsTheNextPlaceAndTheLowLaneItsShare fills all places with low messages and sends high
// ones: each place that becomes free is theirs, less the share of the low lane.
//
// Reported elsewhere (asynq#314): low-priority jobs occupy all workers.
func TestHighLaneGetsTheNextPlaceAndTheLowLaneItsShare(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "t")
	const low = 10_000
	for range low / 1000 {
		inPlace(t, p, protocol.LaneLow, 1000)
	}
	w, _ := consume(t, p, group("g", uint64(protocol.SettingMaxInFlight), 10), 1)
	out := leaseEach(t, w, 10)
	require.Len(t, out, 10)
	inPlace(t, p, protocol.LaneHigh, 100)
	next := func() (high bool) {
		settle(t, w, protocol.SettleAck, out[0], 0)
		g := leaseEach(t, w, 1)
		require.Len(t, g, 1, "a place is free")
		out = append(out[1:], g...)
		return g[0].Base >= low
	}
	require.True(t, next(), "the first place that becomes free")
	high := 1
	for range 149 {
		if next() {
			high++
		}
	}
	require.Equal(t, 100, high, "all of them long before the low ones")

	for range 5 { // while there are high ones without end
		inPlace(t, p, protocol.LaneHigh, 200)
		share := 0
		for range 100 {
			if !next() {
				share++
			}
		}
		require.GreaterOrEqual(t, share, 7, "the share of the low lane")
		require.LessOrEqual(t, share, 50, "and not more than half")
	}
}

// leaseEach leases n messages, one at a time.
func leaseEach(t testing.TB, c *partition.Consumer, n int) (list []protocol.Grant) {
	t.Helper()
	for range n {
		list = append(list, lease(t, c, 1)...)
	}
	return list
}

// TestEveryMessageOfRacingProducersIsFoundByStreamAndQueue lets eight producers append to three lanes
// at a time, with a consumer at work: nothing hides between offset and lane, and each producer's
// order holds in its lane.
func TestEveryMessageOfRacingProducersIsFoundByStreamAndQueue(t *testing.T) {
	const producers, each, batch = 8, 2500, 5
	lanes := []protocol.Lane{protocol.LaneHigh, protocol.LaneNormal, protocol.LaneLow}
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "t")
	w, _ := consume(t, p, group("g", uint64(protocol.SettingMaxInFlight), 1_000_000, uint64(protocol.SettingConsumerInFlight), 100_000), 1)
	var joined sync.WaitGroup
	for k := range producers {
		joined.Go(func() {
			for i := 0; i < each; i += batch {
				lane := lanes[(i/batch+k)%len(lanes)]
				var values []string
				for j := range batch {
					values = append(values, fmt.Sprintf("%d/%d %d", k, lane, i+j))
				}
				_, err := p.Append(inLane(t, lane, values...), i%100 == 0)
				if err != nil {
					t.Error(err)
				}
			}
		})
	}
	var order []uint64
	for finished := false; ; {
		g := lease(t, w, 100)
		order = append(order, offsets(g)...)
		require.Empty(t, settleAll(t, w, protocol.SettleAck, g))
		if len(g) == 0 && finished {
			break
		}
		if len(g) == 0 {
			joined.Wait()
			require.NoError(t, p.Log().Sync(context.Background()))
			finished = true
		}
	}
	stream := contents(t, p)
	require.Len(t, stream, producers*each)
	require.Len(t, order, producers*each)
	require.Equal(t, protocol.QueueCounts{Accepted: producers * each, Acked: producers * each}, account(t, p, "g"))
	var found []string
	for _, o := range order {
		found = append(found, stream[o])
	}
	for name, list := range map[string][]string{"stream": stream, "queue": found} {
		last, seen := map[string]int{}, map[string]bool{}
		for _, v := range list {
			key, number, _ := strings.Cut(v, " ")
			i := 0
			if _, err := fmt.Sscan(number, &i); err != nil || seen[v] || i < last[key] {
				require.Fail(t, "out of order or twice", "%s: %s behind %d", name, v, last[key])
			}
			last[key], seen[v] = i, true
		}
		require.Len(t, seen, producers*each, name)
	}
}

// TestPastDueMessagesAllFireAtTheStart has ten thousand of them, of one instant, and calls some off
// on the way.
func TestPastDueMessagesAllFireAtTheStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 10_000
		disk := vfs.NewMem()
		var c clock
		b := open(t, at(disk, &c))
		p := obtain(t, b, "t")
		due := c.now() + second
		var first, last uint64
		for i := range n {
			ticket, _, err := p.Schedule(delayed(t, due, fmt.Sprint(i)), i == n-1)
			require.NoError(t, err)
			if i == 0 {
				first = ticket
			}
			last = ticket
		}
		require.NoError(t, p.Log().Sync(context.Background()))
		image := disk.CrashClean()
		require.NoError(t, b.Close())
		c.ns.Store(due + int64(time.Hour))
		b = open(t, at(image, &c))
		p = obtain(t, b, "t")
		called := 0
		for ticket := first; ticket <= last; ticket += 97 { // before it fires, or behind it
			ok, err := p.Delays().Cancel(context.Background(), ticket)
			require.NoError(t, err)
			if ok {
				called++
			}
		}
		until(t, "all of them are out", func() bool {
			list, err := p.Delays().List(&protocol.ScheduleList{Flags: protocol.ScheduleCountsOnly})
			return errors.Is(err, nil) && list.Waiting == 0 && p.PartLog().Visible().Offset == uint64(n-called)
		})
		seen := map[string]bool{}
		for _, v := range contents(t, p) {
			require.False(t, seen[v], v)
			seen[v] = true
		}
		require.Len(t, seen, n-called)
	})
}

// TestErrorsOfTheDiskCostNoAttempts fails the writes of leases and of settles: neither counts against
// the message, and what was not written down did not happen.
func TestErrorsOfTheDiskCostNoAttempts(t *testing.T) {
	var full atomic.Bool
	b := open(t, options(vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
		if full.Load() && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev) {
			return syscall.ENOSPC
		}
		return nil
	})))
	p := obtain(t, b, "t")
	publish(t, p, "a", "b")
	w, _ := consume(t, p, group("g", uint64(protocol.SettingMaxAttempts), 2, uint64(protocol.SettingBackoffMin), 0, uint64(protocol.SettingBackoffMax), 0), 1)
	for range 5 {
		full.Store(true)
		_, _, err := w.Lease(1, nil)
		require.ErrorIs(t, err, syscall.ENOSPC)
		full.Store(false)
		require.Equal(t, protocol.QueueCounts{Accepted: 2, Ready: 2}, account(t, p, "g"))
	}
	g := lease(t, w, 1)
	require.Equal(t, uint16(1), g[0].Attempt)
	for range 5 {
		full.Store(true)
		var reply protocol.SettleReply
		_, err := w.Settle([]protocol.SettleItem{{Verb: protocol.SettleNack, Lease: g[0].Lease, Base: 0, Records: 1}}, &reply)
		require.ErrorIs(t, err, syscall.ENOSPC)
		full.Store(false)
		require.Equal(t, protocol.QueueCounts{Accepted: 2, Ready: 1, Leased: 1}, account(t, p, "g"))
	}
	settle(t, w, protocol.SettleNack, g[0], 0)
	g = lease(t, w, 1)
	require.Equal(t, []uint64{0}, offsets(g))
	require.Equal(t, uint16(2), g[0].Attempt)
	settle(t, w, protocol.SettleAck, g[0], 0)
	require.Equal(t, protocol.QueueCounts{Accepted: 2, Ready: 1, Acked: 1}, account(t, p, "g"))
}
