package broker

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/storage/vfs"
)

var ofInterest = protocol.Setting{ID: protocol.SettingRetentionPolicy, Value: uint64(protocol.RetainInterest)}

// ackAll acks everything up to the offset, and returns how many messages that were.
func ackAll(t testing.TB, w *partition.Consumer, below uint64) (n uint64) {
	t.Helper()
	for {
		grants := lease(t, w, 100)
		if len(grants) == 0 {
			return n
		}
		over := false
		for _, g := range grants {
			if g.End() > below {
				rest := g
				rest.Base = max(g.Base, below)
				rest.Records, over = uint32(g.End()-rest.Base), true
				settle(t, w, protocol.SettleRelease, rest, 0)
			}
			if g.Base >= below {
				continue
			}
			g.Records = uint32(min(g.End(), below) - g.Base)
			settle(t, w, protocol.SettleAck, g, 0)
			n += uint64(g.Records)
		}
		if over {
			return n
		}
	}
}

// TestInterestKeepsWhatASubscriptionHasNotSettled: neither age nor bytes take it; who settles it, or goes,
// lets it go; a trim takes it all the same.
func TestInterestKeepsWhatASubscriptionHasNotSettled(t *testing.T) {
	ctx := context.Background()
	disk := vfs.NewMem()
	var c clock
	b := open(t, at(disk, &c))
	p := small(t, b, time.Hour, 128<<10, ofInterest)
	begun := c.now()
	fast, _ := consume(t, p, group("fast"), 1)
	slow, _ := consume(t, p, group("slow"), 2)
	fill(t, p, "m", 10)
	c.ns.Add(5 * 3600 * second)
	ackAll(t, fast, 90)
	tend(b)
	require.Zero(t, p.PartLog().Start())
	h := p.RetentionPin()
	require.NotNil(t, h)
	require.Equal(t, protocol.PartitionHold{By: protocol.HeldByInterest, Subscription: "slow", Offset: 0, Since: uint64(begun), Bytes: h.Bytes, Consumers: 1}, *h)
	require.Greater(t, h.Bytes, uint64(10*60<<10))

	require.EqualValues(t, 40, ackAll(t, slow, 40))
	slow.Close()
	tend(b)
	require.Greater(t, p.PartLog().Start(), uint64(20))
	require.LessOrEqual(t, p.PartLog().Start(), uint64(40))
	h = p.RetentionPin()
	require.Equal(t, "slow", h.Subscription)
	require.EqualValues(t, 40, h.Offset)
	require.Zero(t, h.Consumers, "it is nobody's now")
	require.NoError(t, b.Close())
	b = open(t, at(disk, &c))
	p = obtain(t, b, "t")
	tend(b)
	require.LessOrEqual(t, p.PartLog().Start(), uint64(40))
	require.Equal(t, protocol.QueueCounts{Accepted: 90, Ready: 50, Acked: 40}, account(t, p, "slow"))

	it, err := p.Retention().Trim(protocol.At(60), binding.Unlimited, retention.Erase)
	require.NoError(t, err)
	require.Greater(t, it.Start, uint64(45), "an explicit trim wins")
	expired := it.Start - 40
	require.Equal(t, expired, account(t, p, "slow").Expired)
	require.Equal(t, expired, stat(t, b, "messages_expired_trim"))
	require.Zero(t, stat(t, b, "messages_expired_retention"))

	require.NoError(t, b.DeleteSubscription(ctx, "t", "slow"))
	c.ns.Add(2 * 3600 * second)
	tend(b)
	require.EqualValues(t, 90, p.PartLog().Start(), "nobody has an interest any more")
	require.Nil(t, p.RetentionPin())
}

