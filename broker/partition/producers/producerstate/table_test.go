package producerstate

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// batch is one batch of producer id: n records from a sequence on.
func batch(t testing.TB, id uint64, epoch uint16, first uint32, n int) protocol.Run {
	t.Helper()
	b := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: id, ProducerEpoch: epoch, FirstSequence: first}}
	for range n {
		require.NoError(t, b.Add(nil, make([]byte, 92), nil))
	}
	return checked(t, slices.Clone(b.Seal()))
}

func checked(t testing.TB, frames []byte) protocol.Run {
	t.Helper()
	run, err := protocol.CheckRun(frames, protocol.DefaultMessageBytes)
	require.NoError(t, err)
	return run
}

func together(t testing.TB, runs ...protocol.Run) protocol.Run {
	t.Helper()
	var all []byte
	for _, r := range runs {
		all = append(all, r.Bytes...)
	}
	return checked(t, all)
}

// owner is a table with the end of the log behind it.
type owner struct {
	Table
	end uint64 // offset
	at  uint64 // of what is appended
	now uint64 // 0 = long after all
}

// send appends runs in one append, and tells what became of each: the offsets of its parts, duplicates
// starred, or the code of its refusal.
func (o *owner) send(t testing.TB, runs ...protocol.Run) (list []string) {
	t.Helper()
	first := make([]int, len(runs))
	parts := make([][]Part, len(runs))
	errs := make([]error, len(runs))
	for i := range runs {
		first[i] = len(o.Taken())
		parts[i], errs[i] = o.Take(&runs[i], false, o.now-1)
	}
	taken := o.Taken()
	for i := range taken {
		taken[i].Base, taken[i].At = o.end, o.at
		o.end += taken[i].Run.Records
	}
	o.Commit()
	for i := range runs {
		o.Place(parts[i])
		switch {
		case errors.Is(errs[i], ErrRepeats):
			list = append(list, "repeats")
		case errs[i] != nil:
			list = append(list, protocol.AsError(errs[i]).Code.Name())
		case parts[i] == nil:
			list = append(list, fmt.Sprintf("[%d+%d]", taken[first[i]].Base, runs[i].Records))
		default:
			list = append(list, "")
			for _, p := range parts[i] {
				list[i] += fmt.Sprintf("[%d+%d%s]", p.Base, p.Records, map[bool]string{true: "*"}[p.Duplicate])
			}
		}
	}
	o.Done()
	o.whole(t)
	return list
}

// whole looks whether table and ring hold the same producers.
func (o *owner) whole(t testing.TB) {
	t.Helper()
	require.Zero(t, o.fresh, "nobody is known by halves between appends")
	require.Len(t, o.byID, o.Remembered())
	n := 0
	if o.byID != nil {
		for p := o.used.next; p != &o.used; p = p.next {
			require.Same(t, p, o.byID[p.id])
			n++
		}
	}
	require.Equal(t, o.known, n)
}

func TestABatchThatIsSentAgainIsTakenOnce(t *testing.T) {
	o := owner{Table: Table{Limit: 10}, end: 1}
	one, two, three := batch(t, 7, 0, 0, 3), batch(t, 7, 0, 3, 2), batch(t, 7, 0, 5, 1)
	require.Equal(t, []string{"[1+3]", "repeats"}, o.send(t, one, one), "its offset is not known before the append")
	require.Equal(t, []string{"[1+3*]"}, o.send(t, one))
	require.Equal(t, []string{"[1+3*][4+2]"}, o.send(t, together(t, one, two)), "a run of which a part is new")
	require.Equal(t, []string{"[1+5*]"}, o.send(t, together(t, one, two)), "one stretch")
	require.Equal(t, []string{"[6+1]", "[1+3*][7+1]"}, o.send(t, batch(t, 8, 0, 0, 1), together(t, one, three)))
	require.Equal(t, []string{"OUT_OF_SEQUENCE", "FENCED"}, func() []string {
		o.send(t, batch(t, 7, 1, 0, 1))
		return o.send(t, batch(t, 7, 1, 2, 1), batch(t, 7, 0, 6, 1))
	}())
}

