package httpapi

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// stepOptions are the fields of a step that recordjson does not read.
type stepOptions struct {
	Topic       string    `json:"topic,omitzero" doc:"Default: that of the job. Only a successor or an event can have another."`
	Queue       string    `json:"queue,omitzero" doc:"In another topic: the queue in which the job's handle follows it. Default: the name of the job's queue."`
	Delay       *duration `json:"delay,omitzero" doc:"Hold a successor for this long."`
	At          *moment   `json:"at,omitzero" doc:"Hold a successor until this time."`
	TTL         duration  `json:"ttl,omitzero" doc:"The queue delivers a successor or a part for this long after it is due."`
	MaxAttempts *uint16   `json:"max_attempts,omitzero" doc:"This job's own limit on attempts. It raises only a queue's default limit."`
}

// flowMessage names the fields of a step besides key, value and headers.
type flowMessage struct {
	stepOptions
	Priority string `json:"priority,omitzero" enum:"critical,high,normal,low,background"`
}

var stepDecoder = newObjectDecoder[stepOptions]("key", "key_base64", "value", "value_base64", "headers", "priority", "id", "partition")

// rawStep is a successor, a part or a callback that is not decoded yet.
type rawStep json.RawMessage

func (rawStep) schema(g *generator) *schema { return g.inputSchema(reflect.TypeFor[flowMessage]()) }

// UnmarshalJSON keeps the text, which shares the memory of the request's body.
func (s *rawStep) UnmarshalJSON(raw []byte) error {
	*s = raw
	return nil
}

// rawSteps is an array of steps. It is not nil if the request has the array.
type rawSteps []json.RawMessage

func (rawSteps) schema(g *generator) *schema {
	return &schema{Type: "array", Items: rawStep{}.schema(g)}
}

// UnmarshalJSON splits the array.
func (list *rawSteps) UnmarshalJSON(raw []byte) error {
	*list = rawSteps{}
	return (*atomicMessages)(list).UnmarshalJSON(raw)
}

// jobBatch is the field batch of an ack.
type jobBatch struct {
	Parts    rawSteps `json:"parts,omitzero" doc:"At most 10,000 jobs for this queue."`
	Callback rawStep  `json:"callback" doc:"The job that starts when the last part has ended. If a part has failed, it becomes a dead letter, unless it has the header x-allow-failed-parts."`
}

var batchDecoder = newObjectDecoder[jobBatch]()

// UnmarshalJSON refuses unknown fields.
func (b *jobBatch) UnmarshalJSON(raw []byte) error {
	if _, err := batchDecoder.decode(raw, b); err != nil {
		return errors.New(problemOf(err).Detail)
	}
	if b.Callback == nil {
		return errors.New(`has no "callback"`)
	}
	return nil
}

// withHeader checks a header that a request gives for a message, and adds it.
func withHeader(headers protocol.Headers, name string, value []byte) (protocol.Headers, error) {
	if err := flow.CheckHeader(name, value); err != nil {
		return nil, err
	}
	return headers.Append(name, value)
}

// withMaxAttempts adds the header for the field max_attempts, unless n is nil.
func withMaxAttempts(headers protocol.Headers, n *uint16) (protocol.Headers, error) {
	if n == nil {
		return headers, nil
	}
	if _, twice := headers.Get(flow.HeaderMaxAttempts); twice {
		return nil, badRequest(`give either "max_attempts" or the header %s`, flow.HeaderMaxAttempts)
	}
	if *n == 0 {
		return nil, badRequest(`"max_attempts": is 0, must be 1 to 65535`)
	}
	return headers.Append(flow.HeaderMaxAttempts, strconv.AppendUint(nil, uint64(*n), 10))
}

