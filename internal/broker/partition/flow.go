package partition

import (
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker/batches"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/flow"
	"github.com/millrace-mq/millrace/internal/message/queuesettings"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// This file ends a job with a large result, successors or a batch. Package flow describes the records.

// PrepareFlow refuses an ending that cannot work. Otherwise it places the steps in the job's topic, and addresses them to
// its queue. The shares have been verified.
func PrepareFlow(p *Partition, m *txn.Request, e *flow.Ending) error {
	switch isLetter := m.Input.Name == queuesettings.DeadLetterQueue; {
	case isLetter && e.Kind == flow.KindResult:
		return &protocol.Error{Code: protocol.TooLarge, Detail: "bytes of a dead letter's result", Actual: uint64(len(e.Result)),
			Limit: protocol.MaxResult, Setting: "result"}
	case isLetter:
		return flow.Refusal("a dead letter cannot have successors or a batch")
	case e.Kind == flow.KindResult:
		return flow.CheckResult(e.Result)
	}
	if p.served.Compacts() {
		return flow.Refusal("topic %s is compacted, which would remove the links between steps and the results of parts", p.topic.Name())
	}
	if err := flow.CheckSteps(flow.Messages(m.Shares...)); err != nil {
		return err
	}
	source, err := newStepSource(p, &m.Input, e.Kind)
	if err != nil {
		return err
	}
	parent := p.served.AddressOf(m.Input.Acks[0].Base)
	for _, s := range m.Shares {
		if txn.Addressed(s.Frames) {
			return flow.Refusal("a step cannot be a redriven message")
		}
		if err := checkStepHeaders(s.Frames, parent); err != nil {
			return err
		}
	}
	if e.Kind == flow.KindBatch {
		if err := p.checkCallback(e.Callback); err != nil {
			return err
		}
		if err := checkStepHeaders(e.Callback, parent); err != nil {
			return err
		}
	}
	if err := source.checkTargets(m, e); err != nil {
		return err
	}
	if err := source.placeSteps(m, e); err != nil {
		return err
	}
	if err := stampOrigin(p, m, e); err != nil {
		return err
	}
	return source.addressSteps(m, e)
}

// checkStepHeaders refuses verified frames whose headers do not follow flow.Plan, which a client need not use. A callback
// with its own flow.HeaderBatch would close another batch, and leave its own open.
func checkStepHeaders(frames []byte, parent string) error {
	return logread.EachFrame(frames, func(f protocol.Frame) error {
		for it := protocol.Records(f); it.Next(); {
			headers := it.Record.Headers
			for _, name := range [...]string{flow.HeaderParts, flow.HeaderBatch} {
				if _, has := headers.Get(name); has {
					return flow.Refusal("the header %s of a step is reserved", name)
				}
			}
			if named, _ := headers.Get(flow.HeaderParent); string(named) != parent {
				return flow.Refusal("the header %s of a step must be %s", flow.HeaderParent, parent)
			}
		}
		return nil
	})
}

// checkCallback applies the rules of a publish now, because nobody could be told of a refusal later.
func (p *Partition) checkCallback(callback protocol.Frame) error {
	run, err := p.CheckShare(callback)
	if err != nil {
		return flow.Named(flow.TheCallback, err)
	}
	prelude, records := callback.Prelude(), protocol.Records(callback)
	plain := prelude.Layout == protocol.LayoutPlain && prelude.Codec == 0 && !txn.Addressed(callback)
	switch {
	case run.Records != 1 || !plain || !records.Next():
		return flow.Refusal("the callback must be one plain message")
	case prelude.Flags&protocol.FlagExpireAt != 0:
		return flow.Refusal("the callback cannot have a time to live, which could end before its parts do")
	case len(records.Record.Headers) > protocol.MaxHeaders-flow.CallbackHeaderRoom:
		return &protocol.Error{Code: protocol.TooLarge, Detail: "bytes of the callback's headers", Actual: uint64(len(records.Record.Headers)),
			Limit: protocol.MaxHeaders - flow.CallbackHeaderRoom, Setting: "headers"}
	}
	return nil
}

// checkTargets refuses steps that would leave their queue, and those for which their batch could not wait.
func (s *stepSource) checkTargets(m *txn.Request, e *flow.Ending) error {
	home := s.part.served.AsTarget()
	delayed := slices.ContainsFunc(s.ownFrames(m, e), flow.Delayed)
	isBatch := e.Kind == flow.KindBatch
	leavesTopic := !isBatch && m.Shares[e.Share].Target.Topic != home.Topic
	switch {
	case isBatch && len(m.Shares) > 0 && m.Shares[0].Target != home:
		return flow.Refusal("the parts of a batch must be in the partition of the job that returns it")
	case isBatch && delayed:
		return flow.Refusal("the parts and the callback of a batch cannot be delayed; continue with a delayed job that returns the batch")
	case !isBatch && !leavesTopic && e.Queue != s.queue:
		return flow.Refusal("a step in topic %s stays in the queue %q", home.Topic, s.queue)
	case s.inBatch && (delayed || leavesTopic):
		return flow.Refusal("the job is a part of a batch, which waits for its chain, so its successor cannot have a delay or another topic; " +
			"let the callback return that step")
	}
	return nil
}

// ownShare returns the share of a transaction for its source, whose topic may have been restored under another name.
func (p *Partition) ownShare(r *txn.Record) (own txn.Share) {
	for _, s := range r.Shares {
		if s.Target.ID == r.Source && s.Target.Partition == p.number {
			own = s
		}
	}
	return own
}

// beginFlow precedes the TXN record of an ending. It checks what depends on the open batches, appends a large result,
// and completes the record and its ack. state.mu is held.
func (p *Partition) beginFlow(q *queueState, r *txn.Record, ack *protocol.Settled) error {
	var e flow.Ending
	if err := e.Decode(r.Flow, len(r.Shares)); err != nil {
		return err
	}
	var err error
	switch e.Kind {
	case flow.KindResult:
		err = p.appendResult(ack.Base, &e)
		r.Flow = e.Encode()
	case flow.KindBatch:
		err = q.admitBatch(ack.Base, e.Callback)
	}
	if err == nil && e.Kind != flow.KindResult {
		q.meter.Longest.Note(ack.Base, r, &e, p.state.now)
	}
	ack.Reason = e.Reason(flow.Messages(r.Shares...))
	return err
}

// appendResult moves the result of an ending into RESULT records. If no TXN record follows, they are never read.
func (p *Partition) appendResult(job uint64, e *flow.Ending) error {
	if err := p.Unwritable(); err != nil {
		return err
	}
	run := flow.ResultRecords(job, e.Result)
	if run.Frames == 0 {
		return flow.Refusal("the result is empty; ack the job instead")
	}
	end, err := p.appender.AppendEnding(p.rt.relays.bytes.Load(), false, storage.Entry{Run: run})
	if err != nil {
		return err
	}
	e.ResultIndex, e.ResultBytes, e.Result = end.Index+1-uint64(run.Frames), uint32(len(e.Result)), ""
	return nil
}

// applyFlow enters the ending of a TXN record, live or during replay. state.mu is held.
func (p *Partition) applyFlow(r *txn.Record) error {
	var e flow.Ending
	var ack protocol.SettleRecord
	if err := cmp.Or(e.Decode(r.Flow, len(r.Shares)), ack.Decode(r.Input)); err != nil {
		return err
	}
	q := p.state.queues[ack.Generation]
	if q == nil || len(ack.Items) != 1 || e.Kind == flow.KindResult {
		return nil
	}
	if q.batches == nil {
		q.batches = new(batches.Table)
	}
	p.state.hasFlows = true
	share := batches.Share{Source: txn.Source{Topic: r.Source, Partition: p.number}, Serial: r.Serial}
	own := p.ownShare(r)
	if txn.Addressed(own.Frames) && !flow.Delayed(own.Frames) { // the table is not told of other frames
		share.Messages = flow.Messages(own)
	}
	job := ack.Items[0].Base
	if e.Kind == flow.KindBatch {
		q.batches.Start(job, share, e.Callback)
	} else if r.Shares[e.Share].Target == own.Target {
		q.batches.Continue(job, share)
	}
	return nil
}

// replayFlow is applyFlow for any TXN record of the log.
func (p *Partition) replayFlow(f protocol.Frame) error {
	var r txn.Record
	if err := r.Decode(f.Body()); err != nil || r.Flow == nil {
		return err
	}
	return p.applyFlow(&r)
}

// storesAtOnce reports whether the steps in the partition itself follow their TXN record without waiting for its commit.
// That saves a flush for each step of a chain. It is safe if nobody sees them before both are committed.
func (p *Partition) storesAtOnce(r *txn.Record) bool {
	return r.Flow != nil && p.ownShare(r).Frames != nil && p.served.VisibleWhenDurable()
}

// storeOwnShares appends the pending shares for the partition itself. After a failure, the relay tries again. state.mu is held.
func (p *Partition) storeOwnShares() {
	x, self := &p.transactions, p.served.AsTarget()
	d := txn.Delivery{Source: txn.Source{Topic: self.ID, Partition: p.number}, Parcels: x.outbox.Next(self)}
	if p.appendParcels(&d) != nil {
		return
	}
	x.decided = p.log.Written().Index
	if _, relaying := x.lanes[self]; !relaying {
		x.finish(self, d.Parcels)
	}
	for _, q := range p.state.queues { // so that an idle queue does not collect ranges to skip
		q.extend(p.Visible().Offset)
	}
}
