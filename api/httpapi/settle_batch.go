package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"sync"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

type settleBatchInput struct {
	queuePath
	Items      objects[settlement] `json:"items" required:"yes" range:"1-1000" long:"yes"`
	Max        uint32              `json:"max" range:"0-1000" doc:"Lease up to this many ready messages afterwards. Default: none."`
	Visibility duration            `json:"visibility" doc:"How long those stay leased, at most 12h. Default: the queue's setting."`
	Consumer   string              `json:"consumer" doc:"The worker's name in traces and dead letters. Default: its address."`
}

// settlement says what to do with one leased message.
type settlement struct {
	Receipt      string    `json:"receipt"`
	Action       string    `json:"action" enum:"ack,nack,snooze,dead,release,extend"`
	Result       string    `json:"result,omitzero" doc:"With ack. If it has more than 1 MiB, the job is acked with a result_error instead."`
	ResultBase64 encoded   `json:"result_base64,omitzero" doc:"In place of result: any bytes, in base64."`
	ResultError  string    `json:"result_error,omitzero" doc:"With ack, instead of result: why the result is missing; cut to 256 bytes."`
	Reason       string    `json:"reason,omitzero" doc:"With nack, snooze and dead; cut to 1,024 bytes."`
	Delay        *duration `json:"delay,omitzero" doc:"With snooze, which requires it, and nack: until the next delivery, at most 49d."`
	Visibility   duration  `json:"visibility,omitzero" doc:"With extend: the new length of the lease from now, at most 12h."`
	Reclaim      bool      `json:"reclaim,omitzero" doc:"Take the job back if its lease has run out and no other worker has taken it. Repeat it in all later items for this receipt."`
	Then         rawSteps  `json:"then,omitzero" doc:"With ack: 1 to 10,000 successors, which are stored exactly once with it. The job's handle follows the last."`
	Batch        *jobBatch `json:"batch,omitzero" doc:"With ack: parts and a callback, which are stored exactly once with it. The job's handle follows the callback."`
	Publish      rawSteps  `json:"publish,omitzero" doc:"With ack: up to 10,000 events, which are stored exactly once with it. They reach every queue that wants them, and name no queue."`
	Progress     string    `json:"progress,omitzero" doc:"With extend: text that the job's status shows until this attempt ends; cut to 256 bytes."`
}

var settlementDecoder = newObjectDecoder[settlement]()

var settleVerbs = map[string]protocol.SettleVerb{"ack": protocol.SettleAck, "nack": protocol.SettleNack, "snooze": protocol.SettleSnooze,
	"dead": protocol.SettleDead, "release": protocol.SettleRelease, "extend": protocol.SettleExtend}

// decodeResult moves a result that was given in base64 to Result.
func (s *settlement) decodeResult() error {
	if s.ResultBase64 == nil {
		return nil
	}
	if s.Result != "" {
		return badRequest(`give either "result" or "result_base64"`)
	}
	s.Result, s.ResultBase64 = string(s.ResultBase64), nil
	return nil
}

// check refuses the fields that the action would ignore.
func (s *settlement) check(verb protocol.SettleVerb) error {
	// returns says that the action gives the message back for a later delivery.
	returns := verb == protocol.SettleNack || verb == protocol.SettleSnooze
	switch {
	case (s.Result != "" || s.ResultError != "") && verb != protocol.SettleAck:
		return badRequest(`%s takes no "result" or "result_error"`, s.Action)
	case s.Result != "" && s.ResultError != "":
		return badRequest(`give either "result" or "result_error"`)
	case (s.Then != nil || s.Batch != nil) && verb != protocol.SettleAck:
		return badRequest(`%s takes no "then" or "batch"`, s.Action)
	case s.Then != nil && s.Batch != nil:
		return badRequest(`give either "then" or "batch"`)
	case (s.Then != nil || s.Batch != nil) && (s.Result != "" || s.ResultError != ""):
		return badRequest(`a job that continues has no result; pass it to the next step`)
	case s.Publish != nil && verb != protocol.SettleAck:
		return badRequest(`%s takes no "publish"`, s.Action)
	case s.Publish != nil && (s.Then != nil || s.Batch != nil || s.Result != "" || s.ResultError != ""):
		return badRequest(`an ack with "publish" takes no "then", "batch" or result`)
	case s.Progress != "" && verb != protocol.SettleExtend:
		return badRequest(`%s takes no "progress"`, s.Action)
	case s.Reason != "" && !returns && verb != protocol.SettleDead:
		return badRequest(`%s takes no "reason"`, s.Action)
	case s.Visibility != 0 && verb != protocol.SettleExtend:
		return badRequest(`%s takes no "visibility"`, s.Action)
	case s.Delay != nil && !returns:
		return badRequest(`%s takes no "delay"`, s.Action)
	case s.Delay != nil:
		return s.Delay.atMost("delay", maxNackDelay)
	case verb == protocol.SettleSnooze:
		return badRequest(`"delay": required`)
	}
	return s.Visibility.atMost("visibility", maxVisibility)
}

