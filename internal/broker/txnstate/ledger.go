package txnstate

import (
	"cmp"
	"fmt"
	"iter"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
)

// NoMessage is Open.First of a transaction that has no message in the partition.
const NoMessage = math.MaxUint64

// What a Ledger counts against the memory budget, in bytes.
const (
	openMemory  = 192 // plus the transactional ID
	rangeMemory = 24  // with the spare capacity of its list
)

// Open describes a producer's transaction that a partition has begun and not ended.
type Open struct {
	txn.Begin
	Index uint64 // of its TXN_BEGIN record
	Began int64  // when that was appended, ns since 1970
	First uint64 // the offset of its first message, or NoMessage
}

type transaction struct {
	Open
	ranges []txn.Range // of its messages
}

// ending is a transaction whose TXN_END record may not be visible yet.
type ending struct {
	Open
	end uint64 // the index of that record
}

// Ledger is a partition's record of producers' transactions: which are open, and which offsets are aborted. A frame
// belongs to a transaction if its producer and epoch have one open, so the owner must Check every run with producer
// fields.
//
//	Check ──▶ Expect ──▶ append ──▶ Replay
//
// The zero value is empty. Ownership: not safe for concurrent use. Replaying the log gives the same state.
type Ledger struct {
	open    map[uint64][]*transaction // by producer ID; more than one only if a repair has lost a TXN_END record
	holder  *transaction              // the open one with the lowest First; nil = none has a message
	ending  []ending
	aborted ranges
	bytes   int64 // of the open transactions

	forgotten uint64 // the end of the last range that Forget has dropped
}

// Empty reports whether readers may read everything, and nothing has to be stored.
func (l *Ledger) Empty() bool {
	return len(l.open) == 0 && len(l.ending) == 0 && len(l.aborted) == 0 && l.forgotten == 0
}

// AnyOpen reports whether a transaction is open.
func (l *Ledger) AnyOpen() bool { return len(l.open) > 0 }

// Has reports whether any epoch of a producer has an open transaction.
func (l *Ledger) Has(producerID uint64) bool { return len(l.open[producerID]) > 0 }

// IsOpen reports whether that epoch has an open transaction.
func (l *Ledger) IsOpen(p txn.Producer) bool { return l.find(p) != nil }

func (l *Ledger) find(p txn.Producer) *transaction {
	for _, t := range l.open[p.ID] {
		if t.Epoch == p.Epoch {
			return t
		}
	}
	return nil
}

func (l *Ledger) all() iter.Seq[*transaction] {
	return func(yield func(*transaction) bool) {
		for _, list := range l.open {
			for _, t := range list {
				if !yield(t) {
					return
				}
			}
		}
	}
}

// sorted lists the open transactions, the oldest first.
func (l *Ledger) sorted() []*transaction {
	return slices.SortedFunc(l.all(), func(a, b *transaction) int { return cmp.Compare(a.Index, b.Index) })
}

// List describes the open transactions, the oldest first.
func (l *Ledger) List() (list []Open) {
	for _, t := range l.sorted() {
		list = append(list, t.Open)
	}
	return list
}

// Oldest returns the transaction that began first, among those whose end is not visible up to an index.
func (l *Ledger) Oldest(visible uint64) (oldest Open, found bool) {
	consider := func(o Open) {
		if !found || o.Index < oldest.Index {
			oldest, found = o, true
		}
	}
	for t := range l.all() {
		consider(t.Open)
	}
	for _, e := range l.ending {
		if e.end > visible {
			consider(e.Open)
		}
	}
	return oldest, found
}

// Holder returns the open transaction with the lowest First, if any has a message.
func (l *Ledger) Holder() (holder Open, found bool) {
	if l.holder == nil {
		return Open{}, false
	}
	return l.holder.Open, true
}

// Memory is the size of the state in bytes.
func (l *Ledger) Memory() int64 { return l.bytes + rangeMemory*int64(cap(l.aborted)) }

// ProducerOf returns the producer of a frame of messages that came with PRODUCE. A fired frame has its producer's fields
// too, but is no part of what that producer has open now.
func ProducerOf(f protocol.Frame) (txn.Producer, bool) {
	id, epoch, _, ok := f.Producer()
	return txn.Producer{ID: id, Epoch: epoch}, ok && f.Opcode() == protocol.ControlNone && f.Prelude().Flags&protocol.FlagTicket == 0
}

