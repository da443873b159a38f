package sqs

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/httplimit"
	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

type receiveInput struct {
	queueInput
	AttributeNames              []string `form:"AttributeName"`
	MessageSystemAttributeNames []string `form:"MessageSystemAttributeName"`
	MessageAttributeNames       []string `form:"MessageAttributeName"`

	MaxNumberOfMessages, VisibilityTimeout, WaitTimeSeconds *int
}

type message struct {
	MessageID                      string `json:"MessageId" xml:"MessageId"`
	ReceiptHandle, MD5OfBody, Body string
	Attributes                     named[string]    `json:",omitempty" xml:"Attribute,omitempty"`
	MD5OfMessageAttributes         string           `json:",omitempty" xml:",omitempty"`
	MessageAttributes              named[attribute] `json:",omitempty" xml:"MessageAttribute,omitempty"`

	receipt lease.Receipt
}

type receiveResult struct {
	Messages []message `json:",omitempty" xml:"Message" query:"messages"`
}

// escaping is the memory that a received message takes, as a multiple of its size: once for its text, and up to twice
// for that text escaped in JSON or XML.
const escaping = 3

// receiveResponse converts the messages of a receive, and counts them against the memory budget.
type receiveResponse struct {
	*exchange
	in      *receiveInput
	queue   *queue
	system  []string // the system attributes that were asked for
	size    int      // bytes
	dropped error    // NoRoom: the messages are released, and leased again when there is room
}

// Full reports that the response takes no further message.
func (r *receiveResponse) Full() bool { return r.dropped != nil || r.quota.ReplyFull(r.size) }

// Check is asked before leased messages go to the client, and an error makes the receive release them. A long poll can
// outlast its access key, so it fails if the key was removed or changed during the wait. It also fails if Encode found
// no memory for a message.
func (r *receiveResponse) Check() error {
	if r.key == nil {
		return r.dropped
	}
	switch current := r.options.Keys.find(r.key.id); {
	case current == nil:
		return unknownKey()
	case current != r.key: // clients repeat the request, which is then judged by the new secret and token
		return serviceUnavailable.errorf("The access key has changed during the request.")
	}
	return r.dropped
}

// Encode converts a leased message to the form of SQS. If the memory budget has no room for it, Encode sets r.dropped,
// and Check then makes the receive release its messages.
func (r *receiveResponse) Encode(leased lease.Message) message {
	size := escaping * (len(leased.Record.Value) + len(leased.Record.Headers) + len(leased.Record.Key))
	if r.size, r.dropped = r.size+size, cmp.Or(r.dropped, r.quota.HoldMessage(size)); r.dropped != nil {
		return message{}
	}
	m := decodeRecord(r.queue.name, leased.Receipt.Partition, leased.Record)
	maps.DeleteFunc(m.attributes, func(name string, _ attribute) bool { return !selects(r.in.MessageAttributeNames, name) })
	body := leased.Record.Value
	if m.encoded {
		marked := named[attribute]{}
		maps.Copy(marked, m.attributes)
		marked[encodingAttribute] = attribute{DataType: "String", StringValue: "base64"}
		m.attributes, body = marked, []byte(m.body)
	}
	return message{MessageID: m.id, ReceiptHandle: leased.Receipt.Encode(queueNamed(r.queue.name)), MD5OfBody: md5Hex(body), Body: m.body,
		Attributes: r.systemAttributes(&m, leased), MessageAttributes: m.attributes, MD5OfMessageAttributes: attributesMD5(m.attributes), receipt: leased.Receipt}
}

// selects reports whether a list of names and patterns such as "trace.*" includes an attribute.
func selects(patterns []string, name string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool {
		prefix, wild := strings.CutSuffix(p, ".*")
		return p == name || p == "All" || p == "*" || wild && strings.HasPrefix(name, prefix)
	})
}

// systemAttributes returns the system attributes of a message that the request asks for, leaving out empty ones.
func (r *receiveResponse) systemAttributes(m *stored, leased lease.Message) named[string] {
	if len(r.system) == 0 {
		return nil
	}
	all, every := named[string]{}, slices.Contains(r.system, "All")
	add := func(name, value string) {
		if value != "" && (every || slices.Contains(r.system, name)) {
			all[name] = value
		}
	}
	add("SenderId", accountID)
	add("SentTimestamp", strconv.FormatUint(m.sent, 10))
	add("ApproximateReceiveCount", strconv.Itoa(m.received+int(leased.Attempt)))
	// The time of the first receive is not stored. A later delivery reports when the message became ready instead.
	first := leased.Record.Timestamp / uint64(time.Millisecond)
	if leased.Attempt == 1 {
		first = uint64(time.Now().UnixMilli())
	}
	add("ApproximateFirstReceiveTimestamp", strconv.FormatUint(first, 10))
	add("MessageGroupId", m.group)
	add("MessageDeduplicationId", m.deduplicationID)
	add(traceAttribute, m.trace)
	if r.queue.fifo() {
		add("SequenceNumber", sequenceNumber(leased.Receipt.Partition, leased.Receipt.Offset))
	}
	if m.source != "" {
		add("DeadLetterQueueSourceArn", r.arn(m.source))
	}
	return all
}

