package broker

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A burial makes the topic of the dead letters, for which it needs what Close holds.
func TestCloseDuringABurialEnds(t *testing.T) {
	b, err := Open(options(vfs.NewMem()))
	require.NoError(t, err)
	_, dig := dieAll(t, b, "a")
	b.joined.Go(func() { b.Bury(context.Background()) }) // as the broker's own goroutine, in the middle of it
	closed := make(chan error, 1)
	go func() { closed <- b.Close() }()
	until(t, "Close begins", b.closed.Load)
	dig()
	until(t, "Close ends", func() bool { return len(closed) == 1 })
	require.NoError(t, <-closed)
}

// The source's topic acknowledges what is written. Before a letter is written, that its message is dying
// is durable: a power cut that kept the letter alone would lead to a second one.
func TestMessageIsDurablyDyingBeforeItsLetterIsWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var source atomic.Pointer[Partition]
		var letters string // directory of the dead letters
		var looked, early atomic.Int64
		o := options(vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
			if p := source.Load(); p != nil && op.Kind == vfs.OpWritev && strings.HasPrefix(op.Name, letters) {
				looked.Add(1)
				if p.Log().Durable().Index < p.Log().Written().Index {
					early.Add(1)
				}
			}
			return nil
		}))
		o.WriteBehindInterval = time.Hour
		b := open(t, o)
		_, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingDurability, Value: uint64(protocol.LevelWritten)}})
		require.NoError(t, err)
		p, dig := dieAll(t, b, "first")
		dig()
		until(t, "there are dead letters", func() bool { return account(t, p, "g").Dead == 1 })
		require.NoError(t, p.Log().Sync(context.Background())) // dead-lettering waits for this flush, and no timer runs it
		letters = obtain(t, b, "t.dlq").dir
		_, dig = dieAll(t, b, "a", "b")
		require.Less(t, p.Log().Durable().Index, p.Log().Written().Index)
		source.Store(p)
		dig()
		until(t, "moved", func() bool { return looked.Load() > 0 && account(t, p, "g").Dead == 3 })
		require.Zero(t, early.Load())
	})
}

func TestLettersOfLargeMessagesGoInBatchesOfBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n, size = 40, 100_000
		b := open(t, options(vfs.NewMem()))
		var values []string
		for i := range n {
			values = append(values, fmt.Sprintf("%2d%s", i, strings.Repeat("x", size)))
		}
		release := b.rt.DeadLetters.Hold()
		p := obtain(t, b, "t")
		for _, v := range values {
			publish(t, p, v)
		}
		w, _ := consume(t, p, group("g"), 1)
		refused := settleAll(t, w, protocol.SettleDead, leaseAll(t, w))
		release()
		require.Empty(t, refused)
		until(t, "moved", func() bool { return account(t, p, "g").Dead == n })
		dead := obtain(t, b, "t.dlq")
		require.Equal(t, values, contents(t, dead))
		r := dead.Log().FrameReader()
		defer r.Close()
		for offset := uint64(0); offset < n; {
			f, err := r.Offset(offset)
			require.NoError(t, err)
			require.Less(t, len(f), 1<<20+2*size)
			_, offset = f.Span()
		}
	})
}

// The broker cannot tell the messages of an opaque frame apart: one letter has the whole frame.
func TestOpaqueFrameHasOneLetter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 1000
		b := open(t, options(vfs.NewMem()))
		p := obtain(t, b, "t")
		f, err := protocol.AppendOpaque(nil, nil, []byte(strings.Repeat("x", 10_000)), n)
		require.NoError(t, err)
		run, err := protocol.CheckRun(f, protocol.DefaultMessageBytes)
		require.NoError(t, err)
		e := entry(t, "")
		e[0].Run = run
		put(t, p, e)
		w, _ := consume(t, p, group("g"), 1)
		require.Empty(t, settleAll(t, w, protocol.SettleDead, leaseAll(t, w)))
		until(t, "moved", func() bool { return account(t, p, "g").Dead == n })
		require.EqualValues(t, 1, obtain(t, b, "t.dlq").PartLog().Visible().Offset)
	})
}