// TestPolicyOfATopicCanBeChanged: under limits the same messages expire, and are counted.
func TestPolicyOfATopicCanBeChanged(t *testing.T) {
	var c clock
	b := open(t, at(vfs.NewMem(), &c))
	p := small(t, b, time.Hour, 0, ofInterest)
	consume(t, p, group("g", uint64(protocol.SettingRetain), 0), 1)
	fill(t, p, "m", 3)
	c.ns.Add(2 * 3600 * second)
	tend(b)
	require.Zero(t, p.PartLog().Start())
	require.NotNil(t, p.RetentionPin())
	_, err := b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 0}})
	require.NoError(t, err)
	tend(b)
	require.Nil(t, p.RetentionPin(), "nothing is to go")
	_, err = b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 3_600_000}})
	require.NoError(t, err)
	tend(b)
	require.NotNil(t, p.RetentionPin())
	_, err = b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingRetentionPolicy, Value: uint64(protocol.RetainLimits)}})
	require.NoError(t, err)
	tend(b)
	require.EqualValues(t, 27, p.PartLog().Start())
	require.Equal(t, protocol.QueueCounts{Accepted: 27, Expired: 27}, account(t, p, "g"))
	require.EqualValues(t, 27, stat(t, b, "messages_expired_retention"))
	require.Nil(t, p.RetentionPin())
}

// TestWhatHasExpiredIsOfNoInterest: the end of a life comes before retention, and the account says so.
func TestWhatHasExpiredIsOfNoInterest(t *testing.T) {
	var c clock
	b := open(t, at(vfs.NewMem(), &c))
	p := small(t, b, time.Hour, 0, ofInterest, protocol.Setting{ID: protocol.SettingTTL, Value: uint64(30 * time.Minute / time.Millisecond)})
	consume(t, p, group("g"), 1)
	fill(t, p, "m", 3)
	c.ns.Add(2 * 3600 * second)
	tend(b)
	require.EqualValues(t, 27, p.PartLog().Start())
	require.Equal(t, protocol.QueueCounts{Accepted: 27, Expired: 27}, account(t, p, "g"))
	require.Zero(t, stat(t, b, "messages_expired_retention"), "their lives had ended")
}

// TestInterestHoldsUnderConsumersThatComeAndGo: each message is settled once by each subscription, none is
// lost to retention, and retention follows the slowest.
func TestInterestHoldsUnderConsumersThatComeAndGo(t *testing.T) {
	rng := rand.New(rand.NewPCG(11, 2))
	disk := vfs.NewMem()
	var c clock
	b := open(t, at(disk, &c))
	p := small(t, b, time.Minute, 100<<10, ofInterest)
	names := []string{"a", "b", "c"}
	for i, name := range names {
		w, _ := consume(t, p, group(name), uint64(i+1))
		w.Close()
	}
	number := uint64(10)
	for range 60 {
		if rng.IntN(2) == 0 {
			fill(t, p, "m", 1+rng.IntN(2))
		}
		number++
		w, _ := consume(t, p, group(names[rng.IntN(3)]), number)
		for _, g := range lease(t, w, rng.IntN(60)) {
			switch rng.IntN(4) {
			case 0:
				settle(t, w, protocol.SettleNack, g, 10)
			case 1: // it goes with its consumer
			default:
				settle(t, w, protocol.SettleAck, g, 0)
			}
		}
		w.Close()
		c.ns.Add(int64(10+rng.IntN(100)) * second)
		b.Tick()
		b.Tend(context.Background())
		if rng.IntN(8) == 0 {
			disk = disk.CrashClean()
			require.NoError(t, b.Close())
			b = open(t, at(disk, &c))
			p = obtain(t, b, "t")
		}
		for _, name := range names {
			require.Zero(t, account(t, p, name).Expired)
		}
	}
	for i, name := range names {
		c.ns.Add(100 * second)
		b.Tick()
		w, _ := consume(t, p, group(name), uint64(1000+i))
		for account(t, p, name).Acked+account(t, p, name).Dead < p.PartLog().Visible().Offset {
			ackAll(t, w, 1<<60)
			c.ns.Add(100 * second)
			b.Tick()
			b.Bury(context.Background())
		}
	}
	c.ns.Add(3600 * second)
	tend(b)
	require.Equal(t, p.PartLog().Visible().Offset, p.PartLog().Start())
	require.Greater(t, p.PartLog().Start(), uint64(200))
}

