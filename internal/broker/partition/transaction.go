package partition

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/internal/base/sleep"
	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/internal/broker/partition/delays"
	"github.com/millrace-mq/millrace/internal/broker/partition/env"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/broker/txnstate"
	"github.com/millrace-mq/millrace/internal/message/queuesettings"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const (
	// maxPendingBytes bounds the pending shares of all partitions.
	maxPendingBytes = 256 << 20
	// arrivalWait is how long a decided transaction is not answered while its shares are on their way.
	arrivalWait = 2 * time.Second
	// deletionHold is how long a partition refuses transactions after HoldTransactions.
	deletionHold = 15 * time.Second
)

// resumeTransactions relays the shares that replay left pending. state.mu is held.
func (p *Partition) resumeTransactions(log *storage.Log) {
	x := &p.transactions
	x.restored, x.decided = true, log.Written().Index
	for to := range x.outbox.Targets() {
		p.startLane(to)
	}
	x.publish(p.served.Retired())
}

// Transact decides a transaction whose source is this partition and whose targets have their ids. If refusal is not
// nil, only a repeat of a decided transaction succeeds. It returns nil once the decision is committed, after giving
// the shares arrivalWait to arrive.
//
// Errors: protocol.UnknownOutcome. After any other, this request had no effect.
func (p *Partition) Transact(ctx context.Context, m *txn.Request, refusal error) error {
	if refusal == nil && len(m.Input.Acks) == 0 {
		refusal = p.groups.CheckNotClassic(m.Input.Name)
	}
	index, arrived, err := p.decide(m, refusal)
	if err != nil {
		if p.Replicated() && !errors.Is(err, protocol.UnknownOutcome) && p.Barrier(ctx) != nil { // a former leader cannot judge leases, owners or sessions
			return &protocol.Error{Code: protocol.NotLeader, Detail: "the partition has another leader"}
		}
		return err
	}
	if err := p.served.AwaitCommit(ctx, index); err != nil {
		return undecided(err)
	}
	if arrived != nil {
		late := time.NewTimer(arrivalWait)
		defer late.Stop()
		select {
		case <-arrived:
		case <-late.C:
		case <-ctx.Done():
		}
	}
	return nil
}

func undecided(cause error) error {
	return &protocol.Error{Code: protocol.UnknownOutcome, Detail: "the transaction may or may not be committed: " + code.CodeOf(cause).Text()}
}

// decide appends the TXN record unless m is a repeat. arrived is nil if no share is pending.
func (p *Partition) decide(m *txn.Request, refusal error) (index uint64, arrived <-chan struct{}, err error) {
	if _, err := p.openServed(); err != nil {
		return 0, nil, err
	}
	x := &p.transactions
	var q *queueState
	serial, err := x.outbox.Repeats(m)
	switch {
	case err != nil:
	case serial != 0:
		p.rt.Counts.TransactionRepeats.Add(1)
	case refusal != nil:
		err = refusal
	default:
		serial, q, err = p.appendTransaction(m)
	}
	if err == nil {
		index, arrived = x.decided, x.arrival(serial)
	}
	if q == nil {
		err = p.noteRefusedAcks(m, err)
		p.unlockState()
		return index, arrived, err
	}
	ready := q.machine.Ready() > 0
	p.unlockState(q)
	q.refresh(ready)
	return index, arrived, err
}

// appendTransaction checks the input, appends the TXN record and applies it. It returns the queue that changed.
// state.mu is held.
func (p *Partition) appendTransaction(m *txn.Request) (serial uint64, q *queueState, err error) {
	st, x := &p.state, &p.transactions
	r := txn.Record{Source: p.topic.ID(), Session: m.Session, Sequence: m.Sequence, Shares: m.Shares, Flow: m.Flow}
	if r.Serial, err = x.admit(m, st.now); err != nil {
		return 0, nil, err
	}
	switch in := &m.Input; {
	case len(in.Acks) > 0:
		q, err = p.appendAcking(in, &r)
	case in.Name != "":
		err = p.appendCommitting(in, &r)
	default:
		_, err = p.appendDecision(&r)
	}
	if err != nil {
		return 0, nil, err
	}
	boundary.Reached("txn-appended")
	p.relayShares(&r)
	p.rt.Counts.Transactions.Add(1)
	return r.Serial, q, nil
}