// parseStep decodes one successor, part, callback or event of an ack.
func parseStep(raw []byte, now time.Time) (s flow.Step, err error) {
	var o stepOptions
	object, err := stepDecoder.decode(raw, &o)
	if err != nil {
		return s, err
	}
	if object.Get("id") != nil || object.Get("partition") != nil {
		return s, badRequest(`a step takes no "id" or "partition": it is stored exactly once, in the partition of its job or its key`)
	}
	content, err := object.Message()
	if err != nil {
		return s, badRequest("%.500v", err)
	}
	place, err := (&publishInput{Delay: o.Delay, At: o.At, TTL: o.TTL}).placement(now)
	if err != nil {
		return s, err
	}
	s = flow.Step{Topic: o.Topic, Queue: o.Queue, Prelude: place.prelude, Key: content.Key, Value: content.Value}
	if lane := content.Lane.Number(); lane != protocol.LaneNormal {
		s.Prelude.Flags, s.Prelude.Lane = s.Prelude.Flags|protocol.FlagLane, lane
	}
	for _, h := range content.Headers {
		if s.Headers, err = withHeader(s.Headers, h.Name, h.Value); err != nil {
			return s, err
		}
	}
	s.Headers, err = withMaxAttempts(s.Headers, o.MaxAttempts)
	return s, err
}

// needsTransaction reports whether an ack has more than a SETTLE request can hold.
func (s *settlement) needsTransaction() bool {
	return s.Then != nil || s.Batch != nil || s.Publish != nil || len(s.Result) > protocol.MaxResult && len(s.Result) <= flow.MaxResult
}

// plan decodes the messages that an ack stores in its transaction: successors, the parts and callback of a batch, or
// events. An ack that only has a large result has none. Their memory is reserved first.
func (s *settlement) plan(x *exchange) (p flow.Plan, err error) {
	// Choose the kind of plan, the messages to decode (raw), and what errors call them (name).
	p, raw, name := flow.Plan{Kind: flow.KindResult, Result: s.Result}, s.Then, "successor"
	size := len(s.Result)
	if s.Then != nil {
		p.Kind = flow.KindThen
	} else if s.Batch != nil {
		p.Kind, raw, name, size = flow.KindBatch, s.Batch.Parts, "part", len(s.Batch.Callback)
	} else if s.Publish != nil {
		p, raw, name = flow.Plan{Events: true}, s.Publish, "event"
	}
	if err := flow.CheckSteps(uint64(len(raw))); err != nil {
		return p, err
	}
	for _, text := range raw {
		size += len(text) + lineOverhead
	}
	if err := x.quota.Reserve(2 * size); err != nil {
		return p, err
	}
	now := x.now()
	p.Steps = make([]flow.Step, len(raw))
	for i, text := range raw {
		if p.Steps[i], err = parseStep(text, now); err != nil {
			return p, inStep(fmt.Sprintf("%s %d", name, i+1), err)
		}
	}
	if s.Batch != nil {
		if p.Callback, err = parseStep(s.Batch.Callback, now); err != nil {
			return p, inStep("the callback", err)
		}
	}
	return p, nil
}

// inStep adds the name of the offending step to an error.
func inStep(step string, err error) error {
	p := *problemOf(err)
	p.Detail = step + ": " + p.Detail
	return &p
}

// jobEnding is an ack that needs a transaction.
type jobEnding struct {
	queue   lease.Queue
	receipt lease.Receipt
	plan    flow.Plan
}

