package partition

import (
	"cmp"
	"errors"

	"github.com/millrace-mq/millrace/internal/broker/batches"
	"github.com/millrace-mq/millrace/internal/message/flow"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// This file ends a job with a large result, successors or a batch. Package flow describes the records.

// flowQueue is what the rules for steps need to know of a queue.
type flowQueue struct {
	name       string
	generation uint32
	latest     bool
	limitsKeys bool
	alone      bool // the topic has no other queue
}

// stepFacts is what the steps in a queue's own topic ask for.
type stepFacts struct {
	delayed, keyed bool
	foreignKey     []byte // a key that belongs to another partition
}

// PrepareFlow refuses an ending that cannot work with the settings of the topic and the queue. Otherwise it addresses the
// steps in the job's topic to its queue, so that no other queue runs them. The shares have been verified.
func PrepareFlow(p *Partition, m *txn.Request, e *flow.Ending, partitions uint32) error {
	switch isLetter := m.Input.Name == DeadLetterSubscription; {
	case isLetter && e.Kind == flow.KindResult:
		return &protocol.Error{Code: protocol.TooLarge, Detail: "bytes of a dead letter's result", Actual: uint64(len(e.Result)),
			Limit: protocol.MaxResult, Setting: "result"}
	case isLetter:
		return flow.Refusal("a dead letter cannot have successors or a batch")
	case e.Kind == flow.KindResult:
		return flow.CheckResult(e.Result)
	}
	if p.compacts() {
		return flow.Refusal("topic %s is compacted, which would remove the links between steps and the results of parts", p.topic.Name())
	}
	if err := flow.CheckSteps(flow.Messages(m.Shares...)); err != nil {
		return err
	}
	q, err := p.flowQueue(m.Input.Name)
	if err != nil {
		return err
	}
	var facts stepFacts
	parent := p.addressOf(m.Input.Acks[0].Base)
	for _, s := range m.Shares {
		if txn.Addressed(s.Frames) {
			return flow.Refusal("a step cannot be a redriven message")
		}
		if err := checkStepHeaders(s.Frames, parent); err != nil {
			return err
		}
		if s.Target.Topic == p.topic.Name() {
			facts.add(p, s.Frames, partitions)
		}
	}
	if e.Kind == flow.KindBatch {
		if err := p.checkCallback(e.Callback); err != nil {
			return err
		}
		if err := checkStepHeaders(e.Callback, parent); err != nil {
			return err
		}
		facts.add(p, e.Callback, partitions)
		err = p.checkBatch(m, q, facts)
	} else if m.Shares[e.Share].Target.Topic == p.topic.Name() && e.Queue != q.name {
		err = flow.Refusal("a step in topic %s stays in the queue %q", p.topic.Name(), q.name)
	}
	if err != nil {
		return err
	}
	if err := stampOrigin(p, m, e); err != nil {
		return err
	}
	return p.addressSteps(m, q, facts)
}

// addressOf returns the value of flow.HeaderParent for the steps that the job at an offset returns.
func (p *Partition) addressOf(job uint64) string {
	return protocol.Address{Topic: p.topic.Name(), Partition: p.number, Offset: job}.String()
}

// checkStepHeaders refuses verified frames whose headers do not follow flow.Plan, which a client need not use. A callback
// with its own flow.HeaderBatch would close another batch, and leave its own open.
func checkStepHeaders(frames []byte, parent string) error {
	return eachFrame(frames, func(f protocol.Frame) error {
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

func (p *Partition) flowQueue(name string) (flowQueue, error) {
	st, err := p.openServed()
	if err != nil {
		return flowQueue{}, err
	}
	defer p.unlockState()
	q := st.queueNamed(name)
	if q == nil {
		return flowQueue{}, NoSubscription(p.topic.Name(), name)
	}
	return flowQueue{name: name, generation: q.generation, latest: q.spec.Settings.Get(protocol.SettingLatest) != 0,
		limitsKeys: q.machine.LimitsKeys(), alone: len(st.queues) == 1}, nil
}

func (s *stepFacts) add(p *Partition, frames []byte, partitions uint32) {
	hash := p.topic.Settings().KeyHash
	for f, rest := protocol.Frame(nil), frames; len(rest) > 0; {
		f, rest = txn.CutFrame(rest)
		s.delayed = s.delayed || f.Prelude().Flags&protocol.FlagDeliverAt != 0
		for it := protocol.Records(f); it.Next(); {
			key := it.Record.Key
			s.keyed = s.keyed || key != nil
			if key != nil && s.foreignKey == nil && hash.Partition(key, partitions) != p.number {
				s.foreignKey = key
			}
		}
	}
}

// checkCallback applies the rules of a publish now, because nobody could be told of a refusal later.
func (p *Partition) checkCallback(callback protocol.Frame) error {
	run, err := p.CheckShare(callback)
	if refusal, ok := errors.AsType[*protocol.Error](err); ok {
		named := *refusal
		named.Detail = "the callback: " + named.Detail
		return &named
	}
	if err != nil {
		return err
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

func (p *Partition) checkBatch(m *txn.Request, q flowQueue, facts stepFacts) error {
	switch {
	case len(m.Shares) > 0 && m.Shares[0].Target != p.asTarget():
		return flow.Refusal("the parts of a batch must be in the partition of the job that returns it")
	case facts.delayed:
		return flow.Refusal("the parts and the callback of a batch cannot be delayed; continue with a delayed job that returns the batch")
	case facts.keyed && q.latest:
		return flow.Refusal("queue %q has the setting latest, so parts with keys would replace each other; give the parts and the callback no key", q.name)
	case facts.foreignKey != nil && q.limitsKeys:
		return flow.Refusal("queue %q limits the jobs of a key in the key's partition, but a batch stays in partition %d, and the key %.60q belongs to another; "+
			"give the parts and the callback the key of their job, or none", q.name, p.number, facts.foreignKey)
	}
	return nil
}

// addressSteps marks the steps as a redrive to one queue does. A delayed frame needs the same field for its ticket, and
// latest would take a marked job for a redriven one, so those stay unmarked.
func (p *Partition) addressSteps(m *txn.Request, q flowQueue, facts stepFacts) error {
	if facts.delayed || facts.keyed && q.latest {
		if q.alone {
			return nil
		}
		return flow.Refusal("topic %s has several queues, and all of them would run a step that is delayed, or has a key in a queue with latest; "+
			"give queue %q a topic of its own", p.topic.Name(), q.name)
	}
	var mark protocol.Prelude
	mark.RedriveTo(q.generation)
	for i := range m.Shares {
		s := &m.Shares[i]
		if s.Target.Topic != p.topic.Name() {
			continue
		}
		marked := make([]byte, 0, len(s.Frames)+len(s.Frames)/8)
		for f, rest := protocol.Frame(nil), s.Frames; len(rest) > 0; {
			f, rest = txn.CutFrame(rest)
			marked = protocol.AppendFired(marked, f, mark.Ticket)
		}
		s.Frames = marked
	}
	return nil
}

func (p *Partition) asTarget() txn.Target {
	return txn.Target{Topic: p.topic.Name(), ID: p.topic.ID(), Partition: p.number}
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
	case flow.KindThen:
		err = p.checkContinuation(q, ack.Base, r, &e)
	case flow.KindBatch:
		err = q.admitBatch(ack.Base, e.Callback)
	}
	ack.Reason = e.Reason(flow.Messages(r.Shares...))
	return err
}

// checkContinuation refuses successors for which the batch of a part could not wait.
func (p *Partition) checkContinuation(q *queueState, job uint64, r *txn.Record, e *flow.Ending) error {
	followed := r.Shares[e.Share]
	staysHere := followed.Target == p.asTarget() && txn.Addressed(followed.Frames)
	if staysHere || q.batches.Owner(job) == nil {
		return nil
	}
	return flow.Refusal("the job is a part of a batch, so its chain must stay in partition %d of %s: "+
		"its successor cannot have a delay, another topic, or a key of another partition or under latest", p.number, p.topic.Name())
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
	end, err := p.writeFinishing([]storage.Entry{{Run: run}}, freeSpace, p.rt.relays.bytes.Load(), false)
	if err != nil {
		err = p.at(err)
		p.appendFailed(err)
		return err
	}
	p.grew(uint64(len(run.Bytes)))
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
	if txn.Addressed(own.Frames) { // a replay does not read other frames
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
	return r.Flow != nil && p.ownShare(r).Frames != nil && p.visibleWhenDurable.Load()
}

// storeOwnShares appends the pending shares for the partition itself. After a failure, the relay tries again. state.mu is held.
func (p *Partition) storeOwnShares() {
	x, self := &p.transactions, p.asTarget()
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
