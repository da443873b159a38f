package producer

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Atomic is one call of SendAtomic, AckAndSendAtomic, CommitAndSend or their variants. It is sent as a single
// request, unlike the Transaction of a TransactionalProducer.
type Atomic struct {
	Topic     string // the input's topic; without input, the first target
	Partition uint32
	Input     txn.Input
	Acks      *queue.Acks // nil unless it acks deliveries
	Messages  []Message
	Ending    *Ending // nil unless it ends a job of a flow

	routed   []routed // for each message
	backlog  backlogWait
	measured uint64 // the last measured backlog of topic
}

// routed is the prelude and partition of one message of a transaction.
type routed struct {
	prelude   protocol.Prelude
	partition uint32
}

// withMessageIndex rewrites a refusal that blames one message, such as a schema violation, so that it names the message
// as the caller passed it. The broker knows only the message's place within its partition.
func (t *Atomic) withMessageIndex(err error) error {
	if t.Ending != nil {
		return t.Ending.plan.Explain(err)
	}
	target := func(i int) txn.Target {
		return txn.Target{Topic: t.Messages[i].Topic, Partition: t.routed[i].partition}
	}
	if i, ok := txn.Violator(err, len(t.Messages), target); ok {
		return fmt.Errorf("messages[%d]: %w", i, err)
	}
	return err
}

// transactor is the state that a producer keeps between transactions.
type transactor struct {
	turn atomic.Uint32 // chooses the partition of messages without a key

	mu     sync.Mutex
	idle   []txnSession             // guarded by mu: as many as there were concurrent transactions
	topics map[string]topicMetadata // guarded by mu
	swept  int64                    // guarded by mu: when old topics were last removed
}

// txnSession numbers consecutive transactions, so that the broker recognizes a retry.
type txnSession struct{ id, sequence uint64 }

// topicMetadata is the information needed to route a transaction's messages to a topic.
type topicMetadata struct {
	led        wire.Led
	keyHash    protocol.KeyHash
	id         uint64
	partitions uint32
	maxMessage uint32 // bytes
	at         int64  // when it was requested, by the producer's clock
}

// takeSession returns a session for one transaction. The broker recognizes a retry by the session's ID and sequence
// number, so concurrent transactions each need their own. An idle session is reused, and otherwise a new one gets a
// random ID that is never 0.
func (x *transactor) takeSession() txnSession {
	x.mu.Lock()
	defer x.mu.Unlock()
	if len(x.idle) == 0 {
		x.turn.Add(rand.Uint32()) // so that short-lived producers also spread their messages
		return txnSession{id: rand.Uint64() | 1}
	}
	s := x.idle[len(x.idle)-1]
	x.idle = x.idle[:len(x.idle)-1]
	return s
}

func (x *transactor) keepSession(s txnSession) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.idle = append(x.idle, s)
}

// forgetTopics drops the cached metadata of all topics, so that the next transaction asks the broker again.
func (x *transactor) forgetTopics() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.topics = nil
}

// Transact checks the messages, reserves buffer space, and sends the transaction until it has an outcome. The loop
// repeats only with WaitOnBacklog, where DeliveryTimeout starts again while consumers make progress.
func (p *Producer) Transact(ctx context.Context, t *Atomic) error {
	if p.IsClosing() {
		return wire.ErrClosed
	}
	bytes, err := p.prepare(ctx, t)
	if err == nil {
		err = p.reserve(ctx, p.cfg.Timeout, 1, bytes)
	}
	if err != nil {
		return err
	}
	defer p.release(1, bytes)
	for left := p.cfg.Timeout; ; {
		err := p.transactWithin(ctx, t, min(left, txn.MaxRetry))
		left = p.timeoutLeft(t.backlog.renewed)
		// Try again only if the attempt ran out of its own time, certainly without effect, and the timeout has been
		// renewed.
		if left <= 0 || ctx.Err() != nil || !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, protocol.UnknownOutcome) {
			return err
		}
	}
}

