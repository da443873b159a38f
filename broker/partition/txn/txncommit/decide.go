package txncommit

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

const (
	// maxPendingBytes bounds the pending outputs of all partitions.
	maxPendingBytes = 256 << 20
	// ArrivalWait is how long the answer to a decided transaction waits for its outputs to arrive.
	ArrivalWait = 2 * time.Second
	// deletionHold is how long a partition refuses transactions after Hold.
	deletionHold = 15 * time.Second
)

// Transact commits a transaction that consumes from this partition, and publishes messages (its outputs) to target
// partitions, whose topic IDs the caller has filled in. refusal is an objection that the caller has found. It is
// returned unless the request repeats a transaction that is already decided, which must still succeed. Transact returns
// nil once the decision is committed, after giving the outputs ArrivalWait to arrive.
//
// Errors: protocol.UnknownOutcome. After any other, this request had no effect.
func (s *Service) Transact(ctx context.Context, m *txn.Request, refusal error) error {
	// A transaction without acks may commit a group's offset instead.
	if refusal == nil && len(m.Input.Acks) == 0 {
		refusal = s.groups.CheckNotClassic(m.Input.Name)
	}
	index, arrived, err := s.decide(m, refusal)
	if err != nil {
		// A former leader cannot judge leases, owners or sessions, so its refusal must not be final.
		if s.log.Replicated() && !errors.Is(err, protocol.UnknownOutcome) && s.log.Barrier(ctx) != nil {
			return &protocol.Error{Code: protocol.NotLeader, Detail: "the partition has another leader"}
		}
		return err
	}
	if err := s.log.AwaitCommit(ctx, index); err != nil {
		return Undecided(err)
	}
	if arrived != nil {
		late := time.NewTimer(ArrivalWait)
		defer late.Stop()
		select {
		case <-arrived:
		case <-late.C:
		case <-ctx.Done():
		}
	}
	return nil
}

// Undecided is the error for a TXN record whose commit is unknown.
func Undecided(cause error) error {
	return &protocol.Error{Code: protocol.UnknownOutcome, Detail: "the transaction may or may not be committed: " + code.Of(cause).Text()}
}

// decide makes a transaction final by appending its TXN record. A retry of a transaction that is already decided
// succeeds without a new record, even if refusal is set. It returns the index that must be committed, and a channel
// that is closed when the messages have reached their partitions, or nil if they have.
func (s *Service) decide(m *txn.Request, refusal error) (index uint64, arrived <-chan struct{}, err error) {
	st, err := s.host.OpenAvailable()
	if err != nil {
		return 0, nil, err
	}
	x := st.Transactions()
	var q AckedQueue
	serial, err := x.RelayQueue.Repeats(m)
	switch {
	case err != nil:
	// The request repeats a transaction that is already decided.
	case serial != 0:
		s.log.Node.Counts.TransactionRepeats.Add(1)
	case refusal != nil:
		err = refusal
	default:
		serial, q, err = s.appendTransaction(st, m)
	}
	if err == nil {
		index, arrived = x.decided, x.arrival(serial)
	}
	// If the transaction has acked jobs, q unlocks the state.
	if q != nil {
		q.Unlock()
		return index, arrived, err
	}
	err = st.NoteRefusedAcks(m, err)
	st.Unlock()
	return index, arrived, err
}

// appendTransaction decides a new transaction: it applies the limits, appends the TXN record, and starts delivering the
// messages. The record also holds what the transaction consumes: acks of a queue's jobs, a group's offset, or nothing.
// For acks it returns that queue, through which the caller must unlock the state.
func (s *Service) appendTransaction(st Locked, m *txn.Request) (serial uint64, q AckedQueue, err error) {
	x := st.Transactions()
	r := txn.Record{Source: s.log.Topic.ID(), Session: m.Session, Sequence: m.Sequence, Outputs: m.Outputs, Flow: m.Flow}
	if r.Serial, err = x.Admit(m, st.Now()); err != nil {
		return 0, nil, err
	}
	switch in := &m.Input; {
	case len(in.Acks) > 0:
		q, err = st.AppendAcking(in, &r)
	case in.Name != "":
		err = s.appendCommitting(st, in, &r)
	default:
		_, err = s.AppendDecision(st, appender.Request, &r)
	}
	if err != nil {
		return 0, nil, err
	}
	boundary.Reached("txn-appended")
	s.RelayOutputs(st, &r)
	s.log.Node.Counts.Transactions.Add(1)
	return r.Serial, q, nil
}

// RelayOutputs starts delivering the messages (outputs) of a TXN record that was just appended. They wait in the relay
// queue, and each target gets a goroutine that sends them. The steps of a flow for this same partition may be stored at
// once instead; see storesAtOnce. It also updates the metrics and the memory budget.
func (s *Service) RelayOutputs(st Locked, r *txn.Record) {
	x := st.Transactions()
	x.RelayQueue.Add(r, st.Now())
	if s.storesAtOnce(r) {
		s.storeOwnOutputs(st)
	}
	for i := range r.Outputs {
		if to := r.Outputs[i].Target; x.RelayQueue.Has(to) {
			x.startRoute(to)
		}
	}
	if r.Flow != nil {
		x.batchBytes = st.BatchMemory()
	}
	x.updateGauges(s.log.Retired())
}