// relayShares enters an appended TXN record into the outbox. state.mu is held.
func (p *Partition) relayShares(r *txn.Record) {
	x := &p.transactions
	x.outbox.Add(r, p.state.now)
	if p.storesAtOnce(r) {
		p.storeOwnShares()
	}
	for i := range r.Shares {
		if to := r.Shares[i].Target; x.outbox.Has(to) {
			p.startLane(to)
		}
	}
	if r.Flow != nil {
		x.batchBytes = p.state.batchMemory()
	}
	x.publish(p.served.Retired())
}

// appendAcking appends a TXN record that acks messages, if the consumer holds all of them. state.mu is held.
func (p *Partition) appendAcking(in *txn.Input, r *txn.Record) (*queueState, error) {
	st := &p.state
	for _, q := range st.queues {
		if q.spec.Name != in.Name {
			continue
		}
		var acks protocol.SettleRecord
		if err := q.machine.PlanAcks(in.Consumer, in.Acks, st.now, &acks); err != nil {
			p.rt.Counts.SettleRefusals.Add(1)
			return nil, err
		}
		if in.Name == queuesettings.DeadLetterQueue {
			reason := txn.RedriveReason(in.Acks, r.Shares)
			for i := range acks.Items {
				acks.Items[i].Reason = reason
			}
		}
		if r.Flow != nil {
			if err := st.beginFlow(q, r, &acks.Items[0]); err != nil {
				return nil, err
			}
		}
		r.Opcode, r.Input = protocol.ControlSettle, acks.AppendTo(nil)
		index, err := p.appendDecision(r)
		if err != nil {
			return nil, err
		}
		if r.Flow != nil {
			_ = st.applyFlow(r) // beginFlow has decoded the same bytes
		}
		st.mentionOutcomes(q, acks.Items)
		st.mentions.Store(index, index)
		leased := q.machine.LeasedAt(in.Acks[0].Lease)
		if st.meters != nil && p.rt.Counts.Settles.Load()%env.TimedOneOf == 0 {
			st.meters.QueueProcessing.ObserveMany(st.now-leased, uint64(in.Acks[0].Records))
		}
		q.metered().MeasureTransaction(in, acks.Items, st.now)
		q.machine.ApplySettle(&acks, st.now)
		st.twins.postpone(q, acks.Items)
		if q.numbers[in.Consumer] == 0 { // only its leases made it a consumer
			p.topic.SubscriptionUsed(q.generation)
		}
		st.outcomes.Add(acks.Items)
		p.rt.Counts.Settles.Add(uint64(len(in.Acks)))
		return q, nil
	}
	return nil, NoSubscription(p.topic.Name(), in.Name)
}

// appendCommitting appends a TXN record that commits a group's offset. state.mu is held.
func (p *Partition) appendCommitting(in *txn.Input, r *txn.Record) error {
	g := protocol.GroupOffset{Group: in.Name, Offset: in.To, Epoch: in.Epoch}
	if err := p.groups.CheckOffset(g); err != nil {
		return err
	}
	r.Opcode, r.Input = protocol.ControlOffset, protocol.AppendGroupOffsets(nil, []protocol.GroupOffset{g})
	return p.groups.Transact(g, in.From, func() (uint64, error) { return p.appendDecision(r) })
}

// appendDecision appends the TXN record, after a TXN_DONE record if one is due. state.mu is held.
func (p *Partition) appendDecision(r *txn.Record) (index uint64, err error) {
	return p.appendDecisionIn(appender.Request, r)
}

