package broker

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// numbered is a run of one batch of producer id: n records whose values say their sequence. Flags and
// attributes beside are those of pre.
func numbered(t testing.TB, pre protocol.Prelude, id uint64, epoch uint16, first uint32, n int) storage.Entry {
	t.Helper()
	pre.Flags |= protocol.FlagProducer
	pre.ProducerID, pre.ProducerEpoch, pre.FirstSequence = id, epoch, first
	b := protocol.Batch{Prelude: pre}
	for i := range n {
		require.NoError(t, b.Add(nil, fmt.Appendf(nil, "%d.%d.%d", id, epoch, first+uint32(i)), nil))
	}
	run, err := protocol.CheckRun(slices.Clone(b.Seal()), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	return storage.Entry{Run: run}
}

// plainly is numbered without attributes.
func plainly(t testing.TB, id uint64, epoch uint16, first uint32, n int) storage.Entry {
	return numbered(t, protocol.Prelude{}, id, epoch, first, n)
}

// together makes one run of several.
func together(t testing.TB, runs ...storage.Entry) storage.Entry {
	t.Helper()
	var all []byte
	for _, r := range runs {
		all = append(all, r.Run.Bytes...)
	}
	run, err := protocol.CheckRun(all, protocol.DefaultMessageBytes)
	require.NoError(t, err)
	return storage.Entry{Run: run}
}

// told is one receipt as text: offsets of parts in brackets, duplicates starred.
func told(e storage.Entry, r partition.Receipt) (s string) {
	if r.Err != nil {
		x := code.Of(r.Err)
		return fmt.Sprintf("%s from %d", x.Code.Name(), x.From)
	}
	if r.Parts == nil {
		return fmt.Sprintf("[%d+%d]", e.Base, e.Run.Records)
	}
	for _, p := range r.Parts {
		star, kind := "", ""
		if p.Duplicate {
			star = "*"
		}
		if p.Ticket {
			kind = "#"
		}
		s += fmt.Sprintf("[%s%d+%d%s]", kind, p.Base, p.Records, star)
	}
	return s
}

// send appends runs in one call and tells what became of each.
func send(t testing.TB, p *Partition, runs ...storage.Entry) (list []string) {
	t.Helper()
	receipts := p.AppendOnce(runs, true, nil)
	require.Len(t, receipts, len(runs))
	for i, r := range receipts {
		list = append(list, told(runs[i], r))
		if r.Err == nil {
			require.NoError(t, p.PartLog().WaitDurable(context.Background(), r.Index))
		}
	}
	return list
}

// fillable is a disk that takes no more while full.
func fillable(disk vfs.FS, full *atomic.Bool) vfs.FS {
	return vfs.Fault(disk, func(op vfs.Op) error {
		if full.Load() && (op.Kind == vfs.OpWritev || op.Kind == vfs.OpWrite) {
			return syscall.ENOSPC
		}
		return nil
	})
}

func TestABatchThatIsSentAgainIsThereOnceAndKeepsItsOffset(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, options(disk))
	p := obtain(t, b, "t")
	publish(t, p, "before")
	one, two, three := func() storage.Entry { return plainly(t, 7, 0, 0, 3) }, func() storage.Entry { return plainly(t, 7, 0, 3, 2) }, func() storage.Entry { return plainly(t, 7, 0, 5, 1) }
	require.Equal(t, []string{"[1+3]", "[1+3*]"}, send(t, p, one(), one()), "in one read")
	require.Equal(t, []string{"[1+3*]"}, send(t, p, one()), "in another")
	require.Equal(t, []string{"[1+3*][4+2]"}, send(t, p, together(t, one(), two())), "a run of which a part is new")
	require.Equal(t, []string{"[1+5*]"}, send(t, p, together(t, one(), two())), "one stretch")
	require.Equal(t, []string{"[1+3*]", "[4+2*][6+1]", "[6+1*]", "[4+2*]"}, send(t, p, one(), together(t, two(), three()), three(), two()))
	require.Equal(t, []string{"[7+1]"}, send(t, p, plainly(t, 8, 0, 0, 1)), "another producer")
	require.Equal(t, []string{"[1+3*][7+1*][8+1]"}, send(t, p, together(t, one(), plainly(t, 8, 0, 0, 1), plainly(t, 8, 0, 1, 1))))
	require.Equal(t, []string{"[9+1][1+3*][10+2]"}, send(t, p, together(t, plainly(t, 8, 0, 2, 1), one(), entry(t, "x")[0], plainly(t, 7, 0, 6, 1))))
	require.Equal(t, []string{"[11+1*]"}, send(t, p, plainly(t, 7, 0, 6, 1)), "behind a frame without a producer")
	want := []string{"before", "7.0.0", "7.0.1", "7.0.2", "7.0.3", "7.0.4", "7.0.5", "8.0.0", "8.0.1", "8.0.2", "x", "7.0.6"}
	require.Equal(t, want, contents(t, p))
	table := p.table()
	require.NoError(t, b.Close())
	p = obtain(t, open(t, options(disk)), "t")
	require.Equal(t, table, p.table())
	require.Equal(t, []string{"[1+3*]", "[4+2*]", "[6+1*]", "[7+1*]"}, send(t, p, one(), two(), three(), plainly(t, 8, 0, 0, 1)), "after a restart")
	require.Equal(t, want, contents(t, p))
}

