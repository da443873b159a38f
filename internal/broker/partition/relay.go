package partition

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/internal/base/sleep"
	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/internal/broker/partition/env"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

const (
	// relayTimeout bounds one attempt to relay shares. It covers the election of a new leader of the target.
	relayTimeout = 10 * time.Second
	// relayPause is the first pause after a failed attempt. It doubles up to env.RetryPause.
	relayPause = 20 * time.Millisecond
	// stuckAfter is how long a target may fail before the health report names it.
	stuckAfter = 30 * time.Second
	// keptMarks is how many marks a target has before it looks for those of deleted topics.
	keptMarks = 1024
)

// ErrTargetDeleted is the error of a Relay whose target topic no longer exists.
var ErrTargetDeleted = errors.New("the target topic was deleted")

// Relay calls Receive on a target partition, which another node may lead.
type Relay func(ctx context.Context, to txn.Target, d *txn.Delivery) error

// relays is the work list of RunRelays.
type relays struct {
	starting *wait.Pool[lane]
	bytes    atomic.Int64 // of all outboxes
}

// lane is the shares of one source for one target.
type lane struct {
	from *Partition
	to   txn.Target
}

// stall is why shares do not reach a target.
type stall struct {
	to    txn.Target
	since int64 // steady time
	cause error
}

func (s *stall) Error() string {
	return fmt.Sprintf("target %s/%d does not accept the messages of decided transactions: %v", s.to.Topic, s.to.Partition, s.cause)
}

// RunRelays delivers the shares of decided transactions until ctx ends. Each lane has a goroutine while it has shares,
// so a failed target delays no other.
func (rt *Runtime) RunRelays(ctx context.Context, relay Relay) {
	var running sync.WaitGroup
	defer running.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case <-rt.relays.starting.Filled:
		}
		for _, l := range rt.relays.starting.Take() {
			running.Go(func() { l.run(ctx, relay) })
		}
	}
}

// startLane gives a target a goroutine unless it has one. state.mu is held.
func (p *Partition) startLane(to txn.Target) {
	x := &p.transactions
	if _, running := x.lanes[to]; running {
		return
	}
	if x.lanes == nil {
		x.lanes = make(map[txn.Target]*stall)
	}
	x.lanes[to] = nil
	p.rt.relays.starting.Put(lane{p, to})
}

// run relays until the lane is empty, the partition is retired or ctx ends.
func (l lane) run(ctx context.Context, relay Relay) {
	p, x := l.from, &l.from.transactions
	d := txn.Delivery{Source: txn.Source{Topic: p.topic.ID(), Partition: p.number}}
	for pause := relayPause; ctx.Err() == nil; {
		p.lockState()
		d.Parcels = x.next(l.to, p.served.Retired())
		decided := x.decided
		p.unlockState()
		if len(d.Parcels) == 0 {
			return
		}
		began := p.rt.Clock.Steady()
		err := l.attempt(ctx, relay, &d, decided)
		if errors.Is(err, ErrTargetDeleted) {
			p.rt.Counts.SharesDropped.Add(uint64(len(d.Parcels)))
			p.rt.Log.Warn("messages of transactions are dropped because their topic was deleted", "topic", p.topic.Name(), "partition", p.number,
				"target", l.to.Topic, "transactions", len(d.Parcels))
			err = nil
		}
		switch {
		case err == nil:
			pause = relayPause
			boundary.Reached("txn-relayed")
			p.lockState().saved.Dirty = true
			x.finish(l.to, d.Parcels)
			x.publish(p.served.Retired())
			p.unlockState()
		case ctx.Err() == nil:
			if p.Failed(err) {
				p.lockState()
				x.fail(&stall{l.to, began, err})
				p.unlockState()
			}
			_ = sleep.For(ctx, pause) // the loop checks ctx
			pause = min(2*pause, env.RetryPause)
		}
	}
}

