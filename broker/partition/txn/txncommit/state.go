package txncommit

import (
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// sessionMemory is what a session, or the mark of a source, counts against the memory budget, in bytes.
const sessionMemory = 64

// State is the part of a Service that the partition's lock guards. It changes only after its record was appended, so it
// needs no rebuild after a failed append.
type State struct {
	service *Service

	RelayQueue txnstate.RelayQueue
	marks      txnstate.Marks
	restored   bool
	decided    uint64                   // index of the newest TXN record, or a later one
	routes     map[txn.Target]*stall    // the targets that have a goroutine; nil = its last attempt did not fail
	arrivals   map[uint64]chan struct{} // by serial; closed when no output is pending
	unlogged   []txn.Done               // for the next TXN_DONE record
	charged    int64                    // its part of Relays.bytes
	batchBytes int64                    // the memory of the open batches, when it was last measured
	heldUntil  int64                    // steady time until which transactions are refused
	nextPrune  int                      // number of marks at which those of deleted topics are removed
}

// NewState returns the empty State, which the Host keeps.
func (s *Service) NewState() State { return State{service: s} }

// Resume is called when the partition has been opened, and starts delivering the messages of decided transactions that
// may not have reached their targets. The last TXN records may not be committed yet, so deliveries first wait for the
// whole log.
func (x *State) Resume() {
	log := x.service.log
	x.restored, x.decided = true, log.Storage.Written().Index
	for to := range x.RelayQueue.Targets() {
		x.startRoute(to)
	}
	x.updateGauges(log.Retired())
}

// Decided is an index whose commit covers all TXN records.
func (x *State) Decided() uint64 { return x.decided }

// Used reports whether the partition has been a source or a target.
func (x *State) Used() bool { return x.RelayQueue.Used() || x.marks.Len() > 0 }

// Section returns the functions that save and restore, in a checkpoint, the undelivered transactions (the relay queue)
// and the marks of what was received from each source. Once the partition is open, Restore does nothing, because a
// rebuild of the queues leaves both valid.
func (x *State) Section() checkpoint.Section {
	return checkpoint.Section{
		Tag: 2,
		Save: func(dst []byte) []byte {
			return txnstate.AppendSnapshot(dst, x.service.log.Topic.ID(), &x.RelayQueue, &x.marks)
		},
		Restore: func(b []byte) (err error) {
			if !x.restored {
				x.RelayQueue, x.marks, err = txnstate.Restore(b, x.service.log.Topic.ID())
			}
			return err
		},
	}
}

// Replay rebuilds from one frame of the log, while the partition opens, the undelivered transactions (the relay queue)
// and the marks of what was received from each source.
func (x *State) Replay(f protocol.Frame) error {
	return errors.Join(x.RelayQueue.Replay(f, x.service.log.Topic.ID()), x.marks.Replay(f))
}

// arrival returns a channel that is closed when a transaction has no pending output, or nil if it has none now.
func (x *State) arrival(serial uint64) chan struct{} {
	if x.RelayQueue.Pending(serial) && x.arrivals[serial] == nil {
		if x.arrivals == nil {
			x.arrivals = make(map[uint64]chan struct{})
		}
		x.arrivals[serial] = make(chan struct{})
	}
	return x.arrivals[serial]
}

// Admit decides whether a new transaction may be accepted, and returns its serial number. A decided transaction cannot
// be refused later, and its messages take memory until they are delivered. So it is refused, with errors that clients
// retry, while the topic is being deleted, one of its targets is failing, or too much is already undelivered.
func (x *State) Admit(m *txn.Request, now int64) (serial uint64, err error) {
	if x.heldUntil != 0 && x.service.log.Node.Clock.Steady() < x.heldUntil {
		return 0, &protocol.Error{Code: protocol.Throttled, Detail: "topic " + x.service.log.Topic.Name() + " is being deleted"}
	}
	for i := range m.Outputs {
		// Refuse while one of the targets is failing, so that it does not fill the relay queue.
		if s := x.routes[m.Outputs[i].Target]; s != nil {
			return 0, &protocol.Error{Code: protocol.Throttled, Detail: s.Error(), Setting: code.Of(s.cause).Setting}
		}
	}
	if total := x.service.relays.bytes.Load() + txnstate.Cost(m.Outputs); total > maxPendingBytes {
		return 0, &protocol.Error{Code: protocol.Throttled, Detail: "bytes of the broker's transactions that have not reached their targets",
			Actual: uint64(total), Limit: maxPendingBytes, Setting: "transaction_pending_broker"}
	}
	if x.RelayQueue.Len() > 0 && x.service.log.Memory.Overdrawn(budget.Transactions) {
		return 0, &protocol.Error{Code: protocol.Throttled, Setting: budget.Setting,
			Detail: "transactions that have not reached their targets fill the broker's memory budget"}
	}
	return x.RelayQueue.Admit(m, now)
}

// finish removes the parcels that a target has committed from the relay queue, and wakes the requests that wait for
// those transactions to arrive. The TXN_DONE record of this only saves work after a restart, so it is left for the next
// TXN record or for maintenance. Appended at once, its flush would delay the next transaction.
func (x *State) finish(to txn.Target, parcels []txn.Parcel) {
	done := txn.Done{Target: to, Serial: parcels[len(parcels)-1].Serial}
	x.RelayQueue.Finish(done)
	x.unlogged = append(slices.DeleteFunc(x.unlogged, func(d txn.Done) bool { return d.Target == to }), done)
	x.setStall(to, nil)
	for _, parcel := range parcels {
		if arrived := x.arrivals[parcel.Serial]; arrived != nil && !x.RelayQueue.Pending(parcel.Serial) {
			close(arrived)
			delete(x.arrivals, parcel.Serial)
		}
	}
}

// next returns the next outputs to relay to a target. If there are none or the partition is retired, it removes the
// route, and the caller's goroutine must end.
func (x *State) next(to txn.Target, retired bool) (parcels []txn.Parcel) {
	if parcels = x.RelayQueue.Next(to); len(parcels) > 0 && !retired {
		return parcels
	}
	x.setStall(to, nil)
	delete(x.routes, to)
	if retired { // the next leader relays the rest
		for serial, arrived := range x.arrivals {
			close(arrived)
			delete(x.arrivals, serial)
		}
		x.updateGauges(true)
	}
	return nil
}

// fail records that a delivery to a target has failed, which makes Admit refuse new transactions for that target. A
// series of failures keeps the time of its first, for the health report, and only that first one is logged.
func (x *State) fail(s *stall) {
	x.service.log.Node.Counts.RelayErrors.Add(1)
	if earlier := x.routes[s.to]; earlier != nil {
		s.since = earlier.since
	} else {
		x.service.log.Node.Log.Warn("messages of transactions cannot be delivered and will be retried", "topic", x.service.log.Topic.Name(), "partition", x.service.log.Number, "error", s)
	}
	x.setStall(s.to, s)
}

// setStall records why deliveries to a target are failing, or with nil that they work again. It then stores the
// partition's oldest such failure where the health check can read it without the lock.
func (x *State) setStall(to txn.Target, s *stall) {
	if x.routes[to] == s {
		return
	}
	x.routes[to] = s
	for _, other := range x.routes {
		if other != nil && (s == nil || other.since < s.since) {
			s = other
		}
	}
	x.service.stalled.Store(s)
}

// updateGauges reports the pending transactions to metrics and the memory budget, after the relay queue changed or the partition was retired.
func (x *State) updateGauges(retired bool) {
	count, bytes := x.RelayQueue.Len(), x.RelayQueue.Bytes()
	if retired {
		count, bytes = 0, 0
	}
	x.service.pending.Store(int64(count))
	x.service.relays.bytes.Add(bytes - x.charged)
	x.charged = bytes
	x.measure()
}

// measure reports the size of the relay queue and the marks to the memory budget.
func (x *State) measure() {
	x.service.log.Memory.Set(budget.Transactions, x.RelayQueue.Bytes()+x.batchBytes+sessionMemory*int64(x.RelayQueue.Sessions()+x.marks.Len()))
}

// ReportMemory updates the memory budget, in which the open batches of jobs count as transactions.
func (x *State) ReportMemory(batchBytes int64) {
	x.batchBytes = batchBytes
	x.measure()
}