// After a crash the dead letters are looked through, while another client publishes to them: what is written
// there and cannot be read yet is waited for.
func TestSearchOfTheDeadLettersWaitsForWhatIsWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := options(vfs.NewMem())
		o.WriteBehindInterval = time.Hour
		b := open(t, o)
		p, dig := dieAll(t, b, "a")
		dead := obtain(t, b, "t.dlq")
		_, err := b.CreateSubscription(context.Background(), "t.dlq", group(settingrules.DeadLetterQueue), 0)
		require.NoError(t, err)
		require.NoError(t, p.Inspect().Rebuild()) // as at a start
		_, err = dead.Append(entry(t, "busy"), false)
		require.NoError(t, err)
		require.Less(t, dead.PartLog().Visible().Offset, dead.Log().Written().Offset)
		dig()
		require.False(t, b.Bury(context.Background()))
		until(t, "moved", func() bool { return account(t, p, "g").Dead == 1 })
		require.Zero(t, b.rt.Counts.DeadLetterErrors.Load())
		require.Equal(t, []string{"busy", "a"}, contents(t, dead))
	})
}

// TestALetterIsFoundWhereItWentBeforeARaise: dead letters that got more partitions go elsewhere, and what arrived
// before the SETTLE that says so could be written is found where it went.
func TestALetterIsFoundWhereItWentBeforeARaise(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var refuse, armed atomic.Bool
		disk := vfs.NewMem()
		var c clock
		b := open(t, at(vfs.Fault(disk, func(op vfs.Op) error {
			if op.Kind != vfs.OpWritev {
				return nil
			}
			letters := strings.Contains(op.Name, "t.dlq.")
			if letters && armed.Load() {
				refuse.Store(true)
			}
			if !letters && refuse.Load() {
				return syscall.ENOSPC
			}
			return nil
		}), &c))
		_, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
		require.NoError(t, err)
		_, err = b.Create("t.dlq", nil)
		require.NoError(t, err)
		tp, err := b.Topic("t")
		require.NoError(t, err)
		p := tp.Partitions()[1]
		w, _ := consume(t, p, group("g", uint64(protocol.SettingMaxAttempts), 1), 1)
		letters := func() (n int) {
			dlq, err := b.Topic("t.dlq")
			require.NoError(t, err)
			for _, to := range dlq.Partitions() {
				require.NoError(t, to.eachRecord(context.Background(), 0, func(*protocol.Record) { n++ }))
			}
			return n
		}
		for i := range 3 { // so that its mark is not the start
			publish(t, p, "m")
			armed.Store(i == 2)
			settle(t, w, protocol.SettleNack, lease(t, w, 1)[0], 0)
			until(t, "a letter", func() bool { return letters() == i+1 })
		}
		until(t, "refused", func() bool { return stat(t, b, "bury_errors") > 0 })
		armed.Store(false)
		_, err = b.Alter("t.dlq", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
		require.NoError(t, err)
		refuse.Store(false)
		until(t, "it is dead", func() bool {
			b.Bury(context.Background())
			return account(t, p, "g").Dead == 3
		})
		require.Equal(t, 3, letters())
		publish(t, p, "next")
		settle(t, w, protocol.SettleNack, lease(t, w, 1)[0], 0)
		until(t, "a letter", func() bool { return letters() == 4 })
		dlq, err := b.Topic("t.dlq")
		require.NoError(t, err)
		require.EqualValues(t, 1, dlq.Partitions()[1].PartLog().Visible().Offset, "those that come now go to the new place")
	})
}

// The topic of dead letters keeps them for longer than the messages were kept, and for ever where those are.
func TestDeadLettersAreKeptLongerThanTheirTopicKeepsMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const day = 24 * time.Hour
		b := open(t, options(vfs.NewMem()))
		for name, kept := range map[string][2]time.Duration{"short": {time.Hour, 14 * day}, "long": {30 * day, 60 * day}, "ever": {0, 0}} {
			_, err := b.Create(name, protocol.TopicSettings{{ID: protocol.SettingRetention, Value: uint64(kept[0] / time.Millisecond)}})
			require.NoError(t, err)
			p := obtain(t, b, name)
			publish(t, p, "a")
			w, _ := consume(t, p, group("g"), 1)
			require.Empty(t, settleAll(t, w, protocol.SettleDead, leaseAll(t, w)))
			until(t, "moved", func() bool { return account(t, p, "g").Dead == 1 })
			require.Equal(t, kept[1], obtain(t, b, name+protocol.DeadLetterSuffix).topic.Settings().Retention, name)
		}
	})
}
