package broker

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// table is a compacted topic beside what it must hold.
type table struct {
	p    *Partition
	rng  *rand.Rand
	n    int
	last map[string]uint64 // offset of the latest message of each key
	text map[string]string
}

func compacted(t testing.TB, b *Broker, seed uint64, settings ...protocol.Setting) *table {
	t.Helper()
	_, err := b.Create("t", append(protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)},
		{ID: protocol.SettingSegmentBytes, Value: 64 << 10}}, settings...))
	require.NoError(t, err)
	return &table{p: obtain(t, b, "t"), rng: rand.New(rand.NewPCG(seed, 1)), last: map[string]uint64{}, text: map[string]string{}}
}

// put appends a batch of a few messages of some of 20 keys.
func (k *table) put(t testing.TB) error {
	var batch protocol.Batch
	var keys []string
	for range 1 + k.rng.IntN(5) {
		k.n++
		key := fmt.Sprint("key-", k.rng.IntN(20))
		keys = append(keys, key)
		require.NoError(t, batch.Add([]byte(key), fmt.Appendf(nil, "%d %0400d", k.n, k.n), nil))
	}
	run, err := protocol.CheckRun(append([]byte(nil), batch.Seal()...), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	entries := []storage.Entry{{Run: run}}
	end, err := k.p.Append(entries, true)
	if err != nil {
		return err
	}
	for i, key := range keys {
		k.last[key] = entries[0].Base + uint64(i)
		k.text[key] = fmt.Sprintf("%d %0400d", k.n-len(keys)+1+i, k.n-len(keys)+1+i)
	}
	return k.p.PartLog().WaitDurable(context.Background(), end.Index)
}

func (k *table) fill(t testing.TB, batches int) {
	t.Helper()
	for range batches {
		require.NoError(t, k.put(t))
	}
}

// left are the offsets of the messages in the log.
func left(t testing.TB, p *Partition) []uint64 {
	t.Helper()
	return readEach(t, p, func(r protocol.Record) uint64 { return r.Offset })
}

// check compares the log with the table.
func (k *table) check(t testing.TB) []uint64 {
	t.Helper()
	list := left(t, k.p)
	r := k.p.Log().FrameReader()
	defer r.Close()
	for key, offset := range k.last {
		require.Contains(t, list, offset, key)
		rec, err := readRecord(r, offset)
		require.NoError(t, err)
		require.Equal(t, k.text[key], string(rec.Value))
	}
	return list
}

// compactNow compacts p and waits for that.
func compactNow(t testing.TB, p *Partition) protocol.CleanupItem {
	t.Helper()
	require.NoError(t, p.Compaction().Soon())
	p.topic.broker.Compact(context.Background())
	it := p.Compaction().Cleanup()
	require.Equal(t, protocol.OK, it.Status)
	require.Equal(t, protocol.CleanupIdle, it.State)
	return it
}

// drain leases and acknowledges everything, and returns the offsets in the order of delivery.
func drain(t testing.TB, c *partition.Consumer) (list []uint64) {
	t.Helper()
	for {
		grants := lease(t, c, 1000)
		if len(grants) == 0 {
			return list
		}
		list = append(list, offsets(grants)...)
		for _, g := range grants {
			settle(t, c, protocol.SettleAck, g, 0)
		}
	}
}

// Guarantee: compaction keeps the latest value of each key, and unfinished jobs.
func TestSubscriptionFromTheStartOfACompactedTopicGetsWhatIsLeft(t *testing.T) {
	for _, ordered := range []uint64{0, 1} {
		for _, dies := range []uint64{0, 1} {
			disk := vfs.NewMem()
			var c clock
			b := open(t, at(disk, &c))
			k := compacted(t, b, 3)
			k.fill(t, 500)
			it := compactNow(t, k.p)
			require.Positive(t, it.Records)
			require.Positive(t, it.Freed)
			require.Zero(t, it.Dirty)
			want := k.check(t)
			require.Less(t, len(want), k.n-int(it.Records)+1)
			x, _ := consume(t, k.p, group("x", uint64(protocol.SettingOrdered), ordered, uint64(protocol.SettingDeadExpired), dies), 1)
			first := lease(t, x, 3)
			require.Len(t, offsets(first), 3)
			for _, g := range first {
				settle(t, x, protocol.SettleRelease, g, 0)
			}
			got := drain(t, x)
			slices.Sort(got)
			require.Equal(t, want, got, "each message that is left, once, and nothing else")
			counts := account(t, k.p, "x")
			require.Equal(t, protocol.QueueCounts{Accepted: uint64(k.n), Acked: uint64(len(want)), Expired: uint64(k.n - len(want))}, counts)
			require.NoError(t, b.Close())
			b = open(t, at(disk, &c))
			require.Equal(t, counts, account(t, obtain(t, b, "t"), "x"), "a restart gives the same account")
		}
	}
}

func TestAccountOfACompactedTopicIsRightBeforeAnybodyConsumes(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	k := compacted(t, b, 4)
	k.fill(t, 400)
	compactNow(t, k.p)
	want := len(k.check(t))
	_, err := b.CreateSubscription(context.Background(), "t", group("x"), 0)
	require.NoError(t, err)
	require.Equal(t, protocol.QueueCounts{Accepted: uint64(k.n), Ready: uint64(want), Expired: uint64(k.n - want)}, account(t, k.p, "x"))
	require.False(t, k.p.internals().ChecksExpiry, "the gaps are not searched again")
}

// Guarantee: compaction keeps the latest value of each key, and unfinished jobs.
func TestWhatAQueueHasNotSettledIsNotCompacted(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	k := compacted(t, b, 5)
	x, _ := consume(t, k.p, group("x"), 1)
	k.fill(t, 400)
	it := compactNow(t, k.p)
	require.Zero(t, it.Records, "nothing is settled")
	var all []uint64
	for range 300 {
		for _, g := range lease(t, x, 1) {
			all = append(all, g.Base)
			settle(t, x, protocol.SettleAck, g, 0)
		}
	}
	held := lease(t, x, 1)
	it = compactNow(t, k.p)
	require.Positive(t, it.Records)
	list := left(t, k.p)
	for offset := held[0].Base; offset < uint64(k.n); offset++ {
		require.Contains(t, list, offset, "not settled")
	}
	settle(t, x, protocol.SettleNack, held[0], 0)
	all = append(all, drain(t, x)...)
	require.Len(t, all, k.n)
	require.Equal(t, protocol.QueueCounts{Accepted: uint64(k.n), Acked: uint64(k.n)}, account(t, k.p, "x"))
	compactNow(t, k.p)
	k.check(t)
}

func TestMaintenanceCompactsWhatIsDirtyEnoughAndRetainsOnlyWhereItDeletes(t *testing.T) {
	ctx := context.Background()
	for _, cleanup := range []protocol.Cleanup{protocol.CleanupDelete, protocol.CleanupCompact, protocol.CleanupCompact | protocol.CleanupDelete} {
		var c clock
		b := open(t, at(vfs.NewMem(), &c))
		k := compacted(t, b, 6, protocol.Setting{ID: protocol.SettingRetention, Value: uint64(time.Hour / time.Millisecond)})
		_, err := b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: uint64(cleanup)}})
		require.NoError(t, err)
		k.fill(t, 300)
		b.Tend(ctx)
		b.Compact(ctx)
		it := k.p.Compaction().Cleanup()
		require.Equal(t, cleanup != protocol.CleanupDelete, it.Records > 0, cleanup)
		runs := it.Runs
		b.Tend(ctx)
		b.Compact(ctx)
		require.Equal(t, runs, k.p.Compaction().Cleanup().Runs, "nothing is dirty")
		for range 3 {
			c.ns.Add(2 * int64(time.Hour))
			b.Tend(ctx)
			b.Compact(ctx)
		}
		require.Equal(t, cleanup&protocol.CleanupDelete != 0, k.p.PartLog().Start() > 0, cleanup)
	}
}