// send acks the job. It repeats a transaction whose outcome is unknown, which is safe because that names its lease.
// If the repeat fails, the outcome stays unknown: the first try may be what ended the lease.
func (e *jobEnding) send(ctx context.Context, s *session) error {
	// The job's lease has run out, and a transaction cannot take a job back itself. An extension does that first.
	if jobwire.IsReclaimLease(e.receipt.Lease, e.receipt.Offset) {
		extend := protocol.SettleItem{Verb: protocol.SettleExtend}
		if err := lease.Settle(ctx, s, e.queue, []lease.Receipt{e.receipt}, extend)[0]; err != nil {
			return err
		}
	}
	var unknown error
	// If a topic or partition is unknown, the cached partitions may be outdated. fresh makes one more attempt ask the
	// broker.
	fresh := false
	err := native.Repeat(ctx, func() error {
		err := e.transact(ctx, s, fresh)
		outdated := errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.UnknownPartition)
		switch {
		case errors.Is(err, protocol.UnknownOutcome):
			unknown = err
		case outdated && !fresh:
			fresh = true
		default:
			return err
		}
		// Repeat tries again after this error.
		return native.ErrLinkClosed
	})
	if err == nil {
		return nil
	}
	return cmp.Or(unknown, err)
}

// transact encodes the ack and its steps as one transaction, and sends it once. Steps without a key go to one partition
// of their topic. fresh bypasses the cached descriptions of topics.
func (e *jobEnding) transact(ctx context.Context, s *session, fresh bool) error {
	ack := protocol.SettleItem{Lease: e.receipt.Lease, Base: e.receipt.Offset, Records: 1}
	r := txn.Request{Partition: e.receipt.Partition, Input: txn.Input{Name: e.queue.Name, Consumer: e.receipt.Consumer, Acks: []protocol.SettleItem{ack}}}
	r.Emitted = e.plan.Events
	topics := map[string]native.TopicFacts{}
	keyless := map[string]uint32{}
	factsOf := func(topic string) (facts native.TopicFacts, err error) {
		if facts, known := topics[topic]; known {
			return facts, nil
		}
		const create = false // a flow that is refused must leave no topic behind
		if fresh {
			facts, err = s.Inspect(ctx, topic, create)
		} else {
			facts, err = s.Recent(ctx, topic, create)
		}
		if err == nil {
			topics[topic], keyless[topic] = facts, facts.NextPartition()
		}
		return facts, err
	}
	route := func(topic string, key []byte) (uint32, error) {
		facts, err := factsOf(topic)
		if err != nil || key == nil {
			return keyless[topic], err
		}
		return facts.KeyHash.Partition(key, facts.Partitions), nil
	}
	limit := func(topic string) (uint32, error) {
		facts, err := factsOf(topic)
		return facts.MaxMessage, err
	}
	request, err := e.plan.Encode(r, e.queue.Topic, route, limit)
	if err != nil {
		return err
	}
	return e.plan.Explain(s.Transact(ctx, e.queue.Topic, request))
}

// sendOrOmitResult is send that acks the job without a large result which the broker cannot store, as /settle does with
// any result that is too long.
func (e *jobEnding) sendOrOmitResult(ctx context.Context, s *session) error {
	err := e.send(ctx, s)
	refused := errors.Is(err, protocol.TooLarge) || errors.Is(err, protocol.BadRequest)
	if e.plan.Kind != flow.KindResult || !refused {
		return err
	}
	why := fmt.Sprintf("the result has %d bytes: %s", len(e.plan.Result), problemOf(err).Detail)
	ack := protocol.SettleItem{Verb: protocol.SettleAck, Reason: jobwire.NoResultReason(why)}
	return lease.Settle(ctx, s, e.queue, []lease.Receipt{e.receipt}, ack)[0]
}

// sendOrReject is send that makes the job a dead letter if its queue would get its own event. Another attempt would only
// repeat the worker's side effects. The client libraries do that themselves, after /settle has refused the ack.
func (e *jobEnding) sendOrReject(ctx context.Context, s *session) error {
	err := e.send(ctx, s)
	if refusal, ok := errors.AsType[*protocol.Error](err); ok && refusal.Code == protocol.BadRequest && refusal.Setting == flow.OwnEvents {
		reject := protocol.SettleItem{Verb: protocol.SettleDead, Reason: refusal.Text()}
		_ = lease.Settle(ctx, s, e.queue, []lease.Receipt{e.receipt}, reject) // otherwise the next attempt is refused too
	}
	return err
}
