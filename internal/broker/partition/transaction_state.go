package partition

import (
	"errors"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/internal/broker/budget"
	"github.com/millrace-mq/millrace/internal/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/internal/broker/partition/env"
	"github.com/millrace-mq/millrace/internal/broker/txnstate"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
)

// transactions is a partition's part in transactions, as a source and as a target. Package txn describes the protocol.
// The state changes only after its record was appended, so rebuildState leaves it alone. Its methods
// require state.mu, except stuck.
type transactions struct {
	*env.Scope
	relays *relays

	// guarded by state.mu
	outbox     txnstate.Outbox
	marks      txnstate.Marks
	restored   bool
	decided    uint64                   // index of the newest TXN record, or a later one
	lanes      map[txn.Target]*stall    // the targets that have a goroutine; nil = its last attempt did not fail
	arrivals   map[uint64]chan struct{} // by serial; closed when no share is pending
	unlogged   []txn.Done               // for the next TXN_DONE record
	charged    int64                    // its part of Runtime.relays.bytes
	batchBytes int64                    // the memory of the open batches, when it was last measured
	heldUntil  int64                    // steady time until which transactions are refused
	nextPrune  int                      // number of marks at which those of deleted topics are removed

	// written under state.mu
	pending atomic.Int64          // transactions
	stalled atomic.Pointer[stall] // the oldest of lanes
}

func (x *transactions) used() bool { return x.outbox.Used() || x.marks.Len() > 0 }

// section is the checkpoint section of transactions.
func (x *transactions) section() checkpoint.Section {
	return checkpoint.Section{
		Tag:  2,
		Save: func(dst []byte) []byte { return txnstate.AppendSnapshot(dst, x.Topic.ID(), &x.outbox, &x.marks) },
		Restore: func(b []byte) (err error) {
			if !x.restored {
				x.outbox, x.marks, err = txnstate.Restore(b, x.Topic.ID())
			}
			return err
		},
	}
}

// replay enters a frame while the partition opens.
func (x *transactions) replay(f protocol.Frame) error {
	return errors.Join(x.outbox.Replay(f, x.Topic.ID()), x.marks.Replay(f))
}

// arrival returns a channel that is closed when a transaction has no pending share, or nil if it has none now.
func (x *transactions) arrival(serial uint64) chan struct{} {
	if x.outbox.Pending(serial) && x.arrivals[serial] == nil {
		if x.arrivals == nil {
			x.arrivals = make(map[uint64]chan struct{})
		}
		x.arrivals[serial] = make(chan struct{})
	}
	return x.arrivals[serial]
}

// admit applies the limits and returns the transaction's serial.
func (x *transactions) admit(m *txn.Request, now int64) (serial uint64, err error) {
	if x.heldUntil != 0 && x.Node.Clock.Steady() < x.heldUntil {
		return 0, &protocol.Error{Code: protocol.Throttled, Detail: "topic " + x.Topic.Name() + " is being deleted"}
	}
	for i := range m.Shares {
		if s := x.lanes[m.Shares[i].Target]; s != nil { // so that one failed target does not fill the outbox
			return 0, &protocol.Error{Code: protocol.Throttled, Detail: s.Error(), Setting: code.CodeOf(s.cause).Setting}
		}
	}
	if total := x.relays.bytes.Load() + txnstate.Cost(m.Shares); total > maxPendingBytes {
		return 0, &protocol.Error{Code: protocol.Throttled, Detail: "bytes of the broker's transactions that have not reached their targets",
			Actual: uint64(total), Limit: maxPendingBytes, Setting: "transaction_pending_broker"}
	}
	if x.outbox.Len() > 0 && x.Memory.Overdrawn(budget.Transactions) {
		return 0, &protocol.Error{Code: protocol.Throttled, Setting: budget.Setting,
			Detail: "transactions that have not reached their targets fill the broker's memory budget"}
	}
	return x.outbox.Admit(m, now)
}

// finish removes shares that the target has committed. TXN_DONE only saves work after a restart, so it waits for the
// next TXN record or for maintenance. Appended at once, its flush would delay the next transaction.
func (x *transactions) finish(to txn.Target, parcels []txn.Parcel) {
	done := txn.Done{Target: to, Serial: parcels[len(parcels)-1].Serial}
	x.outbox.Finish(done)
	x.unlogged = append(slices.DeleteFunc(x.unlogged, func(d txn.Done) bool { return d.Target == to }), done)
	x.setStall(to, nil)
	for _, parcel := range parcels {
		if arrived := x.arrivals[parcel.Serial]; arrived != nil && !x.outbox.Pending(parcel.Serial) {
			close(arrived)
			delete(x.arrivals, parcel.Serial)
		}
	}
}

// next returns the next shares of a lane. If there are none, the lane has ended.
func (x *transactions) next(to txn.Target, retired bool) (parcels []txn.Parcel) {
	if parcels = x.outbox.Next(to); len(parcels) > 0 && !retired {
		return parcels
	}
	x.setStall(to, nil)
	delete(x.lanes, to)
	if retired { // the next leader relays the rest
		for serial, arrived := range x.arrivals {
			close(arrived)
			delete(x.arrivals, serial)
		}
		x.publish(true)
	}
	return nil
}

// fail records the failure of an attempt, and logs the first of a series.
func (x *transactions) fail(s *stall) {
	x.Node.Counts.RelayErrors.Add(1)
	if earlier := x.lanes[s.to]; earlier != nil {
		s.since = earlier.since
	} else {
		x.Node.Log.Warn("messages of transactions cannot be delivered and will be retried", "topic", x.Topic.Name(), "partition", x.Number, "error", s)
	}
	x.setStall(s.to, s)
}

// setStall sets a lane's stall and publishes the partition's oldest.
func (x *transactions) setStall(to txn.Target, s *stall) {
	if x.lanes[to] == s {
		return
	}
	x.lanes[to] = s
	for _, other := range x.lanes {
		if other != nil && (s == nil || other.since < s.since) {
			s = other
		}
	}
	x.stalled.Store(s)
}

// publish updates the gauges after the outbox changed or the partition was retired.
func (x *transactions) publish(retired bool) {
	count, bytes := x.outbox.Len(), x.outbox.Bytes()
	if retired {
		count, bytes = 0, 0
	}
	x.pending.Store(int64(count))
	x.relays.bytes.Add(bytes - x.charged)
	x.charged = bytes
	x.measure()
}

// measure reports the size of the outbox and the marks to the memory budget.
func (x *transactions) measure() {
	x.Memory.Set(budget.Transactions, x.outbox.Bytes()+x.batchBytes+sessionMemory*int64(x.outbox.Sessions()+x.marks.Len()))
}

// stuck returns why a target has failed for stuckAfter, or nil. It takes no lock.
func (x *transactions) stuck() error {
	if s := x.stalled.Load(); s != nil && x.Node.Clock.Steady()-s.since >= int64(stuckAfter) {
		return s
	}
	return nil
}