// item validates a settlement and converts it to an item of SETTLE. The protocol has one text field, which carries the
// reason, the progress or a small result. A large result is left out, because a transaction stores it. A reason is cut
// rather than refused, so that a worker that reports a long stack trace still fails its message.
func (s *settlement) item() (it protocol.SettleItem, err error) {
	verb, ok := settleVerbs[s.Action]
	if !ok {
		return it, badRequest(`"action": %.40q is not one of ack, nack, snooze, dead, release, extend`, s.Action)
	}
	if err := s.check(verb); err != nil {
		return it, err
	}
	it = protocol.SettleItem{Verb: verb, Millis: s.Visibility.millis(), Reason: display.ClipError(s.Reason, protocol.MaxReason)}
	switch {
	case s.Delay != nil:
		it.Millis = s.Delay.millis()
	case verb == protocol.SettleNack:
		// Without a delay, the queue's backoff applies.
		it.Millis = protocol.BackoffMillis
	case s.ResultError != "":
		it.Reason = jobwire.NoResultReason(s.ResultError)
	case s.Progress != "":
		it.Reason = flow.ProgressPrefix + string(jobwire.Prefix([]byte(s.Progress), flow.MaxProgress))
	case s.needsTransaction():
	case len(s.Result) > flow.MaxResult:
		// The result is too long even for a transaction. The job is still acked, with a note in place of its result.
		it.Reason = jobwire.NoResultReason(fmt.Sprintf("the result has %d bytes, and the limit is %d", len(s.Result), flow.MaxResult))
	case s.Result != "":
		it.Reason, err = protocol.ResultReason(s.Result)
	}
	return it, err
}

type settledBatch struct {
	received
	Failed       int            `json:"failed,omitzero"`
	Results      []settleResult `json:"results" doc:"One for each item, in order."`
	ReceiveError *problem       `json:"receive_error,omitzero"`
}

type settleResult struct {
	OK    bool     `json:"ok"`
	Error *problem `json:"error,omitzero"`
}

func (b settledBatch) failures() int { return b.Failed }

func (b *settledBatch) setResult(i int, err error) {
	b.Results[i].OK = err == nil
	if err != nil {
		b.Results[i].Error = problemOf(err)
		b.Failed++
	}
}

// settleAndReceive settles a worker's finished jobs and leases its next ones in one request.
func settleAndReceive(x *exchange, s *session, in *settleBatchInput) (out settledBatch, err error) {
	if err := cmp.Or(protocol.ValidTopic(in.Topic), protocol.ValidGroup(in.Queue), in.Visibility.atMost("visibility", maxVisibility)); err != nil {
		return out, err
	}
	next := nextMessages{x: x, s: s, in: receiveInput{queuePath: in.queuePath, Max: in.Max, Visibility: in.Visibility, Consumer: in.Consumer}}
	ctx := x.r.Context()
	if next.inLines() { // the next job may kill the worker, which must not cancel the retry of this ack
		ctx = context.WithoutCancel(ctx)
	}
	out = in.settle(ctx, x, s, next.leaseEarly)
	out.noteRefused(x)
	next.respond(out)
	return out, nil
}

// settle applies the items, each of which succeeds or fails alone. Acks that need a transaction are sent separately
// from the others. meanwhile is called once the plain items have been sent, unless there are such acks.
func (in *settleBatchInput) settle(ctx context.Context, x *exchange, s *session, meanwhile func()) settledBatch {
	out := settledBatch{Results: make([]settleResult, len(in.Items))}
	// Sort the items into two lists: plain settlements (receipts and items), and acks that need a transaction (endings).
	// plainIndexes and endingIndexes give their positions in the request.
	plainIndexes := make([]int, 0, len(in.Items))
	receipts := make([]lease.Receipt, 0, len(in.Items))
	items := make([]protocol.SettleItem, 0, len(in.Items))
	var endingIndexes []int
	var endings []jobEnding
	var one settlement // decoding moves it to the heap, so the items share it
	for i, text := range in.Items {
		one = settlement{}
		receipt, item, err := in.parse(text, &one)
		var plan flow.Plan
		if err == nil && one.needsTransaction() {
			plan, err = one.plan(x)
		}
		switch {
		case err != nil:
			out.setResult(i, err)
		case one.needsTransaction():
			endingIndexes, endings = append(endingIndexes, i), append(endings, jobEnding{in.name(), receipt, plan})
		default:
			plainIndexes, receipts, items = append(plainIndexes, i), append(receipts, receipt), append(items, item)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	errs := make([]error, len(endings))
	var sending sync.WaitGroup
	// The transactions are sent concurrently with the plain items, whose leases must not wait for a partition that is
	// down. meanwhile is dropped, so that a later lease can get the successors of these jobs.
	if len(endings) > 0 {
		sending.Go(func() {
			native.InParallel(len(endings), 1, func(n int) { errs[n] = endings[n].sendOrOmitResult(ctx, s) })
		})
		meanwhile = func() {}
	}
	for n, err := range lease.SettleEach(ctx, s, in.name(), receipts, items, meanwhile) {
		out.setResult(plainIndexes[n], err)
		x.jobs.settled(receipts[n], items[n], err)
	}
	sending.Wait()
	for n, err := range errs {
		out.setResult(endingIndexes[n], err)
		x.jobs.settled(endings[n].receipt, protocol.SettleItem{Verb: protocol.SettleAck}, err)
	}
	return out
}

// parse decodes one item into one, and returns its receipt and the SETTLE item for it.
func (in *settleBatchInput) parse(text []byte, one *settlement) (r lease.Receipt, it protocol.SettleItem, err error) {
	if _, err := settlementDecoder.decode(text, one); err != nil {
		return r, it, err
	}
	if err := one.decodeResult(); err != nil {
		return r, it, err
	}
	r, ok := lease.DecodeReceipt(in.name(), one.Receipt)
	if !ok {
		return r, it, badRequest("receipt %.60q is not from queue %q of topic %s", one.Receipt, in.Queue, in.Topic)
	}
	if one.Reclaim {
		r.Lease = jobwire.ReclaimLease(r.Lease, r.Offset)
	}
	it, err = one.item()
	return r, it, err
}
