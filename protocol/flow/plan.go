package flow

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Step is a successor, a part or a callback.
type Step struct {
	Topic, Queue string // empty = those of the job that ends
	Prelude      protocol.Prelude
	Key, Value   []byte
	Headers      protocol.Headers

	target txn.Target // set by Plan.Encode
}

// Plan is how a worker wants to end a job. The Go client and the HTTP API turn it into the same request.
type Plan struct {
	Kind     Kind
	Result   string
	Steps    []Step // the successors or the parts
	Callback Step

	// Events makes the steps ordinary messages, which every queue can get. There is no flow then, and no Kind.
	Events bool
}

// Router returns the partition for a successor that has a key or another topic.
type Router func(topic string, key []byte) (uint32, error)

// SizeLimit returns max_message_bytes of a topic.
type SizeLimit func(topic string) (uint32, error)

// Encode completes r, whose input acks one job of a topic, and returns its bytes. The broker checks what depends on
// the settings of the topic and the queue. limit only decides whether an event has room for HeaderEmitter.
//
// Errors: BadRequest, TooLarge, those of route and limit.
func (p *Plan) Encode(r txn.Request, topic string, route Router, limit SizeLimit) ([]byte, error) {
	job := protocol.Address{Topic: topic, Partition: r.Partition, Offset: r.Input.Acks[0].Base}
	b := builder{job: job, queue: r.Input.Name, parent: []byte(job.String()), outputs: txn.Builder{Flow: true}, limit: limit}
	// Events are ordinary messages, which do not continue the job's flow.
	if p.Events {
		return b.encodeEvents(r, p.Steps, route)
	}
	e := Ending{Kind: p.Kind, Result: p.Result}
	err := cmp.Or(CheckResult(p.Result), CheckSteps(uint64(len(p.Steps))))
	switch {
	case err != nil:
	case p.Kind == KindThen:
		err = b.then(p.Steps, route, &e)
	case p.Kind == KindBatch:
		err = b.batch(p.Steps, &p.Callback, &e)
	}
	if err != nil {
		return nil, err
	}
	r.Outputs, r.Flow = b.outputs.Outputs(), e.Encode()
	return r.Encode()
}

// Explain improves the broker's refusal of a plan that Encode has encoded. For a schema violation the broker names only
// a position in the transaction, so Explain adds which successor, part or event that is. Other errors, and those about
// the callback, are returned unchanged.
func (p *Plan) Explain(err error) error {
	i, violates := txn.Violator(err, len(p.Steps), func(i int) txn.Target { return p.Steps[i].target })
	aboutCallback := rpc.CallbackViolatesSchema.Matches(err) || rpc.CallbackHasNoDestination.Matches(err)
	if !violates || aboutCallback {
		return err
	}
	if p.Events {
		return Named(eventName(i), protocol.AsError(err))
	}
	return Named(stepName(p.Kind, i), protocol.AsError(err))
}

type builder struct {
	job     protocol.Address
	queue   string
	parent  []byte // the value of HeaderParent
	outputs txn.Builder
	headers protocol.Headers // scratch
	limit   SizeLimit
}

// then adds the successors of a job to the transaction. The flow continues with the last of them, so the ending names
// its output and queue.
func (b *builder) then(steps []Step, route Router, e *Ending) error {
	if len(steps) == 0 {
		return Refusal("there is no successor; ack the job instead")
	}
	var last txn.Target
	for i := range steps {
		s := &steps[i]
		to, err := b.targetOf(s, route)
		if err == nil {
			err = b.add(&b.outputs, to, s)
		}
		if err != nil {
			return Named(stepName(KindThen, i), err)
		}
		last, e.Queue = to, cmp.Or(s.Queue, b.queue)
	}
	e.Output = outputOf(b.outputs.Outputs(), last)
	return protocol.ValidGroup(e.Queue)
}

// targetOf chooses the partition of a step. One without a key in the job's own topic stays in the job's partition, and
// any other is routed like a publish.
func (b *builder) targetOf(s *Step, route Router) (to txn.Target, err error) {
	to = txn.Target{Topic: cmp.Or(s.Topic, b.job.Topic), Partition: b.job.Partition}
	sameTopic := to.Topic == b.job.Topic
	if sameTopic && cmp.Or(s.Queue, b.queue) != b.queue {
		const advice = "give another queue a topic of its own, or emit an event, which reaches every queue that wants it"
		return to, Refusal("a step in topic %s stays in the queue %q; %s", to.Topic, b.queue, advice)
	}
	if sameTopic && s.Key == nil {
		return to, nil
	}
	if err := protocol.ValidClientTopic(to.Topic); err != nil {
		return to, err
	}
	to.Partition, err = route(to.Topic, s.Key)
	if refusal, ok := errors.AsType[*protocol.Error](err); ok && refusal.Code == protocol.UnknownTopic {
		advised := *refusal
		advised.Hint = "create the topic and its queue first; a step creates neither"
		return to, &advised
	}
	return to, err
}

// batch adds the parts of a batch to the transaction. The callback is encoded apart and goes into the ending, because
// the broker stores it only when the parts have ended.
func (b *builder) batch(parts []Step, callback *Step, e *Ending) error {
	for i := range parts {
		if err := b.addHere(&b.outputs, &parts[i], "continue with a job in the other queue, and let that return the batch"); err != nil {
			return Named(stepName(KindBatch, i), err)
		}
	}
	alone := txn.Builder{Flow: true}
	if err := b.addHere(&alone, callback, "keep the callback in this queue, and let it return Then with a step in the other"); err != nil {
		return Named(TheCallback, err)
	}
	e.Callback = alone.Outputs()[0].Frames
	return nil
}

// addHere adds a part or the callback of a batch, which must run in the partition and queue of the job that returns the
// batch. A step that names another topic or queue is refused, with advice as the remedy.
func (b *builder) addHere(outputs *txn.Builder, s *Step, advice string) error {
	if cmp.Or(s.Topic, b.job.Topic) != b.job.Topic || cmp.Or(s.Queue, b.queue) != b.queue {
		return Refusal("a batch runs in the queue of the job that returns it, %q of %s; %s", b.queue, b.job.Topic, advice)
	}
	return b.add(outputs, txn.Target{Topic: b.job.Topic, Partition: b.job.Partition}, s)
}

// add adds a step to the output for the partition to, with the header that names the job which returned it. It refuses
// a step that sets one of the flow's own headers. It also notes the partition in s, for Plan.Explain.
func (b *builder) add(outputs *txn.Builder, to txn.Target, s *Step) (err error) {
	for _, name := range [...]string{HeaderParent, HeaderParts, HeaderBatch} {
		if _, has := s.Headers.Get(name); has {
			return Refusal("the header %s is reserved", name)
		}
	}
	if b.headers, err = append(b.headers[:0], s.Headers...).Append(HeaderParent, b.parent); err != nil {
		return err
	}
	s.target = to
	return outputs.Add(to, s.Prelude, s.Key, s.Value, b.headers)
}

// TheCallback is the name of a callback in refusals.
const TheCallback = "the callback"

func stepName(kind Kind, index int) string {
	if kind == KindBatch {
		return fmt.Sprintf("part %d", index+1)
	}
	return fmt.Sprintf("successor %d", index+1)
}

// Named says in a refusal which step it is about.
func Named(step string, err error) error {
	refusal, ok := err.(*protocol.Error)
	if !ok {
		return err
	}
	copied := *refusal
	copied.Detail = step + ": " + copied.Detail
	return &copied
}