// transactWithin sends the transaction until it has an outcome or limit expires. The messages are routed with cached
// metadata, which may be outdated. So after UNKNOWN_TOPIC or UNKNOWN_PARTITION, it routes and sends them once more. t
// is one atomic publish, with the acks or the commit that belong to it.
func (p *Producer) transactWithin(ctx context.Context, t *Atomic, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	s := p.transactor.takeSession() // a session and its sequence number let the broker recognize a repeat
	defer func() { p.transactor.keepSession(s) }()
	for fresh := false; ; fresh = true {
		s.sequence++
		request, err := p.encode(ctx, t, s)
		if err != nil {
			return err
		}
		err = p.submit(ctx, t, request)
		if !errors.Is(err, protocol.UnknownTopic) && !errors.Is(err, protocol.UnknownPartition) {
			return err
		}
		p.transactor.forgetTopics() // one may have been deleted or created again
		if fresh || errors.Is(err, protocol.UnknownOutcome) {
			return err
		}
	}
}

// prepare validates a transaction's messages, and computes their priorities and times. It
// returns the buffer space that they need. A transaction that is certainly over the limits is refused here, before
// anything is reserved or sent.
func (p *Producer) prepare(ctx context.Context, t *Atomic) (bytes int, err error) {
	t.routed = make([]routed, len(t.Messages))
	now := p.set.Now()
	for i := range t.Messages {
		m := &t.Messages[i]
		if m.ID != "" {
			return 0, &protocol.Error{Code: protocol.BadRequest, Detail: "a message of a transaction cannot have an ID"}
		}
		if err := m.check(); err != nil {
			return 0, err
		}
		if !m.plain() {
			a, err := m.attributes(now)
			if err != nil {
				return 0, err
			}
			t.routed[i].prelude = a.prelude()
		}
		p.cfg.RedriveTo.markFrame(&t.routed[i].prelude)
		bytes += m.Size() + recordOverhead
	}
	if t.Ending != nil { // the transaction ends a job, and its messages become steps of a flow
		return bytes + len(t.Ending.Result), txn.CheckFlowSize(bytes)
	}
	return bytes, txn.Precheck(&t.Input, len(t.Messages), bytes, func(i int) (txn.Target, bool) {
		m := &t.Messages[i]
		return txn.Target{Topic: m.Topic, Partition: m.Partition.orZero()}, m.Partition.n != 0
	})
}

// encode chooses a partition for each message, groups the messages by partition and returns the encoded request.
func (p *Producer) encode(ctx context.Context, t *Atomic, s txnSession) (request []byte, err error) {
	r := txn.Request{Session: s.id, Sequence: s.sequence, Partition: t.Partition, Input: t.Input}
	if t.Ending != nil { // the transaction ends a job, and its messages become steps of a flow
		return p.encodeEnding(ctx, t, r)
	}
	var (
		outputs txn.Builder
		headers protocol.Headers
		meta    topicMetadata
	)
	turn := p.transactor.turn.Add(1) // messages without a key go to the next partition with each transaction
	for i := range t.Messages {
		m := &t.Messages[i]
		if i == 0 || m.Topic != t.Messages[i-1].Topic {
			if meta, err = p.metadataOf(ctx, m.Topic); err != nil {
				return nil, err
			}
		}
		// A message goes to the partition that it names, or else to that of its key, or else to the one whose turn it
		// is.
		to := txn.Target{Topic: m.Topic, Partition: meta.led.InTurn(turn, meta.partitions)}
		if m.Partition.n != 0 {
			to.Partition = m.Partition.orZero()
		} else if m.Key != nil {
			to.Partition = p.cfg.partitionOf(meta.keyHash, m.Key, meta.partitions)
		}
		// The request goes to the partition of its input. Without an input, the first message's partition takes that
		// role.
		if i == 0 && t.Input.Name == "" {
			t.Topic, t.Partition, r.Partition, r.TopicID = to.Topic, to.Partition, to.Partition, meta.id
		}
		t.routed[i].partition = to.Partition
		if headers, err = AppendHeaders(headers[:0], m.Headers); err == nil {
			err = outputs.Add(to, t.routed[i].prelude, m.Key, m.Value, headers)
		}
		if err != nil {
			return nil, err
		}
	}
	r.Emitted = t.ofHandler(ctx) // a handler may publish to its own topic although that is full
	r.Outputs = outputs.Outputs()
	return r.Encode()
}

