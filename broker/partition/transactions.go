package partition

import (
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition/backlog"
	"github.com/millrace-mq/millrace/broker/partition/delays"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/broker/partition/txn/txncommit"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnid"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// transactionHost is the txncommit.Host of a partition. Its txncommit.Locked is the state.
type transactionHost struct{ p *Core }

func (h transactionHost) OpenAvailable() (txncommit.Locked, error) { return h.p.openAvailable() }
func (h transactionHost) Lock() txncommit.Locked                   { return h.p.lockState() }

// coordinatorHost is the txnid.Host of a partition. Its txnid.Locked is the state.
type coordinatorHost struct{ p *Core }

func (h coordinatorHost) OpenAvailable() (txnid.Locked, error) { return h.p.openAvailable() }
func (h coordinatorHost) Lock() txnid.Locked                   { return h.p.lockState() }

// Transactions gives package txncommit its part of the locked state.
func (st *state) Transactions() *txncommit.State { return &st.transactions }

// Coordinator gives package txnid its part of the locked state: the table of transactional IDs.
func (st *state) Coordinator() *txnid.State { return &st.coordinator }

// ApplyReceived applies a frame that a transaction has just stored in this partition, in the same way as recovery
// would.
func (st *state) ApplyReceived(f protocol.Frame) error { return st.replay(f) }
func (st *state) MarkDirty()                           { st.saved.Dirty = true }

// ExtendQueues gives every queue the messages that have become visible since it was last used.
func (st *state) ExtendQueues() {
	for _, q := range st.queues {
		q.extend(st.part.partLog.Visible().Offset)
	}
}

// AppendAcking decides a transaction that consumes jobs of a queue. It appends one TXN record with both the acks and
// the messages to publish, so that neither takes effect without the other, and then applies the acks. It fails if the
// consumer has lost one of the leases.
func (st *state) AppendAcking(in *txn.Input, r *txn.Record) (txncommit.AckedQueue, error) {
	p := st.part
	// The jobs are leased, so the queue has reached them and need not be brought up to date.
	q := st.findQueue(named(in.Name))
	if q == nil {
		return nil, NoSubscription(p.topic.Name(), in.Name)
	}
	var acks protocol.SettleRecord
	if err := q.machine.PlanAcks(in.Consumer, in.Acks, st.now, &acks); err != nil {
		p.rt.Counts.SettleRefusals.Add(1)
		return nil, err
	}
	// The acks say whether the letters were redriven, and where to. The status of a dead job follows that.
	if in.Name == settingrules.DeadLetterQueue {
		reason := txn.RedriveReason(in.Acks, r.Outputs)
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
	index, err := p.transactions.AppendDecision(st, appender.Request, r)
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
	st.letterPair.postpone(q, acks.Items) // the letters must be acked in the other queue of the pair too
	// A consumer without a connection was using the queue only through its leases, so note the use now.
	if q.connections[in.Consumer] == 0 {
		p.topic.SubscriptionUsed(q.generation)
	}
	st.outcomes.Add(acks.Items)
	p.rt.Counts.Settles.Add(uint64(len(in.Acks)))
	return ackedQueue{q}, nil
}

// NoteRefusedAcks records for the diagnosis of a queue that a transaction which acks its jobs has failed with err. It
// returns err.
func (st *state) NoteRefusedAcks(m *txn.Request, err error) error {
	if err == nil || len(m.Input.Acks) == 0 {
		return err
	}
	q := st.findQueue(named(m.Input.Name))
	if q == nil {
		return err
	}
	q.metered().SeeRefusedWorker(m.Input.Consumer)
	return st.part.noteRefused(q.generation, activity.OfSettlement, err, txn.TargetTopics(m.Outputs)...)
}

// ackedQueue is a txncommit.AckedQueue.
type ackedQueue struct{ *queueState }

// Unlock releases the state's lock after a transaction has acked jobs of the queue. The acks may have freed keys or
// in-flight slots, so it then wakes a waiting consumer if jobs are ready.
func (q ackedQueue) Unlock() {
	ready := q.machine.Ready() > 0
	q.state.unlock(q.queueState)
	q.refresh(ready)
}

// Admits reports why the partition would refuse an output now, which is its part of a transaction's messages. The
// source asks before it decides the transaction, because a target cannot refuse afterwards.
func (p *Core) Admits(run protocol.Run, source backlog.OutputSource) error {
	if err := p.partLog.Unwritable(); err != nil {
		return err
	}
	if err := p.backlog.CheckOutput(source, run.Records); err != nil {
		return err
	}
	if run.Flags&protocol.FlagDeliverAt == 0 {
		return nil
	}
	st := p.lockState()
	defer st.Unlock()
	if err := st.delays.CheckOutput(run.Frames, p.memory, source.Consumes); err != nil {
		return p.partLog.At(err)
	}
	return nil
}

// CheckOutput verifies the frames of an output against the settings and the schema of the partition's topic. It also
// works on a node that does not lead the partition.
func (p *Core) CheckOutput(frames []byte) (protocol.Run, error) { return p.checkOutput(frames, false) }

// CheckSteps is CheckOutput for the steps with which a job ends.
func (p *Core) CheckSteps(frames []byte) (protocol.Run, error) { return p.checkOutput(frames, true) }

// checkOutput applies the rules of a publish to a transaction's messages for this topic: their size, delays and schema.
// A target cannot refuse them once the transaction is decided, so the source checks first. ofFlow is true for the steps
// of a job.
func (p *Core) checkOutput(frames []byte, ofFlow bool) (protocol.Run, error) {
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
	if err := p.partLog.Destination(); err != nil {
		return run, err
	}
	return run, p.schema.CheckNew(frames, ofFlow)
}

// FollowerMayServe reports whether a follower may serve a reader from the offset from. A follower knows nothing of
// transactions and cannot hide their messages, so the leader agrees only if no open or aborted transaction affects that
// range. The follower may then continue until its log has a TXN_BEGIN record after index.
func (p *Core) FollowerMayServe(from uint64) (index uint64, ok bool) {
	st := p.lockState() // so that the tracker has every marker up to index
	defer st.Unlock()
	return p.log.Written().Index, p.tracker.QuietFrom(from)
}