// receiveMessage serves ReceiveMessage. It leases messages from the queue, and waits for the first one for up to the
// request's wait time.
//
// The size of a message is known only once it is leased. If the memory budget has no room for it, the messages are
// released, the request waits for that much memory, and the loop leases again.
func receiveMessage(x *exchange, in *receiveInput) (out receiveResult, err error) {
	q, err := x.cachedQueue(in.queueInput)
	if err != nil {
		return out, err
	}
	limit, limitErr := bounded("MaxNumberOfMessages", in.MaxNumberOfMessages, 1, maxBatch, 1)
	wait, waitErr := bounded("WaitTimeSeconds", in.WaitTimeSeconds, 0, maxWaitSeconds, q.number(receiveWaitTime))
	visibility, visibilityErr := bounded("VisibilityTimeout", in.VisibilityTimeout, 0, maxVisibilitySeconds, 0)
	if err := cmp.Or(limitErr, waitErr, visibilityErr); err != nil {
		return out, err
	}
	request := lease.Request{Queue: queueNamed(q.name), Max: limit, LateAcks: true, Holder: x.holder(), Stop: x.stopping.Done()}
	request.KeyBatches = limit > 1 && q.attribute(groupBatches) == "true"
	request.Reserve = x.quota.DeliveryReserver(escaping)
	if in.VisibilityTimeout != nil {
		request.Visibility = visibilityOf(visibility)
	}
	x.quota.BeginWait()
	x.quota.CountLargeStack()
	until, system := time.Now().Add(time.Duration(wait)*time.Second), slices.Concat(in.AttributeNames, in.MessageSystemAttributeNames)
	// hasRoom says that AwaitRoom has just reserved memory. That memory must not stay reserved during a long poll, so the
	// next receive does not wait.
	for hasRoom := false; ; {
		request.Wait = max(0, time.Until(until))
		if hasRoom {
			request.Wait = 0
		}
		// hidden is the visibility timeout that the leased messages got.
		var hidden time.Duration
		out.Messages, hidden, err = lease.Receive(x.r.Context(), &x.receiver, x.session, &request, &receiveResponse{exchange: x, in: in, queue: q, system: system})
		need, dropped := errors.AsType[httplimit.NoRoom](err)
		switch {
		case dropped:
			if err := x.quota.AwaitRoom(x.r.Context(), need); err != nil {
				return out, err
			}
		// The memory is reserved, but the released messages are no longer available. Give it back, and go on waiting
		// without it.
		case hasRoom && len(out.Messages) == 0 && (err == nil || native.Transient(err)):
			x.quota.Refund()
		case len(out.Messages) > 0 && hidden == visibilityOf(0):
			// A visibility timeout of 0 means that the next receive must find the messages, so their leases end now.
			// If this fails, the leases expire in a moment anyway.
			ctx, cancel := context.WithTimeout(x.r.Context(), hidden)
			lease.Settle(ctx, x.session, request.Queue, receiptsOf(out.Messages), settlement{}.item())
			cancel()
			return out, err
		default:
			// If the response cannot be sent, the messages are released.
			x.unsent = func() { x.receiver.Release(x.r.Context(), x.session, request.Queue, receiptsOf(out.Messages)) }
			return out, err
		}
		hasRoom = dropped
	}
}

// holder names the worker in traces and dead letters.
func (x *exchange) holder() string { return holderPrefix + x.quota.Client.Addr.String() }

const holderPrefix = "sqs "

func receiptsOf(messages []message) []lease.Receipt {
	receipts := make([]lease.Receipt, len(messages))
	for i := range messages {
		receipts[i] = messages[i].receipt
	}
	return receipts
}

// visibilityOf converts a visibility timeout to the length of a lease. SQS allows 0, which becomes the shortest lease
// that the broker grants.
func visibilityOf(seconds int) time.Duration {
	return max(time.Duration(seconds)*time.Second, time.Duration(protocol.SettingVisibility.Spec().Min)*time.Millisecond)
}