func TestTombstonesOfAQuietTopicGoWhenTheirGraceIsOver(t *testing.T) {
	ctx := context.Background()
	var c clock
	b := open(t, at(vfs.NewMem(), &c))
	k := compacted(t, b, 7, protocol.Setting{ID: protocol.SettingDeleteRetention, Value: uint64(time.Hour / time.Millisecond)})
	var batch protocol.Batch
	require.NoError(t, batch.Add([]byte("dead"), nil, nil))
	run, err := protocol.CheckRun(batch.Seal(), 1<<20)
	require.NoError(t, err)
	_, err = k.p.Append([]storage.Entry{{Run: run}}, false)
	require.NoError(t, err)
	k.fill(t, 200)
	round := func() {
		b.Tend(ctx)
		b.Compact(ctx)
	}
	round()
	require.Contains(t, left(t, k.p), uint64(0))
	c.ns.Add(int64(time.Hour) / 2)
	round()
	require.Contains(t, left(t, k.p), uint64(0))
	c.ns.Add(int64(time.Hour))
	round()
	require.NotContains(t, left(t, k.p), uint64(0))
	runs := k.p.Compaction().Cleanup().Runs
	round()
	require.Equal(t, runs, k.p.Compaction().Cleanup().Runs)
}

func TestDeletedTopicEndsItsCompaction(t *testing.T) {
	o := options(vfs.NewMem())
	o.CompactRate = 1 // a byte a second
	b := open(t, o)
	k := compacted(t, b, 8)
	k.fill(t, 300)
	require.NoError(t, k.p.Compaction().Soon())
	until(t, "it runs", func() bool { return k.p.Compaction().Cleanup().State == protocol.CleanupRunning })
	require.NoError(t, b.Delete("t"))
	require.ErrorIs(t, k.p.Compaction().Soon(), code.ErrDeleted)
	other := compacted(t, b, 9)
	other.fill(t, 300)
	require.NoError(t, other.p.Compaction().Soon())
	until(t, "the next one runs", func() bool { return other.p.Compaction().Cleanup().State == protocol.CleanupRunning })
	require.NoError(t, b.Close(), "so does the end of the broker")
}

