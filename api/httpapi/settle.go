package httpapi

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

const (
	maxVisibility = 12 * time.Hour
	maxNackDelay  = 49 * 24 * time.Hour // what 32 bits of milliseconds hold
)

type settleInput struct {
	queuePath
	Receipts []string `json:"receipts" required:"yes" range:"1-1000"`
}

type reasonInput struct {
	settleInput
	Reason string `json:"reason" long:"yes" doc:"Shown in traces and dead letters; cut to 1,024 bytes."`
}

type nackInput struct {
	reasonInput
	Delay *duration `json:"delay" doc:"Until the next delivery. Default: the queue's backoff."`
}

type ackInput struct {
	settleInput
	Result       string    `json:"result" long:"yes" doc:"Text that the status of each of these jobs returns, at most 1 MiB. With a longer one, nothing is acked. One of more than 1,000 bytes takes one receipt."`
	ResultBase64 encoded   `json:"result_base64" long:"yes" doc:"In place of result: any bytes, in base64."`
	Then         rawSteps  `json:"then" long:"yes" doc:"With one receipt: 1 to 10,000 successors, which are stored exactly once with the ack. The job's handle follows the last."`
	Batch        *jobBatch `json:"batch" long:"yes" doc:"With one receipt: parts and a callback, which are stored exactly once with the ack. The job's handle follows the callback."`
	Publish      rawSteps  `json:"publish" long:"yes" doc:"With one receipt: up to 10,000 events, which are stored exactly once with the ack. They reach every queue that wants them, and name no queue."`
}

type snoozeInput struct {
	reasonInput
	Delay *duration `json:"delay" required:"yes" doc:"Until the next delivery, at most 49d."`
}

type extendInput struct {
	settleInput
	Visibility duration `json:"visibility" doc:"The new length of the lease from now, at most 12h. Default: the queue's setting."`
	Progress   string   `json:"progress" long:"yes" doc:"Text that the job's status shows until this attempt ends; cut to 256 bytes."`
}

type settled struct {
	Count   int      `json:"count" doc:"Receipts that took effect."`
	Failed  int      `json:"failed,omitzero"`
	Results []result `json:"results" doc:"One for each receipt, in order."`
}

func (s settled) failures() int { return s.Failed }

// ack acks the receipts. Successors, a batch, events and a large result are stored in a transaction with the ack, which
// takes only one receipt.
func ack(x *exchange, s *session, in *ackInput) (settled, error) {
	each := settlement{Action: "ack", Result: in.Result, ResultBase64: in.ResultBase64, Then: in.Then, Batch: in.Batch, Publish: in.Publish}
	if err := each.decodeResult(); err != nil {
		return settled{}, err
	}
	if err := flow.CheckResult(each.Result); err != nil {
		return settled{}, err
	}
	switch several := len(in.Receipts) > 1; {
	case several && len(each.Result) > protocol.MaxResult:
		return settled{}, &protocol.Error{Code: protocol.TooLarge, Detail: "bytes of a job's result (a larger one takes one receipt)",
			Actual: uint64(len(each.Result)), Limit: protocol.MaxResult, Setting: "result"}
	case several && in.Publish != nil:
		return settled{}, badRequest(`"publish" takes one receipt`)
	case several && each.needsTransaction():
		return settled{}, badRequest(`"then" and "batch" take one receipt`)
	}
	return in.apply(x, s, each)
}

func snooze(x *exchange, s *session, in *snoozeInput) (settled, error) {
	return in.apply(x, s, settlement{Action: "snooze", Delay: in.Delay, Reason: in.Reason})
}

func release(x *exchange, s *session, in *settleInput) (settled, error) {
	return in.apply(x, s, settlement{Action: "release"})
}

func dead(x *exchange, s *session, in *reasonInput) (settled, error) {
	return in.apply(x, s, settlement{Action: "dead", Reason: in.Reason})
}

func nack(x *exchange, s *session, in *nackInput) (settled, error) {
	return in.apply(x, s, settlement{Action: "nack", Delay: in.Delay, Reason: in.Reason})
}

func extend(x *exchange, s *session, in *extendInput) (settled, error) {
	return in.apply(x, s, settlement{Action: "extend", Visibility: in.Visibility, Progress: in.Progress})
}

// apply settles all receipts in the same way. If all of them fail, it returns one error, and prefers an unknown outcome
// so that the caller does not conclude that nothing happened.
func (in *settleInput) apply(x *exchange, s *session, each settlement) (settled, error) {
	how, err := each.item()
	if err := cmp.Or(err, protocol.ValidTopic(in.Topic), protocol.ValidGroup(in.Queue)); err != nil {
		return settled{}, err
	}
	receipts := make([]lease.Receipt, len(in.Receipts))
	for i, text := range in.Receipts {
		var ok bool
		if receipts[i], ok = lease.DecodeReceipt(in.name(), text); !ok {
			return settled{}, badRequest("receipt %d, %.60q, is not from queue %q of topic %s; nothing was settled", i+1, text, in.Queue, in.Topic)
		}
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), requestTimeout)
	defer cancel()
	var errs []error
	// An ack that needs a transaction ends a single job. Any other settlement is sent for all receipts together.
	if each.needsTransaction() {
		plan, err := each.plan(x)
		if err != nil {
			return settled{}, err
		}
		errs = []error{(&jobEnding{in.name(), receipts[0], plan}).sendOrReject(ctx, s)}
	} else {
		errs = lease.Settle(ctx, s, in.name(), receipts, how)
	}
	out := settled{Results: make([]result, len(errs))}
	for i, err := range errs {
		x.jobs.settled(receipts[i], how, err)
		out.Results[i].OK = err == nil
		if err != nil {
			out.Results[i], out.Failed = failure(problemOf(err)), out.Failed+1
		}
		out.Results[i].Partition, out.Results[i].Offset = &receipts[i].Partition, &receipts[i].Offset
	}
	// If every receipt has failed, the request fails too.
	if out.Count = len(errs) - out.Failed; out.Count == 0 {
		unknown := slices.IndexFunc(errs, func(err error) bool { return errors.Is(err, protocol.UnknownOutcome) })
		all := problemOf(errs[max(0, unknown)])
		all.Results = out.Results
		return out, all
	}
	return out, nil
}