func TestSequencesThatDoNotFollowAreRefused(t *testing.T) {
	p := obtain(t, open(t, options(vfs.NewMem())), "t")
	refused := func(run storage.Entry, refusal protocol.Code, want, got uint32, epoch uint16, hint string) {
		t.Helper()
		before, table := p.Log().Written(), p.table()
		r := p.AppendOnce([]storage.Entry{run}, true, nil)[0]
		e := code.Of(r.Err)
		require.Equal(t, refusal, e.Code, "%v", e)
		require.Equal(t, [3]uint64{uint64(want), uint64(got), uint64(epoch)}, [3]uint64{e.From, e.Actual, uint64(e.Epoch)}, "%v", e)
		require.Contains(t, e.Hint, hint)
		require.Equal(t, before, p.Log().Written())
		require.Equal(t, table, p.table(), "a refusal changes nothing")
	}
	refused(plainly(t, 7, 3, 5, 1), protocol.OutOfSequence, 0, 5, 3, "unknown or expired producer")
	require.Equal(t, []string{"[0+10]"}, send(t, p, plainly(t, 7, 3, 0, 10)))
	refused(plainly(t, 7, 3, 11, 1), protocol.OutOfSequence, 10, 11, 3, "missing")
	refused(plainly(t, 7, 3, 8, 4), protocol.OutOfSequence, 10, 8, 3, "appended")
	refused(plainly(t, 7, 2, 10, 1), protocol.Fenced, 0, 0, 3, "another producer")
	refused(plainly(t, 7, 4, 10, 1), protocol.OutOfSequence, 0, 10, 4, "new epoch")
	refused(together(t, plainly(t, 7, 3, 10, 1), plainly(t, 7, 3, 12, 1)), protocol.OutOfSequence, 11, 12, 3, "missing")
	refused(together(t, plainly(t, 9, 0, 0, 1), plainly(t, 7, 3, 12, 1)), protocol.OutOfSequence, 10, 12, 3, "missing")
	refused(together(t, plainly(t, 7, 3, 10, 1), plainly(t, 7, 3, 10, 1)), protocol.OutOfSequence, 0, 0, 0, "")
	known := p.knowsProducer(9)
	require.False(t, known, "what was refused leaves nothing behind")
	require.Equal(t, []string{"OUT_OF_SEQUENCE from 10", "[10+1]", "OUT_OF_SEQUENCE from 11"},
		send(t, p, plainly(t, 7, 3, 12, 1), plainly(t, 7, 3, 10, 1), plainly(t, 7, 3, 12, 1)), "the others of a read are judged for themselves")
	require.Equal(t, []string{"[11+2]", "FENCED from 0", "[11+2*]"}, send(t, p, plainly(t, 7, 4, 0, 2), plainly(t, 7, 3, 11, 1), plainly(t, 7, 4, 0, 2)), "a new epoch")
}

func TestAtLeastFiveBatchesAreRemembered(t *testing.T) {
	p := obtain(t, open(t, options(vfs.NewMem())), "t")
	for i := range uint32(20) { // never one behind the other
		send(t, p, plainly(t, 7, 0, 2*i, 2), plainly(t, 8, 0, i, 1))
	}
	for i := range uint32(20) {
		got := send(t, p, plainly(t, 7, 0, 2*i, 2))
		if i < 20-protocol.RememberedBatches {
			require.Equal(t, []string{"OUT_OF_SEQUENCE from 40"}, got)
		} else {
			require.Equal(t, []string{fmt.Sprintf("[%d+2*]", 3*i)}, got)
		}
	}
	for i := range uint32(1000) { // one behind the other
		send(t, p, plainly(t, 9, 0, i, 1))
	}
	require.Equal(t, []string{"[60+1*]", "[1059+1*]"}, send(t, p, plainly(t, 9, 0, 0, 1), plainly(t, 9, 0, 999, 1)))
}