func TestSubscriptionMadeAmidACompactionSeesEverythingUnchanged(t *testing.T) {
	o := options(vfs.NewMem())
	o.CompactRate = 4 << 20 // it takes a while
	b := open(t, o)
	k := compacted(t, b, 8)
	k.fill(t, 300)
	require.NoError(t, k.p.Compaction().Soon())
	until(t, "it runs", func() bool { return k.p.Compaction().Cleanup().State == protocol.CleanupRunning })
	x, _ := consume(t, k.p, group("x"), 1)
	until(t, "it began again and ended", func() bool { return k.p.Compaction().Cleanup().Runs > 0 })
	require.Len(t, drain(t, x), k.n)
	require.Equal(t, protocol.QueueCounts{Accepted: uint64(k.n), Acked: uint64(k.n)}, account(t, k.p, "x"))
}

func TestTopicThatIsNotCompactedRefusesIt(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	require.ErrorIs(t, obtain(t, b, "t").Compaction().Soon(), protocol.BadRequest)
}

func TestTrimRemovesWhatIsPendingToo(t *testing.T) {
	var c clock
	disk := vfs.NewMem()
	b := open(t, at(disk, &c))
	k := compacted(t, b, 10)
	_, _ = consume(t, k.p, group("x"), 1)
	k.fill(t, 300)
	end := k.p.PartLog().Visible().Offset
	seen, err := k.p.Retention().Trim(protocol.At(end/2), binding.Unlimited, retention.Preview)
	require.NoError(t, err)
	require.Zero(t, k.p.PartLog().Start(), "a look")
	did, err := k.p.Retention().Trim(protocol.At(end/2), binding.Unlimited, retention.Erase)
	require.NoError(t, err)
	require.Equal(t, seen.Start, did.Start)
	require.Equal(t, seen.Freed, did.Freed)
	require.Equal(t, end/2, did.Start)
	require.Equal(t, did.Start, did.Records)
	require.Equal(t, did.Start, k.p.PartLog().Start())
	require.InDelta(t, did.Start, left(t, k.p)[0], 8, "the file keeps only the rest of that batch")
	require.Equal(t, protocol.QueueCounts{Accepted: end, Ready: end - did.Start, Expired: did.Start}, account(t, k.p, "x"))
	again, err := k.p.Retention().Trim(protocol.At(0), binding.Unlimited, retention.Erase)
	require.NoError(t, err, "it is done already")
	require.Zero(t, again.Records)
	_, err = k.p.Retention().Trim(protocol.At(end+1), binding.Unlimited, retention.Erase)
	require.Error(t, err)
	seen, err = k.p.Retention().Trim(protocol.End, binding.Unlimited, retention.Preview)
	require.NoError(t, err)
	require.Equal(t, end, seen.Start)
	did, err = k.p.Retention().Trim(protocol.End, binding.Unlimited, retention.Erase)
	require.NoError(t, err)
	require.Equal(t, end, did.Start)
	require.Equal(t, protocol.QueueCounts{Accepted: end, Expired: end}, account(t, k.p, "x"))
	require.Empty(t, left(t, k.p))
	require.NoError(t, b.Close())
	b = open(t, at(disk, &c))
	require.Equal(t, protocol.QueueCounts{Accepted: end, Expired: end}, account(t, obtain(t, b, "t"), "x"))
}