// metadataOf returns what is needed to choose partitions for a transaction's messages in a topic. The result is cached
// for PollInterval. Asking the broker creates the topic if that is allowed. The cache is emptied now and then, so that
// unused topics do not accumulate.
func (p *Producer) metadataOf(ctx context.Context, topic string) (meta topicMetadata, err error) {
	x := &p.transactor
	x.mu.Lock()
	meta, known := x.topics[topic]
	x.mu.Unlock()
	if known && p.now()-meta.at < int64(wire.PollInterval) {
		return meta, nil
	}
	meta.at = p.now()
	// Ask for the topic's partitions, and then for its ID.
	_, err = p.retry(ctx, nil, func(c *wire.Conn) (*wire.Call, error) {
		opened, rules, led, err := c.Inspect(ctx, topic, p.cfg.OpenFlags)
		if err != nil {
			return nil, err
		}
		meta.partitions, meta.keyHash, meta.led = opened.Partitions, rules.KeyHash, led
		meta.maxMessage = opened.MaxMessage
		k := wire.NewCall()
		k.Flags = protocol.DescribeIdentity
		var info protocol.TopicInfo
		payload, _, err := c.Start(k, protocol.OpTopicDescribe, 0, topic, nil).Wait(ctx)
		if err == nil {
			err = info.Decode(payload)
		}
		meta.id = info.ID
		return nil, err
	})
	if err != nil {
		return meta, fmt.Errorf("client: transaction: topic %s: %w", topic, namingWrite(err))
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.topics == nil || meta.at-x.swept > int64(txn.MaxRetry) {
		x.topics, x.swept = make(map[string]topicMetadata), meta.at
	}
	x.topics[topic] = meta
	return meta, nil
}

// submit sends the encoded request, and repeats it after retriable errors. If an attempt may have taken effect, the
// error that it returns matches protocol.UnknownOutcome.
func (p *Producer) submit(ctx context.Context, t *Atomic, request []byte) error {
	unknown, err := p.retry(ctx, t, func(c *wire.Conn) (*wire.Call, error) {
		if t.Acks != nil {
			if err := t.Acks.Check(); err != nil {
				return nil, err
			}
		}
		k := c.Transact(t.Topic, request)
		_, _, err := k.Wait(ctx)
		// A change of the backlog shows that consumers make progress, which restarts the timeout.
		if p.cfg.WaitOnBacklog && (t.backlog.changed(err) || IsBacklogFull(err) && p.backlogChanged(ctx, t.Topic, &t.measured)) {
			t.backlog.renewed = p.now()
		}
		if errors.Is(err, protocol.Throttled) || errors.Is(err, protocol.NoSpace) {
			p.set.reportRefusal(t.Topic, t.Partition, err)
		}
		return k, err
	})
	switch {
	case err == nil:
		return nil
	case unknown:
		return fmt.Errorf("client: transaction: %w", rpc.UnknownOutcome(err))
	}
	if t.ofHandler(ctx) { // lets Work see that a full topic, and not the job, is at fault
		err = markFullTopic(t.Topic, err)
	}
	return fmt.Errorf("client: transaction: %w", t.withMessageIndex(err))
}

// limitPause is the least time between the tries of an ack that a limit refuses. With a backoff, the jobs that have
// waited longest would be the least likely to get the room that appears.
const limitPause = 500 * time.Millisecond

// retry calls attempt on the shared connection until it succeeds, fails permanently or ctx ends, with a backoff in
// between. attempt returns the call that can take effect, if it made one. unknown reports that such a call got no
// definite answer. t is nil unless the call is an atomic publish; if that acks jobs, their consumer decides how long to
// wait at a limit such as max_backlog.
func (p *Producer) retry(ctx context.Context, t *Atomic, attempt func(*wire.Conn) (*wire.Call, error)) (unknown bool, last error) {
	pause := p.set.Peer.NewBackoff()
	for {
		c, err := p.set.Link.Conn(ctx)
		if err == nil {
			err = ctx.Err()
		}
		if err != nil {
			return unknown, withLast(err, last)
		}
		k, err := attempt(c)
		if err == nil {
			return false, nil
		}
		// Decide whether the attempt may have taken effect, whether to repeat it, and how long to wait first.
		_, refused := errors.AsType[*protocol.Error](err)
		mayHaveEffect := !refused || errors.Is(err, wire.ErrDisconnected) || errors.Is(err, protocol.UnknownOutcome)
		wait := pause.Next()
		if k != nil && k.Sent() {
			unknown = unknown || mayHaveEffect
			if !mayHaveEffect {
				wait = max(wait, k.Pause)
			}
		}
		repeat := wire.Retriable(err) || errors.Is(err, protocol.UnknownOutcome)
		// A job's ack occupies a worker and a lease while it waits at a limit, so the consumer decides whether to go
		// on.
		if t != nil && t.Acks != nil && k != nil && queue.IsLimit(err) {
			wait = max(limitPause, k.Pause) + rand.N(limitPause/5)
			gaveUp := len(t.Messages) > 0 && p.cfg.gaveUpOn(t.Messages[0].Topic, err) // a redrive's batch has one topic
			repeat = !gaveUp && t.Acks.Limited(err, wait, p.cfg.WaitOnBacklog && IsBacklogFull(err))
		}
		switch {
		case !refused && ctx.Err() != nil:
			return unknown, withLast(err, last)
		case p.cfg.NoRetry, !repeat:
			return unknown, err
		}
		last = err
		p.set.Peer.Pause(ctx, wait) // Conn or ctx reports why it was cut short
	}
}

// withLast adds the error of the previous attempt, if there was one, to the error that ended the retries. A timeout
// alone would not say what kept failing.
func withLast(err, last error) error {
	if last == nil {
		return err
	}
	return fmt.Errorf("%w (last: %w)", err, last)
}

// Ending describes an ack that needs a transaction, because it stores something too: successors, a batch, events or a
// large result. The transaction's messages are the successors or events, or the parts and then the callback.
type Ending struct {
	Kind   flow.Kind
	Queue  string // of the last successor
	Result string
	Events bool      // see flow.Plan.Events
	plan   flow.Plan // set by encodeEnding
}

// encodeEnding is encode for a transaction that ends a job. It turns the messages into the steps of a flow.Plan, which
// adds what the broker needs to link them to the job.
func (p *Producer) encodeEnding(ctx context.Context, t *Atomic, r txn.Request) ([]byte, error) {
	steps := make([]flow.Step, len(t.Messages))
	for i := range t.Messages {
		m := &t.Messages[i]
		if m.Partition.n != 0 {
			return nil, flow.Refusal("a step of a flow or an event cannot name its partition")
		}
		headers, err := AppendHeaders(nil, m.Headers)
		if err != nil {
			return nil, err
		}
		steps[i] = flow.Step{Topic: m.Topic, Prelude: t.routed[i].prelude, Key: m.Key, Value: m.Value, Headers: headers}
	}
	plan := flow.Plan{Kind: t.Ending.Kind, Result: t.Ending.Result, Steps: steps, Events: t.Ending.Events}
	if plan.Events { // a handler's events may go to its own topic although that is full
		r.Emitted = true
	}
	if last := len(steps) - 1; plan.Kind == flow.KindBatch { // the last message of a batch is its callback
		plan.Steps, plan.Callback = steps[:last], steps[last]
	} else if last >= 0 {
		steps[last].Queue = t.Ending.Queue
	}
	t.Ending.plan = plan
	turn := p.transactor.turn.Add(1) // messages without a key go to the next partition with each transaction
	route := func(topic string, key []byte) (uint32, error) {
		meta, err := p.metadataOf(ctx, topic)
		switch {
		case err != nil:
			return 0, err
		case key != nil:
			return p.cfg.partitionOf(meta.keyHash, key, meta.partitions), nil
		}
		return meta.led.InTurn(turn, meta.partitions), nil
	}
	limit := func(topic string) (uint32, error) {
		meta, err := p.metadataOf(ctx, topic)
		return meta.maxMessage, err
	}
	return t.Ending.plan.Encode(r, t.Topic, route, limit)
}