// attempt relays d once its transactions, which end at the index decided, are committed.
func (l lane) attempt(ctx context.Context, relay Relay, d *txn.Delivery, decided uint64) error {
	ctx, cancel := context.WithTimeout(ctx, relayTimeout)
	defer cancel()
	if err := l.from.served.AwaitCommit(ctx, decided); err != nil {
		return err
	}
	boundary.Reached("txn-decided")
	return relay(ctx, l.to, d)
}

// logDone appends the TXN_DONE record that is due. After a failure it stays due.
func (p *Partition) logDone() {
	x := &p.transactions
	p.lockState()
	defer p.unlockState()
	records, frames := txn.AppendDone(nil, x.unlogged)
	if frames == 0 {
		return
	}
	if _, err := p.appender.Append(appender.State, false, storage.Entry{Run: protocol.Run{Bytes: records, Frames: frames}}); err == nil {
		x.unlogged = nil
	}
}

// PendingTransactions is the number of decided transactions whose messages have not all arrived.
func (p *Partition) PendingTransactions() uint64 { return uint64(p.transactions.pending.Load()) }

// PendingBytes is what the pending transactions of all partitions count toward their limit.
func (rt *Runtime) PendingBytes() uint64 { return uint64(rt.relays.bytes.Load()) }

// Receive appends those frames of d that the partition does not have yet, and returns when all are committed. It
// applies no limit of the topic, because the transactions are decided. It does not wait for TXN_BEGIN records alone.
func (p *Partition) Receive(ctx context.Context, d *txn.Delivery) error {
	if err := p.Unavailable(); err != nil {
		return err
	}
	if err := p.rt.RaiseFormat(); err != nil {
		return p.served.At(err)
	}
	if _, err := p.openState(p.log); err != nil {
		return err
	}
	if onlyBegins(d) {
		return p.receiveBegins(d)
	}
	return p.finishReceive(ctx, p.appendParcels(d))
}

// onlyBegins reports whether d has nothing but TXN_BEGIN records.
func onlyBegins(d *txn.Delivery) bool {
	other := func(parcel txn.Parcel) bool {
		return protocol.Frame(parcel.Frames).Opcode() != protocol.ControlTxnBegin
	}
	return !slices.ContainsFunc(d.Parcels, other)
}

// receiveBegins appends TXN_BEGIN records without a flush, and releases state.mu. The commit of the transaction's first
// run or offset covers its record. If that is lost before then, the producer is refused and has it sent again.
func (p *Partition) receiveBegins(d *txn.Delivery) error {
	defer p.unlockState()
	for _, parcel := range d.Parcels {
		if err := p.appendMarker(d.Source, parcel, false); err != nil {
			return p.served.At(err)
		}
	}
	return nil
}

// finishReceive releases state.mu after the appends, and waits for their commit unless they failed.
func (p *Partition) finishReceive(ctx context.Context, failed error) error {
	index := p.served.Written().Index
	p.unlockState()
	if p.tracker.InUse() { // a TXN_END record may have become visible before the tracker had it
		p.served.WakeReaders()
	} else {
		p.WakeTail(false)
	}
	if failed != nil {
		return p.served.At(failed)
	}
	return p.served.AwaitCommit(ctx, index)
}

// appendParcels is the append of Receive. A marker depends on the ones before it, so each is appended alone. state.mu is
// held.
func (p *Partition) appendParcels(d *txn.Delivery) (err error) {
	for rest := d.Parcels; len(rest) > 0 && err == nil; {
		n := slices.IndexFunc(rest, func(parcel txn.Parcel) bool { return txn.IsMarker(parcel.Frames) })
		switch n {
		case -1:
			return p.appendMissing(&txn.Delivery{Source: d.Source, Parcels: rest})
		case 0:
			err, rest = p.appendMarker(d.Source, rest[0], len(rest) == 1), rest[1:]
		default:
			err, rest = p.appendMissing(&txn.Delivery{Source: d.Source, Parcels: rest[:n]}), rest[n:]
		}
	}
	return err
}

