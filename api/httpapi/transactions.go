package httpapi

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// transactionMessage is the fields of a message besides key, value and headers.
type transactionMessage struct {
	Topic       string    `json:"topic"`
	Partition   *uint32   `json:"partition,omitzero" doc:"Default: by key, or one partition of the topic for the whole transaction."`
	Delay       *duration `json:"delay,omitzero" doc:"Hold the message for this long."`
	At          *moment   `json:"at,omitzero" doc:"Hold the message until this time."`
	TTL         duration  `json:"ttl,omitzero" doc:"Queues deliver the message for this long after it is due."`
	Priority    string    `json:"priority,omitzero" enum:"critical,high,normal,low,background"`
	MaxAttempts *uint16   `json:"max_attempts,omitzero" doc:"This message's own limit on attempts. It raises only a queue's default limit."`
}

// atomicMessages are the messages of a transaction, not yet decoded.
type atomicMessages []json.RawMessage

func (atomicMessages) schema(g *generator) *schema {
	return &schema{Type: "array", Items: g.inputSchema(reflect.TypeFor[transactionMessage]())}
}

// UnmarshalJSON splits the array. The messages share the memory of the request's body.
func (list *atomicMessages) UnmarshalJSON(raw []byte) error {
	if raw[0] != '[' {
		return errors.New("is not an array of objects")
	}
	for item := range recordjson.Items(raw) {
		*list = append(*list, item)
	}
	return nil
}

type atomicInput struct {
	Messages atomicMessages `json:"messages" required:"yes" range:"1-10000" long:"yes"`
}

type ackAndPublishInput struct {
	settleInput
	Messages atomicMessages `json:"messages" required:"yes" range:"0-10000" long:"yes"`
}

type transacted struct {
	Count int `json:"count" doc:"Messages published."`
	Acked int `json:"acked,omitzero" doc:"Receipts acked."`
}

func publishAtomic(x *exchange, s *session, in *atomicInput) (transacted, error) {
	return transacted{Count: len(in.Messages)}, transact(x, s, "", txn.Request{}, in.Messages)
}

// ackAndPublish acks receipts and publishes messages in one transaction. A transaction has one input, so all receipts
// must have the same partition and consumer.
func ackAndPublish(x *exchange, s *session, in *ackAndPublishInput) (transacted, error) {
	if err := cmp.Or(protocol.ValidTopic(in.Topic), protocol.ValidGroup(in.Queue)); err != nil {
		return transacted{}, err
	}
	r := txn.Request{Input: txn.Input{Name: in.Queue}}
	var receipts []lease.Receipt
	for i, text := range in.Receipts {
		one, ok := lease.DecodeReceipt(in.name(), text)
		switch {
		case !ok:
			return transacted{}, badRequest("receipt %d, %.60q, is not from queue %q of topic %s", i+1, text, in.Queue, in.Topic)
		case i > 0 && (one.Partition != r.Partition || one.Consumer != r.Input.Consumer):
			return transacted{}, badRequest("receipts 1 and %d are from different partitions or receive requests; a transaction takes those of one", i+1)
		}
		receipts = append(receipts, one)
		r.Partition, r.Input.Consumer = one.Partition, one.Consumer
		r.Input.Acks = append(r.Input.Acks, protocol.SettleItem{Lease: one.Lease, Base: one.Offset, Records: 1})
	}
	r.Input.Acks = txn.JoinAcks(r.Input.Acks)
	err := transact(x, s, in.Topic, r, in.Messages)
	for _, receipt := range receipts {
		x.jobs.settled(receipt, protocol.SettleItem{Verb: protocol.SettleAck}, err)
	}
	return transacted{Count: len(in.Messages), Acked: len(in.Receipts)}, err
}

// topicMessage is a validated message of a transaction.
type topicMessage struct {
	*publication
	newMessage
}

var messageFields = []string{"key", "key_base64", "value", "value_base64", "headers", "lane", "priority", "topic", "partition", "delay", "at", "ttl", "max_attempts"}