// Check refuses a run that may not be appended now. A transactional one has passed CheckRun.
//
// Errors: protocol.NoTransaction, Quota; BadRequest for another run of a producer with an open transaction.
func (l *Ledger) Check(run *protocol.Run) error {
	if run.Transactional {
		return l.checkTransactional(run)
	}
	for rest := run.Bytes; len(rest) > 0; {
		var f protocol.Frame
		f, rest = txn.CutFrame(rest)
		if id, _, _, ok := f.Producer(); ok && l.Has(id) {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("producer %016x has an open transaction, and the run is not part of it", id),
				Hint: "end the transaction first, or use another producer"}
		}
	}
	return nil
}

func (l *Ledger) checkTransactional(run *protocol.Run) error {
	first, _ := txn.CutFrame(run.Bytes)
	p, _ := ProducerOf(first)
	t := l.find(p)
	if t == nil {
		return NoTransaction(p)
	}
	if len(t.ranges) >= txn.MaxRanges {
		return &protocol.Error{Code: protocol.Quota, Detail: "separate ranges of offsets of one transaction in one partition", Actual: uint64(len(t.ranges)) + 1,
			Limit: txn.MaxRanges, Setting: "transaction_ranges", Hint: "commit more often, or send larger batches"}
	}
	return nil
}

// NoTransaction is the refusal of a producer that has no open transaction.
func NoTransaction(p txn.Producer) error {
	return &protocol.Error{Code: protocol.NoTransaction, Detail: fmt.Sprintf("producer %016x, epoch %d, has no open transaction in the partition", p.ID, p.Epoch),
		Hint: "add the partition to the transaction first"}
}

// Expect announces frames that are about to be appended at or after an offset. If they are the first of a transaction,
// readers stop there from now on, because the frames can be visible before Replay is told of them.
func (l *Ledger) Expect(frames []byte, offset uint64) {
	first, _ := txn.CutFrame(frames)
	p, ok := ProducerOf(first)
	if t := l.find(p); ok && t != nil && t.First == NoMessage {
		l.setFirst(t, offset)
	}
}

func (l *Ledger) setFirst(t *transaction, offset uint64) {
	changed := t.First != offset
	t.First = offset
	switch {
	case l.holder == t && changed:
		l.findHolder()
	case l.holder == nil || offset < l.holder.First:
		l.holder = t
	}
}

func (l *Ledger) findHolder() {
	l.holder = nil
	for t := range l.all() {
		if t.First != NoMessage && (l.holder == nil || t.First < l.holder.First) {
			l.holder = t
		}
	}
}

// Replay enters a frame of the log.
//
// Errors: a marker that cannot be read.
func (l *Ledger) Replay(f protocol.Frame) error {
	switch f.Opcode() {
	case protocol.ControlNone:
		if l.AnyOpen() {
			l.addMessages(f)
		}
	case protocol.ControlTxnBegin:
		o := Open{Index: f.Index(), Began: int64(f.Header().Timestamp()), First: NoMessage}
		if err := o.Decode(f.Body()); err != nil {
			return err
		}
		l.begin(&transaction{Open: o})
	case protocol.ControlTxnEnd:
		var r txn.End
		if err := r.Decode(f.Body()); err != nil {
			return err
		}
		l.end(r.Producer, f.Index())
		l.resolveDoubts(&r, f.Index())
		l.Abort(r.Aborted)
	}
	return nil
}

func (l *Ledger) begin(t *transaction) {
	if l.IsOpen(t.Producer) {
		return
	}
	if l.open == nil {
		l.open = make(map[uint64][]*transaction)
	}
	l.open[t.ID] = append(l.open[t.ID], t)
	l.bytes += t.memory()
	if len(t.ranges) > 0 {
		l.setFirst(t, t.ranges[0].Base)
	}
}

func (t *transaction) memory() int64 {
	return int64(openMemory + len(t.Owner) + rangeMemory*len(t.ranges))
}

func (l *Ledger) addMessages(f protocol.Frame) {
	p, ok := ProducerOf(f)
	t := l.find(p)
	if !ok || t == nil {
		return
	}
	base, end := f.Span()
	if len(t.ranges) == 0 {
		l.setFirst(t, base)
	} else if last := &t.ranges[len(t.ranges)-1]; last.End == base {
		last.End = end
		return
	}
	t.ranges = append(t.ranges, txn.Range{Base: base, End: end})
	l.bytes += rangeMemory
}