func TestSequencesWrapAround(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, options(disk))
	p := obtain(t, b, "t")
	const end = 1<<32 - 1
	send(t, p, plainly(t, 7, 0, 0, 1))
	p.Inspect().Producers(func(d *producerstate.Table) {
		saved := d.AppendSnapshot(nil)
		binary.BigEndian.PutUint32(saved[32:], end-2) // four thousand million records later
		*d = producerstate.Table{Limit: protocol.MaxProducers}
		require.NoError(t, d.Restore(saved))
	})
	require.Equal(t, []string{"[1+2]", "[3+2]", "[5+1]", "[1+2*]", "[3+2*]", "[5+1*]"}, send(t, p, plainly(t, 7, 0, end-2, 2), plainly(t, 7, 0, end, 2), plainly(t, 7, 0, 1, 1),
		plainly(t, 7, 0, end-2, 2), plainly(t, 7, 0, end, 2), plainly(t, 7, 0, 1, 1)))
	require.Equal(t, []string{"OUT_OF_SEQUENCE from 2", "OUT_OF_SEQUENCE from 2"}, send(t, p, plainly(t, 7, 0, end-3, 1), plainly(t, 7, 0, 3, 1)))
	table := p.table()
	require.NoError(t, b.Close())
	p = obtain(t, open(t, options(disk)), "t")
	require.Equal(t, table, p.table())
	require.Equal(t, []string{"[3+2*]", "[6+1]"}, send(t, p, plainly(t, 7, 0, end, 2), plainly(t, 7, 0, 2, 1)))
}

func TestANewEpochFencesThoseBeforeItOverRestarts(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, options(disk))
	p := obtain(t, b, "t")
	ctx := context.Background()
	again := func(crash bool) {
		table := p.table()
		if crash {
			disk = disk.Crash(rand.New(rand.NewPCG(1, 1)))
		} else {
			require.NoError(t, b.Close())
		}
		b = open(t, options(disk))
		p = obtain(t, b, "t")
		require.Equal(t, table, p.table())
	}
	epoch, err := p.Producers().Init(ctx, protocol.ProducerInit{ProducerID: 7, Epoch: 0})
	require.NoError(t, err)
	require.EqualValues(t, 1, epoch)
	require.Equal(t, []string{"[0+2]"}, send(t, p, plainly(t, 7, 1, 0, 2)))
	again(true)
	epoch, err = p.Producers().Init(ctx, protocol.ProducerInit{ProducerID: 7, Epoch: 0})
	require.NoError(t, err)
	require.EqualValues(t, 2, epoch)
	again(true)
	require.Equal(t, []string{"FENCED from 0", "FENCED from 0"}, send(t, p, plainly(t, 7, 1, 2, 1), plainly(t, 7, 1, 0, 2)), "even what it sent before: it is not its own any more")
	require.Equal(t, []string{"[2+1]"}, send(t, p, plainly(t, 7, 2, 0, 1)))
	again(false)
	require.Equal(t, []string{"FENCED from 0", "[2+1*]"}, send(t, p, plainly(t, 7, 1, 2, 1), plainly(t, 7, 2, 0, 1)))
	epoch, err = p.Producers().Init(ctx, protocol.ProducerInit{ProducerID: 7, Epoch: 9})
	require.NoError(t, err)
	require.EqualValues(t, 10, epoch, "the client knew of a newer one")
	epoch, err = p.Producers().Init(ctx, protocol.ProducerInit{ProducerID: 7, Epoch: 1<<16 - 2})
	require.NoError(t, err)
	require.EqualValues(t, 1<<16-1, epoch)
	_, err = p.Producers().Init(ctx, protocol.ProducerInit{ProducerID: 7, Epoch: 0})
	require.ErrorIs(t, err, protocol.Quota)
}

