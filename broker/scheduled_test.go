package broker

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func delayed(t testing.TB, due int64, value string) protocol.Run {
	t.Helper()
	b := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(due)}}
	require.NoError(t, b.Add([]byte("k"), []byte(value), nil))
	run, err := protocol.CheckRun(append([]byte(nil), b.Seal()...), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	return run
}

// Guarantee: a delayed message is published once and never early, unless it is cancelled.
func TestDelayedMessageEntersTheStreamWhenItIsDueAndOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		var c clock
		b := open(t, at(disk, &c))
		p := obtain(t, b, "t")
		w, rung := consume(t, p, group("g"), 1)
		require.Empty(t, lease(t, w, 1))
		now := c.now()
		first, _, err := p.Schedule(delayed(t, now+3*second, "later"), true)
		require.NoError(t, err)
		second2, _, err := p.Schedule(delayed(t, now+second, "sooner"), true)
		require.NoError(t, err)
		gone, end, err := p.Schedule(delayed(t, now+2*second, "never"), true)
		require.NoError(t, err)
		require.NoError(t, p.PartLog().WaitDurable(context.Background(), end.Index))
		require.Less(t, first, second2)
		require.Empty(t, contents(t, p))
		ok, err := p.Delays().Cancel(context.Background(), gone)
		require.NoError(t, err)
		require.True(t, ok)
		ok, err = p.Delays().Cancel(context.Background(), gone)
		require.NoError(t, err)
		require.False(t, ok, "it was called off before")
		require.NoError(t, b.Close())

		b = open(t, at(disk, &c))
		p = obtain(t, b, "t")
		w, rung = consume(t, p, group("g"), 1)
		require.Empty(t, lease(t, w, 1), "a restart shows nothing early")
		c.ns.Store(now + second - 1)
		b.Tick()
		require.Empty(t, contents(t, p))
		c.ns.Store(now + second)
		until(t, "fired", func() bool { return rung.n.Load() > 0 })
		require.Equal(t, []string{"sooner"}, contents(t, p))
		ok, err = p.Delays().Move(context.Background(), first, 0)
		require.NoError(t, err)
		require.True(t, ok)
		until(t, "fired", func() bool { return len(contents(t, p)) == 2 })
		require.Equal(t, []string{"sooner", "later"}, contents(t, p))
		ok, err = p.Delays().Cancel(context.Background(), first)
		require.NoError(t, err)
		require.False(t, ok, "it has fired")
		require.Equal(t, []uint64{0, 1}, append(offsets(lease(t, w, 1)), offsets(lease(t, w, 1))...))
		list, err := p.Delays().List(&protocol.ScheduleList{})
		require.NoError(t, err)
		require.Zero(t, list.Waiting)
	})
}

// TestDelayedMessagesFireOnceWhateverTheCrash cuts the power at every sync of the firing: what was
// acknowledged fires, once, and not before its time.
func TestDelayedMessagesFireOnceWhateverTheCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		rng := rand.New(rand.NewPCG(5, 9))
		var c clock
		var mu sync.Mutex
		type image struct {
			disk  *vfs.Mem
			acked int
			now   int64
		}
		var images []image
		acked := 0
		b := open(t, at(disk, &c))
		p := obtain(t, b, "t")
		start := c.now()
		disk.OnSync(func(op, name string) {
			mu.Lock()
			defer mu.Unlock()
			images = append(images, image{disk.Crash(rng), acked, c.now()}, image{disk.CrashClean(), acked, c.now()})
		})
		const n = 20
		for i := range n {
			_, end, err := p.Schedule(delayed(t, start+int64(i/5+1)*second, fmt.Sprint(i)), true)
			require.NoError(t, err)
			require.NoError(t, p.PartLog().WaitDurable(context.Background(), end.Index))
			mu.Lock()
			acked++
			mu.Unlock()
		}
		for i := range n / 5 {
			c.ns.Store(start + int64(i+1)*second)
			until(t, "fired", func() bool { return len(contents(t, p)) == 5*(i+1) })
			require.NoError(t, p.Log().Sync(context.Background()))
		}
		require.NoError(t, b.Close())
		disk.OnSync(nil)
		mu.Lock()
		defer mu.Unlock()
		require.Greater(t, len(images), 2*n)
		for i, im := range images {
			var late clock
			late.ns.Store(im.now)
			b, err := Open(at(im.disk, &late))
			require.NoError(t, err)
			tp, err := b.Topic("t")
			if err != nil {
				require.NoError(t, b.Close())
				continue
			}
			p := tp.Partitions()[0]
			for b.Tick() {
			}
			require.NoError(t, p.Log().Sync(context.Background())) // what was fired is visible then
			for _, v := range contents(t, p) {
				k, err := strconv.Atoi(v)
				require.NoError(t, err)
				require.LessOrEqual(t, start+int64(k/5+1)*second, im.now, "image %d: %s is early", i, v)
			}
			late.ns.Store(start + 10*second)
			until(t, "all past due fire", func() bool { b.Tick(); return len(contents(t, p)) >= im.acked })
			seen := map[string]int{}
			for _, v := range contents(t, p) {
				seen[v]++
			}
			for k := range im.acked {
				require.Equal(t, 1, seen[fmt.Sprint(k)], "image %d: message %d of %d acknowledged", i, k, im.acked)
			}
			require.NoError(t, b.Close())
		}
	})
}

// Reported elsewhere (lavinmq#1781, pulsar#22716): a delay fires early after overflow or a restart.
func TestDelaysOutOfRangeAreRefused(t *testing.T) {
	var c clock
	b := open(t, at(vfs.NewMem(), &c))
	p := obtain(t, b, "t")
	_, _, err := p.Schedule(delayed(t, c.now()+int64(protocol.MaxDelay)+1, "a"), true)
	require.ErrorIs(t, err, protocol.TooLarge)
	_, _, err = p.Schedule(delayed(t, c.now()+int64(protocol.MaxDelay), "a"), true)
	require.NoError(t, err)
	mixed := delayed(t, c.now()+second, "a")
	mixed.Bytes = append(mixed.Bytes, entry(t, "b")[0].Run.Bytes...)
	_, _, err = p.Schedule(mixed, true)
	require.ErrorIs(t, err, protocol.BadRequest)
	list, err := p.Delays().List(&protocol.ScheduleList{})
	require.NoError(t, err)
	require.Equal(t, uint64(1), list.Waiting)
	require.Equal(t, "k", list.Items[0].Key)
}