func TestWhatIsTakenBackOrRefusedLeavesNothing(t *testing.T) {
	o := owner{Table: Table{Limit: 10}}
	o.send(t, batch(t, 7, 0, 0, 1))
	before := o.AppendSnapshot(nil)
	one, two := batch(t, 7, 0, 1, 2), batch(t, 9, 0, 0, 1)
	for range 3 {
		for _, run := range []protocol.Run{one, two, together(t, batch(t, 7, 0, 3, 1), batch(t, 9, 0, 1, 1))} {
			parts, err := o.Take(&run, false, math.MaxUint64)
			require.NoError(t, err)
			require.Nil(t, parts)
		}
		require.Len(t, o.Taken(), 3)
		o.TakeBack()
		o.Done()
		o.whole(t)
		require.Equal(t, before, o.AppendSnapshot(nil))
	}
	require.Equal(t, []string{"OUT_OF_SEQUENCE"}, o.send(t, together(t, batch(t, 10, 0, 0, 1), batch(t, 7, 0, 9, 1))))
	require.Nil(t, o.find(10))
	require.Equal(t, before, o.AppendSnapshot(nil))
}

func TestALongStretchIsNeverTakenForOneATurnLater(t *testing.T) {
	var p producer
	for i := range uint32(4) {
		p.note(0, seqRange{base: uint64(i) * maxRange / 2, first: i * maxRange / 2, count: maxRange / 2})
	}
	require.Equal(t, seqRange{base: maxRange, first: maxRange, count: maxRange}, p.kept[0])
	require.EqualValues(t, 1, p.ranges)
	require.Nil(t, p.findRange(maxRange-1, 1))
	require.NotNil(t, p.findRange(maxRange, 1))
}

func TestATicketIsNoPlaceInTheStream(t *testing.T) {
	var p producer
	p.note(0, seqRange{base: 2, first: 0, count: 1, ticket: true})
	p.note(0, seqRange{base: 3, first: 1, count: 1})
	require.Equal(t, []seqRange{{base: 2, first: 0, count: 1, ticket: true}, {base: 3, first: 1, count: 1}}, p.kept[:p.ranges])
}

// TestScheduledBatchesOfOneRecordAreOneStretch: their tickets follow each other, those of larger ones do
// not say which record has which.
func TestScheduledBatchesOfOneRecordAreOneStretch(t *testing.T) {
	var p producer
	for i := range uint32(9) {
		p.note(0, seqRange{base: uint64(10 + i), first: i, count: 1, ticket: true, each: true})
	}
	p.note(0, seqRange{base: 19, first: 9, count: 2, ticket: true})
	p.note(0, seqRange{base: 20, first: 11, count: 1, ticket: true, each: true})
	p.note(0, seqRange{base: 22, first: 12, count: 1, ticket: true, each: true}) // another producer's is between
	require.Equal(t, []seqRange{{base: 10, count: 9, ticket: true, each: true}, {base: 19, first: 9, count: 2, ticket: true},
		{base: 20, first: 11, count: 1, ticket: true, each: true}, {base: 22, first: 12, count: 1, ticket: true, each: true}}, p.kept[:p.ranges])
	var parts []Part
	for _, first := range []uint32{0, 1, 8} {
		parts = addDuplicate(parts, p.findRange(first, 1), first, 1)
	}
	require.Equal(t, []Part{{Base: 10, Records: 2, Duplicate: true, Ticket: true, frames: 2}, {Base: 18, Records: 1, Duplicate: true, Ticket: true, frames: 1}}, parts)
	table := Table{Limit: 1}
	table.replayed(7, 0, 1, p.kept[0])
	table.replayed(7, 0, 1, p.kept[1])
	again := Table{Limit: 1}
	require.NoError(t, again.Restore(table.AppendSnapshot(nil)))
	require.Equal(t, table.find(7).kept, again.find(7).kept)
}