func (l *Ledger) end(p txn.Producer, index uint64) {
	t := l.find(p)
	if t == nil {
		return
	}
	l.open[p.ID] = slices.DeleteFunc(l.open[p.ID], func(other *transaction) bool { return other == t })
	if !l.Has(p.ID) {
		delete(l.open, p.ID)
	}
	l.bytes -= t.memory()
	l.ending = append(l.ending, ending{t.Open, index})
	if l.holder == t {
		l.findHolder()
	}
}

// Ranges returns the offsets of an open transaction's messages. The result is valid until the next change.
func (l *Ledger) Ranges(p txn.Producer) []txn.Range {
	if t := l.find(p); t != nil {
		return t.ranges
	}
	return nil
}

// Seen tells the ledger that the log is visible up to an index.
func (l *Ledger) Seen(index uint64) {
	l.ending = slices.DeleteFunc(l.ending, func(e ending) bool { return e.end <= index })
}

// Stable returns the offset before which every transaction has visibly ended. The visible end must have been read before the
// ledger's last change, or without one in between.
func (l *Ledger) Stable(visibleOffset, visibleIndex uint64) uint64 {
	stable := visibleOffset
	if l.holder != nil {
		stable = min(stable, l.holder.First)
	}
	for i := range l.ending {
		if e := &l.ending[i]; e.end > visibleIndex {
			stable = min(stable, e.First)
		}
	}
	return stable
}

// Abort adds ascending ranges to the aborted ones.
func (l *Ledger) Abort(list []txn.Range) { l.aborted.add(list) }

// Aborted returns the aborted ranges that end after an offset, in ascending order. The result is valid until the next
// change.
func (l *Ledger) Aborted(after uint64) []txn.Range { return l.aborted[l.aborted.firstAfter(after):] }

// Removed joins the aborted ranges before the first offset that is kept. They are not dropped, because a replica that has
// yet to remove those frames may become the leader.
func (l *Ledger) Removed(start uint64) {
	if n := l.aborted.firstAfter(start); n > 1 {
		l.aborted[n-1].Base = l.aborted[0].Base
		l.aborted = slices.Clone(l.aborted[n-1:])
	}
}

// Forget drops the aborted ranges that end at or before an offset, because the log was rewritten without them.
func (l *Ledger) Forget(before uint64) {
	if n := l.aborted.firstAfter(before); n > 0 {
		l.forgotten = max(l.forgotten, l.aborted[n-1].End)
		l.aborted = slices.Clone(l.aborted[n:])
	}
}

// Forgotten is the end of the last range that Forget has dropped, or 0.
func (l *Ledger) Forgotten() uint64 { return l.forgotten }

// AppendSnapshot appends the state for a checkpoint. That is used only once the log is visible up to its index, so it
// needs no transaction that has ended.
//
//	forgotten u64 | aborted ranges | count u32 | count × ( TXN_BEGIN body | index u64 | began i64 | ranges )
func (l *Ledger) AppendSnapshot(dst []byte) []byte {
	open := l.sorted()
	dst = txn.AppendRanges(txn.AppendU64(dst, l.forgotten), l.aborted)
	dst = txn.AppendU32(dst, uint32(len(open)))
	for _, t := range open {
		dst = txn.AppendU64(t.Begin.AppendTo(dst), t.Index, uint64(t.Began))
		dst = txn.AppendRanges(dst, t.ranges)
	}
	return dst
}

// ReadLedger reads what AppendSnapshot appended. The caller checks r for a failed read.
func ReadLedger(r *protocol.Fields) (l Ledger, err error) {
	const minOpen = 40 // bytes
	l.forgotten = r.U64()
	if l.aborted, err = txn.ReadRanges(r); err != nil {
		return Ledger{}, err
	}
	for range r.Count(math.MaxInt32, minOpen) {
		t := &transaction{Open: Open{Begin: txn.ReadBegin(r), Index: r.U64(), Began: int64(r.U64()), First: NoMessage}}
		if t.ranges, err = txn.ReadRanges(r); err != nil {
			return Ledger{}, err
		}
		l.begin(t)
	}
	return l, nil
}