// TestTrimCarriesDelayedMessages on, so that everything else in front of the position goes, and leaves them
// where little else does.
func TestTrimCarriesDelayedMessages(t *testing.T) {
	var c clock
	b := open(t, at(vfs.NewMem(), &c))
	k := compacted(t, b, 11)
	ticket := scheduleOne(t, k.p, c.ns.Load()+int64(time.Hour), "later")
	k.fill(t, 300)
	end := k.p.PartLog().Visible().Offset
	seen, err := k.p.Retention().Trim(protocol.End, binding.Unlimited, retention.Preview)
	require.NoError(t, err)
	require.Equal(t, end, seen.Start)
	require.Equal(t, []uint64{ticket}, waiting(t, k.p))
	did, err := k.p.Retention().Trim(protocol.End, binding.Unlimited, retention.Erase)
	require.NoError(t, err)
	require.Equal(t, end, did.Start)
	require.Equal(t, []uint64{ticket}, waiting(t, k.p))
	_, segments := k.p.Log().Size()
	seen, err = k.p.Retention().Trim(protocol.End, binding.Unlimited, retention.Preview)
	require.NoError(t, err)
	require.Zero(t, seen.Freed, "nothing is left but what waits")
	_, err = k.p.Retention().Trim(protocol.End, binding.Unlimited, retention.Erase)
	require.NoError(t, err)
	_, after := k.p.Log().Size()
	require.LessOrEqual(t, after, segments+1)
	require.Equal(t, []uint64{ticket}, waiting(t, k.p))
	c.ns.Add(int64(time.Hour))
	until(t, "fired", func() bool { b.Tick(); return len(waiting(t, k.p)) == 0 })
}

// cut is what a crash left, beside what must be there.
type cut struct {
	disk  *vfs.Mem
	last  map[string]uint64 // acknowledged, by key
	acked map[uint64]bool   // settled
}