// appendCommitting appends a TXN record that commits a group's offset.
func (s *Service) appendCommitting(st Locked, in *txn.Input, r *txn.Record) error {
	g := protocol.GroupOffset{Group: in.Name, Offset: in.To, Epoch: in.Epoch}
	if err := s.groups.CheckOffset(g); err != nil {
		return err
	}
	r.Opcode, r.Input = protocol.ControlOffset, protocol.AppendGroupOffsets(nil, []protocol.GroupOffset{g})
	return s.groups.Transact(g, in.From, func() (uint64, error) { return s.AppendDecision(st, appender.Request, r) })
}

// AppendDecision appends the TXN record r, which decides a transaction, and returns its index. kind says which disk
// space it may use. The note of which earlier outputs have been delivered (TXN_DONE) goes into the same append, which
// saves it a flush. If the disk fails during the write, the record may survive, so the error says that the outcome is
// unknown.
func (s *Service) AppendDecision(st Locked, kind appender.Kind, r *txn.Record) (index uint64, err error) {
	if err := s.log.Unwritable(); err != nil {
		return 0, err
	}
	x := st.Transactions()
	entries := []storage.Entry{{}, {Run: protocol.Run{Bytes: r.Frame(), Frames: 1}}}
	done := &entries[0].Run
	if done.Bytes, done.Frames = txn.AppendDone(nil, x.unlogged); done.Frames == 0 {
		entries = entries[1:]
	}
	end, err := s.writeDecision(entries, kind, r)
	if err != nil {
		if errors.Is(err, storage.ErrFailed) { // recovery may find the record
			err = Undecided(err)
		}
		return 0, err
	}
	x.decided, x.unlogged = end.Index, nil
	st.MarkDirty()
	return end.Index, nil
}

// writeDecision does the append for AppendDecision. A transaction that acks jobs may use part of a full disk's reserve,
// whatever kind says, but only if there is also room for all undelivered outputs. Outputs that cannot be stored would
// go into checkpoints, which a trim must be able to write.
func (s *Service) writeDecision(entries []storage.Entry, kind appender.Kind, r *txn.Record) (storage.End, error) {
	sync := !s.storesAtOnce(r) // otherwise the steps start the flush
	if r.Opcode != protocol.ControlSettle {
		return s.appender.Append(kind, sync, entries...)
	}
	later := s.relays.bytes.Load() + txnstate.Cost(r.Outputs) + int64(len(r.Flow))
	return s.appender.AppendEnding(later, sync, entries...)
}

// Hold prepares the deletion of the topic, which would lose the messages that its transactions have yet to deliver to
// other topics. It refuses new transactions for deletionHold, and waits until those messages have arrived. If ctx ends
// first, it returns a target that is still waiting.
func (s *Service) Hold(ctx context.Context) (waiting *txn.Target) {
	for s.log.Unavailable() == nil {
		st := s.host.Lock()
		x := st.Transactions()
		x.heldUntil, waiting = s.log.Node.Clock.Steady()+int64(deletionHold), nil
		for to := range x.RelayQueue.Targets() {
			if to.ID != s.log.Topic.ID() {
				waiting = &to
			}
		}
		st.Unlock()
		if waiting == nil || concurrent.Sleep(ctx, relayPause) != nil {
			break
		}
	}
	return waiting
}

// Release undoes Hold.
func (s *Service) Release() {
	st := s.host.Lock()
	defer st.Unlock()
	st.Transactions().heldUntil = 0
}

// PendingTargets returns the partitions that may lack messages of decided transactions.
func (s *Service) PendingTargets() []txn.Target {
	st := s.host.Lock()
	defer st.Unlock()
	return slices.Collect(st.Transactions().RelayQueue.Targets())
}

// OwnOutput returns the messages that a transaction publishes to its own source partition, or an empty output. It
// compares topic IDs within the record, and not names, because the topic may have been restored under another name.
func (s *Service) OwnOutput(r *txn.Record) (own txn.Output) {
	for _, output := range r.Outputs {
		if output.Target.ID == r.Source && output.Target.Partition == s.log.Number {
			own = output
		}
	}
	return own
}

// storesAtOnce reports whether the steps in the partition itself follow their TXN record without waiting for its commit.
// That saves a flush for each step of a chain. It is safe if nobody sees them before both are committed.
func (s *Service) storesAtOnce(r *txn.Record) bool {
	return r.Flow != nil && s.OwnOutput(r).Frames != nil && s.log.VisibleWhenDurable()
}

// storeOwnOutputs appends the messages that transactions have for this same partition now, without the background
// relay. They leave the relay queue here, unless a relay goroutine is running for the partition, which then finds them
// stored and removes them. After a failure they stay in the relay queue, and the relay tries again.
func (s *Service) storeOwnOutputs(st Locked) {
	x, self := st.Transactions(), s.log.AsTarget()
	d := txn.Delivery{Source: txn.Source{Topic: self.ID, Partition: s.log.Number}, Parcels: x.RelayQueue.Next(self)}
	if s.appendParcels(st, &d) != nil {
		return
	}
	x.decided = s.log.Storage.Written().Index
	if _, relaying := x.routes[self]; !relaying {
		x.finish(self, d.Parcels)
	}
	st.ExtendQueues() // so that an idle queue does not collect ranges to skip
}