func TestAFullDiskTakesNoSequence(t *testing.T) {
	var full atomic.Bool
	b := open(t, options(fillable(vfs.NewMem(), &full)))
	p := obtain(t, b, "t")
	require.Equal(t, []string{"[0+1]"}, send(t, p, plainly(t, 7, 0, 0, 1)))
	table := p.table()
	full.Store(true)
	one, two := plainly(t, 7, 0, 1, 2), plainly(t, 7, 0, 3, 1)
	require.Equal(t, []string{"[0+1*]", "NO_SPACE from 0", "NO_SPACE from 0", "NO_SPACE from 0"},
		send(t, p, plainly(t, 7, 0, 0, 1), one, together(t, plainly(t, 7, 0, 0, 1), two), plainly(t, 8, 0, 0, 1)), "what is there is there on a full disk, too")
	require.Equal(t, table, p.table())
	known := p.knowsProducer(8)
	require.False(t, known)
	_, err := p.Producers().Init(context.Background(), protocol.ProducerInit{ProducerID: 7})
	require.Equal(t, protocol.NoSpace, code.Of(err).Code)
	require.Equal(t, table, p.table())
	full.Store(false)
	require.Equal(t, []string{"[1+2]", "[0+1*][3+1]", "[4+1]"}, send(t, p, one, together(t, plainly(t, 7, 0, 0, 1), two), plainly(t, 8, 0, 0, 1)))
	require.Equal(t, []string{"7.0.0", "7.0.1", "7.0.2", "7.0.3", "8.0.0"}, contents(t, p))
}

func TestTheProducerThatWasIdleLongestIsForgotten(t *testing.T) {
	disk := vfs.NewMem()
	var c clock
	b := open(t, at(disk, &c))
	p := obtain(t, b, "t")
	p.Inspect().Producers(func(d *producerstate.Table) { d.Limit, d.Spare = 3, 0 })
	for id := uint64(1); id <= 3; id++ {
		send(t, p, plainly(t, id, 0, 0, 1))
	}
	send(t, p, plainly(t, 1, 0, 1, 1))
	require.Equal(t, []string{"THROTTLED from 0"}, send(t, p, plainly(t, 4, 0, 0, 1)), "the others may have to send again")
	c.ns.Add(int64(producerstate.Settle) + 1)
	send(t, p, plainly(t, 4, 0, 0, 1))
	require.Equal(t, []string{"OUT_OF_SEQUENCE from 0", "[3+1*]", "[2+1*]", "[4+1*]"}, send(t, p, plainly(t, 2, 0, 1, 1), plainly(t, 1, 0, 1, 1), plainly(t, 3, 0, 0, 1), plainly(t, 4, 0, 0, 1)))
	require.Equal(t, 3, p.Producers().Len())
	require.EqualValues(t, 3, b.producers())
	require.EqualValues(t, 1, b.rt.Counts.ProducersForgotten.Load())
	next := uint32(2)
	for range int(producerstate.Idle / time.Hour) {
		c.ns.Add(3600 * second)
		send(t, p, plainly(t, 1, 0, next, 1))
		next++
	}
	require.Equal(t, 3, p.Producers().Len())
	c.ns.Add(2)
	send(t, p, plainly(t, 1, 0, next, 1), plainly(t, 1, 0, next+1, 1))
	send(t, p, plainly(t, 5, 0, 0, 1))
	require.Equal(t, 2, p.Producers().Len(), "idle for seven days")
	many := make([]storage.Entry, 0, 10)
	for id := uint64(10); id < 20; id++ {
		many = append(many, plainly(t, id, 0, 0, 1))
	}
	c.ns.Add(int64(producerstate.Settle) + 1)
	many = append(many, plainly(t, 5, 0, 1, 1)) // forgotten by those before it, in the same append
	for _, s := range send(t, p, many...) {
		require.NotContains(t, s, "OUT")
	}
	require.Equal(t, 3, p.Producers().Len())
	table := p.table()
	require.NoError(t, b.Close())
	p = obtain(t, open(t, at(disk, &c)), "t")
	require.Equal(t, table, p.table())
}

// TestANameIsNotForgottenByRetentionAndACrash has retention take the records of a producer with a name,
// before a checkpoint was due by its size.
func TestANameIsNotForgottenByRetentionAndACrash(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, options(disk))
	p := small(t, b, time.Hour, 128<<10)
	begin := func(claim uint64) uint16 {
		t.Helper()
		epoch, err := p.Producers().Init(t.Context(), protocol.ProducerInit{ProducerID: 7, Claim: claim})
		require.NoError(t, err)
		return epoch
	}
	older, newer := begin(1), begin(2)
	send(t, p, plainly(t, 7, newer, 0, 10))
	fill(t, p, "f", 10) // 700 KB from another producer
	for range 4 {       // two checkpoints come first
		tend(b)
	}
	require.Greater(t, p.Log().Start(), uint64(10), "retention took them")
	p = obtain(t, open(t, options(disk.CrashClean())), "t")
	_, err := p.Producers().Init(t.Context(), protocol.ProducerInit{ProducerID: 7, Epoch: older, Claim: 1})
	require.ErrorIs(t, err, protocol.Fenced, "the earlier one does not take over again")
	require.Greater(t, begin(3), newer)
	require.Equal(t, []string{"FENCED from 0"}, send(t, p, plainly(t, 7, newer, 10, 1)))
}