// TestPowerCutAmidACompactionLosesNothing cuts the power, or kills the broker, at syncs while its topic is
// compacted and producers and a consumer are at it.
func TestPowerCutAmidACompactionLosesNothing(t *testing.T) {
	for seed := range uint64(2) {
		disk := vfs.NewMem()
		var c clock
		o := at(disk, &c)
		o.CompactRate = -1
		b := open(t, o)
		level := []protocol.Level{protocol.LevelDurable, protocol.LevelWritten}[seed]
		k := compacted(t, b, 20+seed, protocol.Setting{ID: protocol.SettingDurability, Value: uint64(level)})
		x, _ := consume(t, k.p, group("x"), 1)
		var mu sync.Mutex
		acked := map[uint64]bool{}
		var cuts []cut
		k.fill(t, 300)
		syncs, compacting := 0, false
		disk.OnSync(func(string, string) {
			mu.Lock()
			defer mu.Unlock()
			if syncs++; syncs%(37-20*int(seed)) == 0 && len(cuts) < 12+20*int(seed) && (compacting || seed == 0) {
				image := disk.CrashClean()
				if len(cuts)%3 > 0 {
					image = disk.Crash(rand.New(rand.NewPCG(seed, uint64(syncs))))
				}
				cuts = append(cuts, cut{image, maps.Clone(k.last), maps.Clone(acked)})
			}
		})
		for round := range 60 {
			grants := lease(t, x, 40)
			if round == 3 { // one cut between a lease and its settling, where others fall by chance
				mu.Lock()
				cuts = append(cuts, cut{disk.CrashClean(), maps.Clone(k.last), maps.Clone(acked)})
				mu.Unlock()
			}
			var items []protocol.SettleItem
			for _, g := range grants {
				items = append(items, protocol.SettleItem{Verb: protocol.SettleAck, Lease: g.Lease, Base: g.Base, Records: g.Records})
			}
			var reply protocol.SettleReply
			index, err := x.Settle(items, &reply)
			require.NoError(t, err)
			if level == protocol.LevelDurable {
				require.NoError(t, k.p.PartLog().WaitDurable(context.Background(), index))
			}
			mu.Lock()
			for _, o := range offsets(grants) {
				acked[o] = true
			}
			compacting = true
			mu.Unlock()
			require.NoError(t, k.p.Compaction().Soon())
			b.Compact(context.Background())
			mu.Lock()
			compacting = false
			shadow := &table{p: k.p, rng: k.rng, n: k.n, last: maps.Clone(k.last), text: maps.Clone(k.text)}
			mu.Unlock()
			require.NoError(t, shadow.put(t))
			mu.Lock()
			k.last, k.text, k.n = shadow.last, shadow.text, shadow.n
			mu.Unlock()
		}
		disk.OnSync(nil)
		k.check(t)
		require.Positive(t, k.p.Compaction().Cleanup().Runs)
		require.Greater(t, len(cuts), 1, "at syncs, too")
		for _, cut := range cuts {
			if level < protocol.LevelDurable { // what was only written may be lost, and nothing beside it
				cut.last, cut.acked = nil, nil
			}
			cut.survived(t, &c)
		}
	}
}

// survived opens what a cut left: nothing that was acknowledged is missing, nothing that was settled
// comes back, and a queue meets no gap.
func (x *cut) survived(t *testing.T, c *clock) {
	t.Helper()
	b := open(t, at(x.disk, c))
	p := obtain(t, b, "t")
	for range 2 { // leases outlive a restart: they run out, and then their pauses
		c.ns.Add(int64(time.Hour))
		for b.Tick() {
		}
	}
	list := left(t, p)
	for key, offset := range x.last {
		require.True(t, slices.Contains(list, offset) || superseded(t, p, key, offset), "%s at %d", key, offset)
	}
	w, _ := consume(t, p, group("x"), 1)
	for _, o := range drain(t, w) {
		require.False(t, x.acked[o], "%d was settled", o)
	}
	counts := account(t, p, "x")
	require.Zero(t, counts.Expired, "no gap above the floor: %+v", counts)
	require.Equal(t, counts.Accepted, counts.Acked, "%+v", counts)
	compactNow(t, p)
	require.NoError(t, b.Close())
}