// lettersOf counts the letters of each offset, with the reason they give.
func lettersOf(t testing.TB, b *Broker) map[string]int {
	t.Helper()
	found := map[string]int{}
	tp, err := b.Topic("t.dlq")
	if errors.Is(err, code.ErrUnknownTopic) {
		return found
	}
	require.NoError(t, err)
	to := tp.Partitions()[0]
	require.NoError(t, to.eachRecord(context.Background(), 0, func(r *protocol.Record) {
		offset, _ := r.Headers.Get(jobwire.HeaderOriginOffset)
		reason, _ := r.Headers.Get(jobwire.HeaderDeadReason)
		detail, _ := r.Headers.Get(jobwire.HeaderDeadError)
		require.Equal(t, "expired retention", string(reason)+" "+string(detail))
		require.True(t, strings.HasPrefix(string(r.Value), fmt.Sprintf("m %s ", offset)), "%.20s", r.Value)
		found[string(offset)]++
	}))
	return found
}

// TestRetentionWritesLettersFirstWhateverTheCrash: with dead_expired what retention is to take is a dead
// letter, durably and once, before its segment goes, wherever the power fails.
func TestRetentionWritesLettersFirstWhateverTheCrash(t *testing.T) {
	disk := vfs.NewMem()
	rng := rand.New(rand.NewPCG(5, 6))
	var c clock
	b := open(t, at(disk, &c))
	p := small(t, b, time.Hour, 0)
	w, _ := consume(t, p, group("g", uint64(protocol.SettingDeadExpired), 1, uint64(protocol.SettingRetain), 0), 1)
	fill(t, p, "m", 3)
	for _, g := range lease(t, w, 5) {
		settle(t, w, protocol.SettleAck, g, 0)
	}
	var mu sync.Mutex
	var images []*vfs.Mem
	disk.OnSync(func(op, name string) {
		mu.Lock()
		defer mu.Unlock()
		if len(images) < 400 {
			images = append(images, disk.Crash(rng), disk.CrashClean())
		}
	})
	c.ns.Add(2 * 3600 * second)
	tend(b)
	disk.OnSync(nil)
	require.EqualValues(t, 27, p.PartLog().Start())
	require.Equal(t, protocol.QueueCounts{Accepted: 27, Acked: 5, Dead: 22}, account(t, p, "g"))
	require.Len(t, lettersOf(t, b), 22)
	mu.Lock()
	defer mu.Unlock()
	begun := map[uint64]bool{}
	for i, image := range images {
		c.ns.Add(-2 * 3600 * second) // the sweep at the start finds nothing too old
		b, err := Open(at(image, &c))
		require.NoError(t, err)
		c.ns.Add(2 * 3600 * second)
		p := obtain(t, b, "t")
		begun[p.PartLog().Start()] = true
		found := lettersOf(t, b)
		for offset := uint64(5); offset < p.PartLog().Start(); offset++ {
			require.Equal(t, 1, found[fmt.Sprint(offset)], "image %d: offset %d went without a letter", i, offset)
		}
		tend(b)
		found = lettersOf(t, b)
		require.Len(t, found, 22, "image %d", i)
		for offset, n := range found {
			require.Equal(t, 1, n, "image %d: letters of offset %s", i, offset)
		}
		require.EqualValues(t, 27, p.PartLog().Start())
		require.Equal(t, protocol.QueueCounts{Accepted: 27, Acked: 5, Dead: 22}, account(t, p, "g"), "image %d", i)
		require.NoError(t, b.Close())
	}
	require.Greater(t, len(begun), 1)
}