func TestAForgottenProducerRemembersNothing(t *testing.T) {
	o := owner{Table: Table{Limit: 1}}
	o.send(t, batch(t, 5, 0, 0, 1))
	require.Equal(t, []string{"[1+1]", "[2+1]"}, o.send(t, batch(t, 6, 0, 0, 1), batch(t, 5, 0, 1, 1)), "forgotten in the same append")
	known := o.find(5)
	require.Equal(t, []seqRange{{base: 2, first: 1, count: 1}}, known.kept[:known.ranges], "as a replay of the log would have it")
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestProducersThatAreIdleOrTooManyAreForgotten(t *testing.T) {
	o := owner{Table: Table{Limit: 3}}
	for id := uint64(1); id <= 4; id++ {
		o.send(t, batch(t, id, 0, 0, 1))
	}
	require.Equal(t, 3, o.Len())
	require.Nil(t, o.find(1))
	next := uint32(1)
	for o.at < uint64(Idle) {
		o.at += uint64(time.Hour)
		o.send(t, batch(t, 2, 0, next, 1))
		next++
	}
	require.Equal(t, 3, o.Len())
	o.at++
	o.send(t, batch(t, 2, 0, next, 1))
	require.Equal(t, 3, o.Len(), "one that goes on forgets nobody by itself")
	o.send(t, batch(t, 5, 0, 0, 1))
	require.Equal(t, 2, o.Len())
	var many []protocol.Run
	for id := uint64(10); id < 20; id++ {
		many = append(many, batch(t, id, 0, 0, 1))
	}
	for _, s := range o.send(t, append(many, batch(t, 5, 0, 1, 1))...) { // forgotten by those before it
		require.NotContains(t, s, "OUT")
	}
	require.Equal(t, 3, o.Len())
}

// A record a year later, or years of them, is a clock that was set: who published last week is known, and not for longer
// than else. A snapshot on the way changes nothing.
func TestAClockThatIsSetAheadForgetsNoProducer(t *testing.T) {
	const year = 365 * 24 * time.Hour
	for _, restored := range []bool{false, true} {
		o := owner{Table: Table{Limit: 100}}
		o.at = uint64(year)
		o.send(t, batch(t, 1, 0, 0, 1), batch(t, 2, 0, 0, 1))
		for i := range 5 {
			o.at += uint64(year)
			if restored {
				snapshot := o.AppendSnapshot(nil)
				o.Table = Table{Limit: 100}
				require.NoError(t, o.Restore(snapshot))
			}
			o.send(t, batch(t, uint64(10+i), 0, 0, 1))
		}
		require.Equal(t, 7, o.Len())
		for i := range 7*24 + 2 {
			o.send(t, batch(t, 1, 0, uint32(1+i), 1))
			o.at += uint64(time.Hour)
		}
		o.send(t, batch(t, 99, 0, 0, 1))
		require.Equal(t, 2, o.Len())
	}
}

func TestABatchOfAKnownProducerAllocatesNothing(t *testing.T) {
	table := Table{Limit: 10}
	runs := []protocol.Run{batch(t, 7, 0, 0, 2), batch(t, 7, 0, 2, 2)}
	next := uint32(0)
	var failed error
	require.Zero(t, testing.AllocsPerRun(1000, func() {
		for i := range runs {
			sequence(runs[i].Bytes, next)
			next += 2
			parts, err := table.Take(&runs[i], false, math.MaxUint64)
			failed = errors.Join(failed, err)
			table.Place(parts)
		}
		table.Commit()
		table.Done()
	}))
	require.NoError(t, failed)
	require.Equal(t, next, table.find(7).state.next)
}

// sequence sets the first sequence of a frame.
func sequence(frame []byte, first uint32) {
	binary.BigEndian.PutUint32(frame[protocol.HeaderSize+protocol.PreludeSize+10:], first)
}

// FuzzProducers restores tables from any bytes: what is taken is what is written.
func FuzzProducers(f *testing.F) {
	d := Table{Limit: 10}
	d.replayed(7, 1, 5, seqRange{base: 9, first: 3, count: 2})
	d.replayed(8, 0, 6, seqRange{base: 11, first: 0, count: 1, ticket: true})
	f.Add(d.AppendSnapshot(nil))
	f.Add([]byte{0xFF, 0xFF, 0xFF, 0xFF})
	f.Fuzz(func(t *testing.T, b []byte) {
		d := Table{Limit: 10}
		if err := d.Restore(b); err != nil {
			require.ErrorIs(t, err, ErrSnapshot)
			return
		}
		require.LessOrEqual(t, d.known, 10)
		require.Equal(t, len(d.byID), d.known)
		again := Table{Limit: 10}
		written := d.AppendSnapshot(nil)
		require.NoError(t, again.Restore(written))
		require.Equal(t, written, again.AppendSnapshot(nil))
	})
}

// BenchmarkJudge is what producers cost beside the log: 1,000 batches judged and noted.
func BenchmarkJudge(b *testing.B) {
	const frames = 1000
	for _, ids := range []int{1, 7} {
		b.Run(fmt.Sprintf("producers=%d", ids), func(b *testing.B) {
			d := Table{Limit: protocol.MaxProducers}
			var all []byte
			for i := range frames {
				all = append(all, batch(b, uint64(1+i%ids), 0, 0, 1).Bytes...)
			}
			run := checked(b, all)
			next, size := uint32(0), len(all)/frames
			b.ReportAllocs()
			for b.Loop() {
				for i := range frames {
					sequence(all[i*size:], next+uint32(i/ids))
				}
				next += frames / uint32(ids)
				if ids > 1 {
					next = 0
					d = Table{Limit: protocol.MaxProducers, steps: d.steps[:0], taken: d.taken[:0]}
				}
				parts, err := d.Take(&run, false, math.MaxUint64)
				if err != nil {
					b.Fatal(err)
				}
				d.Commit()
				d.Place(parts)
				d.Done()
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/frames, "ns/frame")
		})
	}
}

func TestAProducerThatMaySendAgainIsNotForgottenForOthers(t *testing.T) {
	o := owner{Table: Table{Limit: 100}, at: 1, now: 2}
	first := batch(t, 7, 0, 0, 1)
	require.Equal(t, []string{"[0+1]"}, o.send(t, first))
	for i := range 99 {
		o.send(t, batch(t, uint64(1000+i), 0, 0, 1))
	}
	require.Equal(t, []string{"THROTTLED"}, o.send(t, batch(t, 8, 0, 0, 1)))
	require.Equal(t, []string{"[0+1*]"}, o.send(t, first), "its answer was lost")
	require.Equal(t, []string{"[100+1]"}, o.send(t, batch(t, 7, 0, 1, 1)), "who is known goes on")
	o.at, o.now = uint64(Settle)+1, uint64(Settle)+2
	require.Equal(t, []string{"[101+1]"}, o.send(t, batch(t, 8, 0, 0, 1)), "others were idle since")
	o.whole(t)
}

func TestStretchesOfAProducerSpanLessThanATurn(t *testing.T) {
	o := owner{Table: Table{Limit: 10}}
	p := &producer{id: 7}
	for i := range uint32(protocol.RememberedBatches) { // as long as they may be, with others between them
		p.note(0, seqRange{base: uint64(i) << 32, first: i * maxRange, count: maxRange})
	}
	o.enter(p)
	o.touch(p, 1)
	require.Equal(t, []string{"OUT_OF_SEQUENCE"}, o.send(t, batch(t, 7, 0, p.state.next+100, 1)), "a run before it is missing")
}

// begin is PRODUCER_INIT, with its record.
func (o *owner) begin(t testing.TB, id uint64, known uint16, claim uint64) string {
	t.Helper()
	epoch, record, err := o.Begin(protocol.ProducerInit{ProducerID: id, Epoch: known, Claim: claim})
	if err != nil {
		return protocol.AsError(err).Code.Name()
	}
	if !record {
		return fmt.Sprint("again ", epoch)
	}
	r := protocol.ProducerRecord{ProducerID: id, Epoch: epoch, Claim: claim}
	f := protocol.AppendControl(nil, protocol.ControlProducer, nil, r.AppendTo(nil))
	(&protocol.Stamp{Timestamp: o.at, Index: 1, Term: 1}).Apply(f)
	_, err = o.Replay(f)
	require.NoError(t, err)
	return fmt.Sprint(epoch)
}

func TestTheLatestClaimHoldsAName(t *testing.T) {
	o := owner{Table: Table{Limit: 10}, at: 1}
	require.Equal(t, "1", o.begin(t, 7, 0, 100))
	require.Equal(t, "again 1", o.begin(t, 7, 0, 100), "its answer was lost")
	require.Equal(t, "2", o.begin(t, 7, 1, 100), "it wants a new one")
	require.Equal(t, "3", o.begin(t, 7, 0, 200))
	require.Equal(t, "FENCED", o.begin(t, 7, 0, 100), "one that began before, and comes here later")
	require.Equal(t, "FENCED", o.begin(t, 7, 2, 100))
	require.Equal(t, "FENCED", o.begin(t, 7, 0, 0), "without a claim")
	require.Equal(t, "again 3", o.begin(t, 7, 2, 200), "the earlier ones changed nothing")
	require.Equal(t, "1", o.begin(t, 8, 0, 0))
	require.Equal(t, "2", o.begin(t, 8, 1, 0))
	require.Equal(t, "FENCED", o.begin(t, 8, 1, 0))
	var restored owner
	restored.Limit = 10
	require.NoError(t, restored.Restore(o.AppendSnapshot(nil)))
	require.True(t, restored.Named())
	require.Equal(t, "FENCED", restored.begin(t, 7, 0, 199))
	require.Equal(t, "again 3", restored.begin(t, 7, 0, 200))
}

func TestForgottenNamesBeginAboveWhatAnybodyHas(t *testing.T) {
	o := owner{Table: Table{Limit: 3}, at: 1}
	require.Equal(t, "1", o.begin(t, 7, 0, 100))
	require.Equal(t, "2", o.begin(t, 7, 0, 200))
	for id := uint64(10); id < 13; id++ {
		o.send(t, batch(t, id, 0, 0, 1))
	}
	require.Nil(t, o.find(7))
	require.True(t, o.Named(), "the log alone must not forget it")
	var restored owner
	restored.Limit = 3
	require.NoError(t, restored.Restore(o.AppendSnapshot(nil)))
	for _, o := range []*owner{&o, &restored} {
		require.Equal(t, "3", o.begin(t, 7, 0, 100), "the earlier one comes back: 2 is taken")
		require.Equal(t, []string{"FENCED"}, o.send(t, batch(t, 7, 2, 10, 1)), "who had it is told")
	}
}

func TestSnapshotsWithoutClaimsAreRead(t *testing.T) {
	old := []byte{0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 9, 0, 4, 0, 0, 0, 5, 1,
		0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 5, 0}
	o := owner{Table: Table{Limit: 3}, end: 100}
	require.NoError(t, o.Restore(old))
	require.False(t, o.Named())
	require.Equal(t, []string{"[4+1*]"}, o.send(t, batch(t, 7, 4, 1, 1)))
	require.Equal(t, "5", o.begin(t, 7, 0, 1))
}