// superseded tells whether the log has a later message of the key.
func superseded(t testing.TB, p *Partition, key string, offset uint64) bool {
	t.Helper()
	r := p.Log().FrameReader()
	defer r.Close()
	for _, o := range left(t, p) {
		if o > offset {
			rec, err := readRecord(r, o)
			require.NoError(t, err)
			if string(rec.Key) == key {
				return true
			}
		}
	}
	return false
}

func TestRestartAmidACompactionGoesOnWithIt(t *testing.T) {
	disk := vfs.NewMem()
	o := options(disk)
	o.CompactRate = 1 << 20
	b := open(t, o)
	k := compacted(t, b, 12)
	k.fill(t, 300)
	require.NoError(t, k.p.Compaction().Soon())
	until(t, "it runs", func() bool { return k.p.Compaction().Cleanup().State == protocol.CleanupRunning })
	require.NoError(t, b.Close())
	b = open(t, options(disk))
	k.p = obtain(t, b, "t")
	require.Len(t, left(t, k.p), k.n, "nothing was done yet")
	b.Tend(context.Background())
	b.Compact(context.Background())
	require.Positive(t, k.p.Compaction().Cleanup().Records)
	k.check(t)
}

// TestEverybodyGoesOnAmidCompactions has a producer, a reader of the stream and a consumer of a queue
// at work while the topic is compacted again and again.
func TestEverybodyGoesOnAmidCompactions(t *testing.T) {
	o := options(vfs.NewMem())
	o.CompactRate = -1
	b := open(t, o)
	k := compacted(t, b, 13)
	x, _ := consume(t, k.p, group("x"), 1)
	var all sync.WaitGroup
	over, idle := make(chan struct{}), make(chan struct{})
	all.Go(func() {
		for {
			select {
			case <-over:
				return
			case idle <- struct{}{}:
			default:
			}
			require.NoError(t, k.p.Compaction().Soon())
			b.Compact(context.Background())
			runtime.Gosched() // on one thread, a loop that never blocks starves the others
		}
	})
	all.Go(func() { // offsets ascend, whatever goes on under the cursor
		c, err := k.p.Reader().Stretch(false).Seek(0)
		require.NoError(t, err)
		for end, last := false, int64(-1); ; {
			s, err := k.p.Reader().Next(&c, protocol.NoStop, 4<<10)
			require.NoError(t, err)
			if s.Size == 0 {
				if end {
					return
				}
				select {
				case <-over:
					end = true
				default:
					runtime.Gosched()
				}
				continue
			}
			buf := make([]byte, s.Size)
			n, err := s.File().ReadAt(buf, s.Pos())
			require.Equal(t, len(buf), n, err)
			s.Release()
			for len(buf) > 0 {
				n, err := protocol.CheckStored(buf, protocol.MaxDataFrame)
				require.NoError(t, err)
				for it := protocol.Records(protocol.Frame(buf[:n])); it.Next(); last = int64(it.Record.Offset) {
					require.Greater(t, int64(it.Record.Offset), last)
				}
				buf = buf[n:]
			}
		}
	})
	var got []uint64
	for range 40 {
		k.fill(t, 10)
		<-idle // a compaction begins while these messages are unsettled
		got = append(got, drain(t, x)...)
	}
	close(over)
	all.Wait()
	require.Greater(t, int(k.p.Compaction().Cleanup().Runs), 10)
	require.Len(t, got, k.n, "the queue got every message as it was accepted")
	require.Equal(t, protocol.QueueCounts{Accepted: uint64(k.n), Acked: uint64(k.n)}, account(t, k.p, "x"))
	compactNow(t, k.p)
	k.check(t)
	require.Less(t, len(left(t, k.p)), k.n)
}