func TestNewProducersOfOneAppendAreBounded(t *testing.T) {
	p := obtain(t, open(t, options(vfs.NewMem())), "t")
	runs := make([]storage.Entry, 0, 2*producerstate.MaxFresh)
	for id := range uint64(2 * producerstate.MaxFresh) {
		runs = append(runs, plainly(t, id+1, 0, 0, 1))
	}
	for i, s := range send(t, p, runs...) {
		require.Equal(t, fmt.Sprintf("[%d+1]", i), s)
	}
	for id := range uint64(2 * producerstate.MaxFresh) {
		runs[id] = plainly(t, 1<<32+id, 0, 0, 1)
	}
	require.Equal(t, []string{"QUOTA from 0", "[2048+1024]"}, send(t, p, together(t, runs...), together(t, runs[:producerstate.MaxFresh]...)))
}

func TestScheduledBatchesAreThereOnceAndFireUnjudged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		var c clock
		b := open(t, at(disk, &c))
		p := obtain(t, b, "t")
		later := protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(c.now() + second)}
		one, two := func() storage.Entry { return numbered(t, later, 7, 0, 1, 2) }, func() storage.Entry { return numbered(t, later, 7, 0, 3, 1) }
		schedule := func(e storage.Entry) string {
			r := p.ScheduleOnce(&e, true)
			return told(e, r)
		}
		require.Equal(t, []string{"[0+1]"}, send(t, p, plainly(t, 7, 0, 0, 1)))
		require.Equal(t, "[2+2]", schedule(one()))
		require.Equal(t, "[#2+2*]", schedule(one()))
		require.Equal(t, "[#2+2*][#3+1]", schedule(together(t, one(), two())))
		require.Equal(t, "[#2+3*]", schedule(together(t, one(), two())))
		require.Equal(t, "OUT_OF_SEQUENCE from 4", schedule(numbered(t, later, 7, 0, 5, 1)))
		require.Equal(t, []string{"[1+1]", "[#2+2*]"}, send(t, p, plainly(t, 7, 0, 4, 1), plainly(t, 7, 0, 1, 2)), "a ticket is a ticket, however it is sent again")
		table := p.table()
		disk = disk.CrashClean()
		b = open(t, at(disk, &c))
		p = obtain(t, b, "t")
		require.Equal(t, table, p.table())
		require.Equal(t, "[#2+3*]", schedule(together(t, one(), two())), "after a restart")
		c.ns.Add(second)
		for b.Tick() {
		}
		until(t, "fired", func() bool { return p.PartLog().Visible().Offset == 5 })
		require.Equal(t, []string{"7.0.0", "7.0.4", "7.0.1", "7.0.2", "7.0.3"}, contents(t, p))
		require.Equal(t, table, p.table(), "firing is no batch of the producer")
		disk = disk.CrashClean()
		b = open(t, at(disk, &c))
		p = obtain(t, b, "t")
		require.Equal(t, table, p.table())
		require.Equal(t, "[#2+3*]", schedule(together(t, one(), two())), "after it fired")
		require.Equal(t, []string{"[5+1]"}, send(t, p, plainly(t, 7, 0, 5, 1)))
	})
}

func TestAViewsRebuildLeavesTheProducers(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "t")
	send(t, p, plainly(t, 7, 0, 0, 3))
	require.NoError(t, p.Checkpoints().Save(true))
	send(t, p, plainly(t, 7, 0, 3, 3))
	table := p.table()
	require.NoError(t, p.Inspect().Rebuild())
	require.Equal(t, table, p.table())
}

func TestARefusedRunLeavesTheSequenceOfThoseBeforeIt(t *testing.T) {
	p := obtain(t, open(t, options(vfs.NewMem())), "t")
	require.Equal(t, []string{"[0+1]", "OUT_OF_SEQUENCE from 2", "[1+1]"}, send(t, p, plainly(t, 7, 0, 0, 1), together(t, plainly(t, 7, 0, 1, 1), plainly(t, 7, 0, 3, 1)), plainly(t, 7, 0, 1, 1)))
}

func TestLanesOfProducersReachTheQueues(t *testing.T) {
	p := obtain(t, open(t, options(vfs.NewMem())), "t")
	w, _ := consume(t, p, group("g"), 1)
	publish(t, p, "low")
	send(t, p, numbered(t, protocol.Prelude{Flags: protocol.FlagLane, Lane: protocol.LaneCritical}, 7, 0, 0, 1))
	require.Equal(t, []uint64{1}, offsets(lease(t, w, 1)))
}