// appendMissing appends parcels of messages. state.mu is held.
func (p *Partition) appendMissing(d *txn.Delivery) error {
	marks := &p.transactions.marks
	run, err := marks.Missing(d)
	if err != nil || run.Frames == 0 {
		return err
	}
	if _, err := p.appender.Append(appender.Shares, true, storage.Entry{Run: run}); err != nil {
		return err
	}
	boundary.Reached("txn-received")
	p.state.saved.Dirty = true
	return logread.EachFrame(run.Bytes, func(f protocol.Frame) error {
		if f.Opcode() == protocol.ControlSchedule {
			p.rt.Counts.Scheduled.Add(1)
		}
		return errors.Join(marks.Replay(f), p.replay(p.log, f))
	})
}

// PruneMarks forgets the sources that deleted reports, once the marks have doubled since the last time. deleted is
// called without a lock, and only with the ids of topics that the partition has marks of.
func (p *Partition) PruneMarks(deleted func(ids map[uint64]bool) map[uint64]bool) {
	x := &p.transactions
	var ids map[uint64]bool
	p.lockState()
	if x.marks.Len() >= max(keptMarks, x.nextPrune) {
		ids, x.nextPrune = x.marks.Topics(), 2*x.marks.Len()
	}
	p.unlockState()
	if ids == nil {
		return
	}
	ids = deleted(ids)
	p.lockState()
	defer p.unlockState()
	x.marks.Forget(ids)
	x.nextPrune = 2 * x.marks.Len()
}

// appendMarker appends a parcel that is a marker, unless the partition has it. state.mu is held.
func (p *Partition) appendMarker(from txn.Source, parcel txn.Parcel, sync bool) error {
	d := p.producers.Lock()
	defer d.Unlock()
	var end txn.End
	ends := protocol.Frame(parcel.Frames).Opcode() == protocol.ControlTxnEnd
	if ends {
		if err := end.Decode(protocol.Frame(parcel.Frames).Body()); err != nil {
			return err
		}
		if !end.Commit {
			end.Aborted = d.Tracker.Ranges(end.Producer)
			parcel.Frames = end.Frame()
		}
	}
	marks := &p.transactions.marks
	run, err := marks.Missing(&txn.Delivery{Source: from, Parcels: []txn.Parcel{parcel}})
	if err != nil || run.Frames == 0 {
		return err
	}
	// Markers may use the reserve, so that a full disk does not hold the readers and retention. A refused TXN_BEGIN record
	// would keep back all TXN_END records that its coordinator sends after it.
	if ends {
		err = p.groups.EndTransaction(&end, func(offsets []byte) (uint64, error) {
			entries := []storage.Entry{{Run: protocol.Run{Bytes: offsets}}, {Run: run}}
			if len(offsets) == 0 {
				entries = entries[1:]
			}
			written, err := p.appender.Append(appender.State, sync, entries...)
			return written.Index, err
		})
	} else {
		_, err = p.appender.Append(appender.State, sync, storage.Entry{Run: run})
	}
	if err != nil {
		return err
	}
	p.state.saved.Dirty = true
	d.Tracker.NoteMarker()
	return logread.EachFrame(run.Bytes, func(f protocol.Frame) error {
		return errors.Join(marks.Replay(f), d.Replay(f))
	})
}

// EndTransaction ends a transaction without its coordinator, and returns when that is committed. It is for one whose
// TXN_END record a repair has lost.
//
// Errors: protocol.NoTransaction or Fenced unless it is open; those of Receive.
func EndTransaction(ctx context.Context, p *Partition, end txn.End) error {
	if _, err := p.openServed(); err != nil {
		return err
	}
	d := p.producers.Lock()
	err := d.CheckOpen(end.Producer)
	d.Unlock()
	if err == nil {
		var operator txn.Source // no topic has the id 0
		err = p.appendMarker(operator, txn.Parcel{Serial: p.transactions.marks.Serial(operator) + 1, Frames: end.Frame()}, true)
	}
	return p.finishReceive(ctx, err)
}