// parseTopicMessage decodes one message of a transaction, which names its own topic.
func parseTopicMessage(raw json.RawMessage, now time.Time) (a topicMessage, err error) {
	var options transactionMessage
	object, err := recordjson.ParseObject(raw, messageFields)
	if err != nil {
		return a, err
	}
	if err := json.Unmarshal(raw, &options); err != nil {
		return a, err
	}
	content, err := object.Message()
	if err != nil {
		return a, err
	}
	if options.Topic == "" {
		return a, errors.New(`no "topic"`)
	}
	in := publishInput{topicPath: topicPath{options.Topic}, Partition: options.Partition, Delay: options.Delay, At: options.At, TTL: options.TTL}
	if a.publication, err = in.check(nil, now); err != nil {
		return a, errors.New(problemOf(err).Detail)
	}
	a.newMessage = a.defaults
	if content.Lane != client.Normal {
		a.prelude.Flags, a.prelude.Lane = a.prelude.Flags|protocol.FlagLane, content.Lane.Number()
	}
	a.key, a.value = content.Key, content.Value
	for _, h := range content.Headers {
		if a.headers, err = withHeader(a.headers, h.Name, h.Value); err != nil {
			return a, err
		}
	}
	if a.headers, err = withMaxAttempts(a.headers, options.MaxAttempts); err != nil {
		return a, errors.New(problemOf(err).Detail)
	}
	return a, nil
}

// transact decodes the messages, adds them to r and sends the transaction. source is the topic of r's acks; if it is
// empty, the first message's topic takes the request. The request has no session number by which the broker could
// recognize a repeat, so it is never repeated once it may have taken effect.
func transact(x *exchange, s *session, source string, r txn.Request, raw atomicMessages) error {
	if x.r.Header.Get("Idempotency-Key") != "" {
		return badRequest("a transaction takes no Idempotency-Key")
	}
	size := 0
	for _, m := range raw {
		size += 2*len(m) + lineOverhead
	}
	if err := x.quota.Reserve(size); err != nil {
		return err
	}
	messages, stored := make([]topicMessage, len(raw)), 0
	for i := range raw {
		var err error
		if messages[i], err = parseTopicMessage(raw[i], x.now()); err != nil {
			return badRequest("message %d: %.500v; nothing was stored", i+1, err)
		}
		stored += protocol.RecordSize(messages[i].key, messages[i].value, messages[i].headers)
	}
	// Check the limits before any topic is looked up. The callback gives a message's target, and whether its partition is
	// known.
	if err := txn.Precheck(&r.Input, len(messages), stored, func(i int) (txn.Target, bool) {
		m := &messages[i]
		return txn.Target{Topic: m.topic, Partition: *cmp.Or(m.partition, new(uint32))}, m.partition != nil
	}); err != nil {
		return err
	}
	// The header names the topic whose job the sender is handling. What a handler publishes to its own topic may
	// exceed max_backlog; see rpc.RunEmitted.
	if source == "" && len(messages) > 0 {
		r.Emitted = x.r.Header.Get(handlerHeader) == messages[0].topic
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), requestTimeout)
	defer cancel()
	err := sendTransaction(ctx, s, source, r, messages, s.Publishable)
	// The cached facts about a topic may be outdated, so the transaction is sent once more with new ones.
	if errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.UnknownPartition) {
		err = sendTransaction(ctx, s, source, r, messages, func(ctx context.Context, topic string) (native.TopicFacts, error) { return s.Inspect(ctx, topic, true) })
	}
	return err
}

// sendTransaction chooses a partition for each message, and sends the transaction once. factsOf describes a topic, from
// the cache or not. If the broker refuses a particular message, the error gives its number.
func sendTransaction(ctx context.Context, s *session, source string, r txn.Request, messages []topicMessage, factsOf func(context.Context, string) (native.TopicFacts, error)) error {
	var outputs txn.Builder
	// All messages of a topic that have neither a partition nor a key go to the one partition in keyless.
	topics, keyless := map[string]native.TopicFacts{}, map[string]uint32{}
	targets := make([]txn.Target, len(messages))
	for i, m := range messages {
		facts, known := topics[m.topic]
		if !known {
			var err error
			if facts, err = factsOf(ctx, m.topic); err != nil {
				return err
			}
			topics[m.topic], keyless[m.topic] = facts, facts.NextPartition()
		}
		to := txn.Target{Topic: m.topic, Partition: keyless[m.topic]}
		if m.partition != nil {
			to.Partition = *m.partition
		} else if m.key != nil {
			to.Partition = facts.KeyHash.Partition(m.key, facts.Partitions)
		}
		targets[i] = to
		// A transaction without an input has no source partition of its own, and uses its first target.
		if source == "" {
			source, r.Partition = to.Topic, to.Partition
		}
		if err := outputs.Add(to, m.prelude, m.key, m.value, m.headers); err != nil {
			return err
		}
	}
	r.Outputs = outputs.Outputs()
	request, err := r.Encode()
	if err != nil {
		return err
	}
	err = s.Transact(ctx, source, request)
	if i, ok := txn.Violator(err, len(targets), func(i int) txn.Target { return targets[i] }); ok {
		p := problemOf(err)
		p.Detail = fmt.Sprintf("message %d: %s; nothing was stored", i+1, p.Detail)
		return p
	}
	return err
}