// TestRetentionWaitsForLettersThatCannotBeWritten, and says so; without dead_expired it waits for nobody.
func TestRetentionWaitsForLettersThatCannotBeWritten(t *testing.T) {
	var full sync.Map
	disk := vfs.NewMem()
	var c clock
	b := open(t, at(vfs.Fault(disk, func(op vfs.Op) error {
		if _, on := full.Load("full"); on && strings.Contains(op.Name, ".dlq") && strings.HasSuffix(op.Name, ".wal") && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev) {
			return syscall.ENOSPC
		}
		return nil
	}), &c))
	p := small(t, b, time.Hour, 0)
	w, _ := consume(t, p, group("g", uint64(protocol.SettingDeadExpired), 1, uint64(protocol.SettingRetain), 0), 1)
	fill(t, p, "m", 3)
	grants := lease(t, w, 1)
	full.Store("full", true)
	c.ns.Add(2 * 3600 * second)
	tend(b)
	require.Zero(t, p.PartLog().Start())
	h := p.RetentionPin()
	require.NotNil(t, h)
	require.Equal(t, protocol.HeldByLetters, h.By)
	require.Equal(t, "g", h.Subscription)
	require.Positive(t, stat(t, b, "bury_errors"))
	require.LessOrEqual(t, account(t, p, "g").Ready, uint64(3), "but for those of the newest segment, where the lost lease may be written down")
	require.Zero(t, account(t, p, "g").Dead)

	full.Delete("full")
	tend(b)
	b.Tick() // the lease has ended long ago
	c.ns.Add(2 * 3600 * second)
	tend(b)
	require.EqualValues(t, 27, p.PartLog().Start())
	require.Nil(t, p.RetentionPin())
	require.EqualValues(t, 27, account(t, p, "g").Dead)
	var reply protocol.SettleReply
	_, err := w.Settle([]protocol.SettleItem{{Verb: protocol.SettleAck, Lease: grants[0].Lease, Base: 0, Records: 1}}, &reply)
	require.NoError(t, err)
	require.Len(t, reply.Refused, 1, "a late ack does no harm")
}

// TestDamageDoesNotHoldRetentionForEver: a message that cannot be read gets a letter without a value.
func TestDamageDoesNotHoldRetentionForEver(t *testing.T) {
	disk := vfs.NewMem()
	var c clock
	b := open(t, at(disk, &c))
	p := small(t, b, time.Hour, 0)
	consume(t, p, group("g", uint64(protocol.SettingDeadExpired), 1, uint64(protocol.SettingRetain), 0), 1)
	fill(t, p, "m", 3)
	require.NoError(t, b.Close())
	rot(t, disk, p.dir, "m 0 xxx")
	b = open(t, at(disk, &c))
	p = obtain(t, b, "t")
	c.ns.Add(2 * 3600 * second)
	tend(b)
	require.EqualValues(t, 27, p.PartLog().Start())
	require.EqualValues(t, 27, account(t, p, "g").Dead)
	empty := 0
	tp, err := b.Topic("t.dlq")
	require.NoError(t, err)
	require.NoError(t, tp.Partitions()[0].eachRecord(context.Background(), 0, func(r *protocol.Record) {
		if len(r.Value) == 0 {
			empty++
		}
	}))
	require.Equal(t, 1, empty)
}

// Guarantee: age alone removes no unfinished job or dead letter.
func TestRetainSparesUnsettledMessagesFromAgeButNotFromSize(t *testing.T) {
	for _, size := range []uint64{0, 300 << 10} {
		var c clock
		b := open(t, at(vfs.NewMem(), &c))
		p := small(t, b, time.Hour, size)
		w, _ := consume(t, p, group("kept"), 1)
		consume(t, p, group("other", uint64(protocol.SettingRetain), 0), 2)
		fill(t, p, "m", 10)
		tend(b)
		bySize := p.PartLog().Start()
		require.Equal(t, size != 0, bySize > 0)
		c.ns.Add(5 * 3600 * second)
		tend(b)
		require.Equal(t, bySize, p.PartLog().Start())
		require.Equal(t, "kept", p.RetentionPin().Subscription)

		ackAll(t, w, 80)
		c.ns.Add(3500 * second)
		tend(b)
		require.Equal(t, bySize, p.PartLog().Start(), "the retention counts from the ack")
		c.ns.Add(200 * second)
		tend(b)
		require.Greater(t, p.PartLog().Start(), bySize)
		require.Equal(t, bySize, account(t, p, "kept").Expired)
		ackAll(t, w, 90)
		c.ns.Add(3700 * second)
		tend(b)
		require.EqualValues(t, 90, p.PartLog().Start())
	}
}
