package flows

import (
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Prepare checks and completes the request with which a job ends with a result, successors or a batch, before anything
// is stored. It refuses what could not work later, when nobody could be told. It then gives the steps their partitions,
// inherited keys and origin, and addresses them to the job's queue. The caller has verified the frames.
func (x *Service) Prepare(m *txn.Request, e *flow.Ending, others OtherTopics) error {
	switch isLetter := m.Input.Name == settingrules.DeadLetterQueue; {
	case isLetter && e.Kind == flow.KindResult:
		return &protocol.Error{Code: protocol.TooLarge, Detail: "bytes of a dead letter's result", Actual: uint64(len(e.Result)),
			Limit: protocol.MaxResult, Setting: "result"}
	case isLetter:
		return flow.Refusal("a dead letter cannot have successors or a batch")
	case e.Kind == flow.KindResult:
		return cmp.Or(flow.CheckResult(e.Result), x.log.CheckResultForm(e.Result))
	}
	if x.log.Compacts() {
		return flow.Refusal("topic %s is compacted, which would remove the links between steps and the results of parts", x.log.Topic.Name())
	}
	if err := flow.CheckSteps(flow.Messages(m.Outputs...)); err != nil {
		return err
	}
	source, err := x.newStepSource(&m.Input, e.Kind, others)
	if err != nil {
		return err
	}
	defer source.frames.Close()
	parent := x.log.AddressOf(m.Input.Acks[0].Base)
	for _, s := range m.Outputs {
		if txn.Addressed(s.Frames) {
			return flow.Refusal("a step cannot be a redriven message")
		}
		if err := checkStepHeaders(s.Frames, parent); err != nil {
			return err
		}
	}
	// The callback of a batch is a step too.
	if e.Kind == flow.KindBatch {
		if err := x.checkCallback(e.Callback); err != nil {
			return err
		}
		if err := checkStepHeaders(e.Callback, parent); err != nil {
			return err
		}
	}
	// The request is well-formed. Check where its steps go, and complete them.
	if err := source.checkTargets(m, e); err != nil {
		return err
	}
	if err := source.placeSteps(m, e); err != nil {
		return err
	}
	if err := source.stampOrigin(m, e); err != nil {
		return err
	}
	source.addressSteps(m)
	if source.escapesKeyRate(m, e) {
		return x.host.WithQueue(source.queue, func(q *Queue) { q.owner.NoteUnratedSteps() })
	}
	return nil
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

// checkCallback refuses a callback that could not be published. It is stored only when its batch has ended, and by then
// nobody could be told of a refusal.
func (x *Service) checkCallback(callback protocol.Frame) error {
	run, err := x.host.CheckSteps(callback)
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

// checkTargets refuses steps that the broker could not track. A step in the job's own topic must stay in its queue. A
// batch waits only for jobs in its own partition and without a delay, so its parts and their successors must be such
// jobs.
func (s *stepSource) checkTargets(m *txn.Request, e *flow.Ending) error {
	home := s.log.AsTarget()
	delayed := slices.ContainsFunc(s.ownFrames(m, e), flow.Delayed)
	isBatch := e.Kind == flow.KindBatch
	leavesTopic := !isBatch && m.Outputs[e.Output].Target.Topic != home.Topic
	switch {
	case isBatch && len(m.Outputs) > 0 && m.Outputs[0].Target != home:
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