// appendDecisionIn is appendDecision with a choice of the disk space that it may use.
func (p *Partition) appendDecisionIn(room appender.Kind, r *txn.Record) (index uint64, err error) {
	if err := p.Unwritable(); err != nil {
		return 0, err
	}
	if err := p.rt.RaiseFormat(); err != nil {
		if !vfs.NoSpace(err) {
			err = fmt.Errorf("%w: %w", storage.ErrRefused, err)
		}
		return 0, p.served.At(err)
	}
	x := &p.transactions
	entries := []storage.Entry{{}, {Run: protocol.Run{Bytes: r.Frame(), Frames: 1}}}
	done := &entries[0].Run
	if done.Bytes, done.Frames = txn.AppendDone(nil, x.unlogged); done.Frames == 0 {
		entries = entries[1:]
	}
	end, err := p.writeDecision(entries, room, r)
	if err != nil {
		if errors.Is(err, storage.ErrFailed) { // recovery may find the record
			err = undecided(err)
		}
		return 0, err
	}
	x.decided, x.unlogged, p.state.saved.Dirty = end.Index, nil, true
	return end.Index, nil
}

// writeDecision writes the entries of a TXN record. One that ends jobs needs space for all pending shares too: those
// that cannot be stored would go into checkpoints, which a trim must be able to write.
func (p *Partition) writeDecision(entries []storage.Entry, kind appender.Kind, r *txn.Record) (storage.End, error) {
	sync := !p.storesAtOnce(r) // otherwise the steps start the flush
	if r.Opcode != protocol.ControlSettle {
		return p.appender.Append(kind, sync, entries...)
	}
	later := p.rt.relays.bytes.Load() + txnstate.Cost(r.Shares) + int64(len(r.Flow))
	return p.appender.AppendEnding(later, sync, entries...)
}

// Admits is AdmitsFrom for a publisher. It is part of the released API.
func (p *Partition) Admits(run protocol.Run) error { return AdmitsFrom(p, run, ShareSource{}) }

// AdmitsFrom reports why the partition would refuse a share now. The source asks before it decides, because a target
// cannot refuse afterwards.
func AdmitsFrom(p *Partition, run protocol.Run, source ShareSource) error {
	if err := p.Unwritable(); err != nil {
		return err
	}
	if err := p.checkBacklogFor(source); err != nil {
		return err
	}
	if run.Flags&protocol.FlagDeliverAt == 0 {
		return nil
	}
	st := p.lockState()
	defer p.unlockState()
	if err := st.delays.CheckShare(run.Frames, p.memory, source.Consumes); err != nil {
		return p.served.At(err)
	}
	return nil
}

// CheckShare verifies the frames of a share against the settings and the schema of the partition's topic. It also works
// on a node that does not lead the partition.
func (p *Partition) CheckShare(frames []byte) (protocol.Run, error) {
	run, err := txn.Verify(frames, p.topic.Settings().MaxMessageBytes)
	if err == nil && run.Flags&protocol.FlagDeliverAt != 0 {
		err = logread.EachFrame(frames, func(f protocol.Frame) error {
			if f.Prelude().Flags&protocol.FlagDeliverAt == 0 {
				return nil
			}
			return delays.Check(protocol.Run{Bytes: f}, p.rt.Now())
		})
	}
	if err != nil {
		named := *protocol.AsError(err)
		named.Detail = "topic " + p.topic.Name() + ": " + named.Detail
		return run, &named
	}
	if err := p.served.Destination(); err != nil {
		return run, err
	}
	return run, p.schema.CheckNew(frames)
}

// HoldTransactions prepares the deletion of the topic. It refuses new transactions for deletionHold, and waits until
// no share for another topic is pending or ctx ends. It returns a target that still has one.
func (p *Partition) HoldTransactions(ctx context.Context) (waiting *txn.Target) {
	x := &p.transactions
	for p.Unavailable() == nil {
		p.lockState()
		x.heldUntil, waiting = p.rt.Clock.Steady()+int64(deletionHold), nil
		for to := range x.outbox.Targets() {
			if to.ID != p.topic.ID() {
				waiting = &to
			}
		}
		p.unlockState()
		if waiting == nil || sleep.For(ctx, relayPause) != nil {
			break
		}
	}
	return waiting
}

// ReleaseTransactions undoes HoldTransactions.
func (p *Partition) ReleaseTransactions() {
	p.lockState()
	defer p.unlockState()
	p.transactions.heldUntil = 0
}

// PendingTargets returns the partitions that may lack messages of decided transactions.
func PendingTargets(p *Partition) []txn.Target {
	p.lockState()
	defer p.unlockState()
	return slices.Collect(p.transactions.outbox.Targets())
}
