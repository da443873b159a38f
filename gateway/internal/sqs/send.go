package sqs

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

// groupSeparator precedes the hash of the group in a message ID that is scoped to it. No deduplication ID has one.
const groupSeparator = " "

type sendEntry struct {
	entryID
	MessageBody             string
	DelaySeconds            *int
	MessageAttributes       named[attribute] `form:"MessageAttribute"`
	MessageSystemAttributes named[attribute] `form:"MessageSystemAttribute"`
	DeduplicationID         string           `json:"MessageDeduplicationId"`
	GroupID                 string           `json:"MessageGroupId"`
}

type sendInput struct {
	queueInput
	sendEntry
}

type sendResult struct {
	MessageID                    string `json:"MessageId" xml:"MessageId"`
	MD5OfMessageBody             string
	MD5OfMessageAttributes       string `json:",omitempty" xml:",omitempty"`
	MD5OfMessageSystemAttributes string `json:",omitempty" xml:",omitempty"`
	SequenceNumber               string `json:",omitempty" xml:",omitempty"`
}

type sendBatchInput struct {
	queueInput
	Entries []sendEntry `form:"SendMessageBatchRequestEntry"`
}

type sentEntry struct {
	entryID
	sendResult
}

type sendBatchResult struct {
	Successful []sentEntry   `xml:"SendMessageBatchResultEntry"`
	Failed     []failedEntry `xml:"BatchResultErrorEntry"`
}

// outgoing is a message and what became of it.
type outgoing struct {
	key, value []byte
	headers    protocol.Headers
	delay      time.Duration
	result     sendResult
	err        error
}

func sendMessage(x *exchange, in *sendInput) (sendResult, error) {
	q, err := x.cachedQueue(in.queueInput)
	if err != nil {
		return sendResult{}, err
	}
	sent, err := x.send(q, []sendEntry{in.sendEntry})
	if err != nil {
		return sendResult{}, err
	}
	return sent[0].result, sent[0].err
}

// sendMessageBatch stores up to ten messages. Each entry succeeds or fails on its own, except for the checks with which
// SQS fails the whole request.
func sendMessageBatch(x *exchange, in *sendBatchInput) (out sendBatchResult, err error) {
	if err := checkBatch(in.Entries); err != nil {
		return out, err
	}
	size := 0
	for i := range in.Entries {
		size += in.Entries[i].size()
	}
	if size > maxMessageBytes {
		return out, batchTooLong.errorf("Batch requests cannot be longer than %d bytes. You have sent %d bytes.", maxMessageBytes, size)
	}
	q, err := x.cachedQueue(in.queueInput)
	if err != nil {
		return out, err
	}
	for i := range in.Entries {
		// As in SQS, one entry that breaks a FIFO rule fails the whole request, and always with this code.
		if err := in.Entries[i].checkFIFO(q); err != nil {
			return out, invalidParameter.errorf("%s", errorOf(err).message)
		}
	}
	sent, err := x.send(q, in.Entries)
	if err != nil {
		return out, err
	}
	out, errs := sendBatchResult{[]sentEntry{}, []failedEntry{}}, make([]error, len(sent))
	for i, m := range sent {
		errs[i] = m.err
		if m.err != nil {
			out.Failed = append(out.Failed, x.failEntry(in.Entries[i].entryID, m.err))
		} else {
			out.Successful = append(out.Successful, sentEntry{in.Entries[i].entryID, m.result})
		}
	}
	return out, sharedError(errs)
}

// size is what counts against the limits of SQS.
func (e *sendEntry) size() int {
	n := len(e.MessageBody)
	for name, a := range e.MessageAttributes {
		n += len(name) + len(a.DataType) + len(a.StringValue) + len(a.BinaryValue)
	}
	return n
}

// check applies the rules of SQS for a message's size, characters, attributes and IDs.
func (e *sendEntry) check(q *queue) error {
	switch limit := q.number(maximumMessageSize); {
	case e.MessageBody == "":
		return missing("MessageBody")
	case e.size() > limit:
		return invalidParameter.errorf("One or more parameters are invalid. Reason: Message must be shorter than %d bytes.", limit)
	case !isText(e.MessageBody):
		return invalidMessageContents.errorf("The message body has characters outside #x9, #xA, #xD, #x20 to #xD7FF, #xE000 to #xFFFD and #x10000 to #x10FFFF.")
	case len(e.MessageAttributes) > maxAttributes:
		return invalidParameter.errorf("Number of message attributes [%d] exceeds the allowed maximum [%d].", len(e.MessageAttributes), maxAttributes)
	case e.GroupID != "" && !isToken(e.GroupID, maxToken, punctuation), e.DeduplicationID != "" && !isToken(e.DeduplicationID, maxToken, punctuation):
		return invalidParameter.errorf("MessageGroupId and MessageDeduplicationId have 1 to %d ASCII letters, digits and punctuation marks.", maxToken)
	case !q.fifo() && e.DeduplicationID != "":
		return invalidParameter.errorf("The parameter MessageDeduplicationId is valid only for FIFO queues.")
	}
	for name, a := range e.MessageAttributes {
		if err := a.check(name); err != nil {
			return err
		}
	}
	for name, a := range e.MessageSystemAttributes {
		if name != traceAttribute || a.DataType != "String" || a.check(name) != nil {
			return invalidParameter.errorf("The only message system attribute is %s, of the type String.", traceAttribute)
		}
	}
	return nil
}

// checkFIFO applies the further rules for a message to a FIFO queue: it needs a group and a way to deduplicate it, and
// cannot have a delay of its own.
func (e *sendEntry) checkFIFO(q *queue) error {
	switch {
	case !q.fifo():
	case e.GroupID == "":
		return missing("MessageGroupId")
	case e.DelaySeconds != nil && *e.DelaySeconds != 0:
		return invalidParameter.errorf("The parameter DelaySeconds is not valid for FIFO queues; set it on the queue.")
	case e.DeduplicationID == "" && q.attribute(contentBasedDeduplication) != "true":
		return invalidParameter.errorf("The queue should either have ContentBasedDeduplication enabled or MessageDeduplicationId provided explicitly.")
	}
	return nil
}

// prepare validates a message and converts it to a record, whose key is the group ID, and to the result that the client
// gets if storing succeeds. An invalid message only has its err set. trace is used if the message has no
// AWSTraceHeader.
//
// In a FIFO queue, the deduplication ID defaults to the hash of the body. If duplicates count only within a group, the
// group's hash is appended, because the broker compares IDs across the whole partition.
func (e *sendEntry) prepare(q *queue, trace string, now time.Time) (m outgoing) {
	delay, err := bounded("DelaySeconds", e.DelaySeconds, 0, maxDelaySeconds, q.number(delaySeconds))
	if m.err = cmp.Or(err, e.check(q), e.checkFIFO(q)); m.err != nil {
		return m
	}
	m.value = []byte(e.MessageBody)
	if e.GroupID != "" {
		m.key = []byte(e.GroupID)
	}
	id := e.DeduplicationID
	if q.fifo() {
		// The queue's delay applies even if the message gives 0, so that no message overtakes another.
		delay = q.number(delaySeconds)
		if id == "" {
			sum := sha256.Sum256(m.value)
			id = hex.EncodeToString(sum[:])
		}
		if q.attribute(deduplicationScope) == "messageGroup" {
			sum := sha256.Sum256(m.key)
			id += groupSeparator + hex.EncodeToString(sum[:16])
		}
	}
	m.delay = time.Duration(delay) * time.Second
	m.result = sendResult{MessageID: newID(now), MD5OfMessageBody: md5Hex(m.value),
		MD5OfMessageAttributes: attributesMD5(e.MessageAttributes), MD5OfMessageSystemAttributes: attributesMD5(e.MessageSystemAttributes)}
	m.headers, m.err = encodeHeaders(id, m.result.MessageID, cmp.Or(e.MessageSystemAttributes[traceAttribute].StringValue, trace), e.MessageAttributes)
	return m
}

// traceID returns the request's X-Ray header. Proxies add one too, so a bad one is ignored and fails no send.
func (x *exchange) traceID() string {
	const maxTraceID = 1024
	if id := x.r.Header.Get("X-Amzn-Trace-Id"); len(id) <= maxTraceID && isText(id) {
		return id
	}
	return ""
}

// send stores the valid entries, and returns the outcome of each. It sends one run for the immediate and one for the
// delayed messages of each partition. After a failure it drops the cached queue, which may be out of date.
func (x *exchange) send(q *queue, entries []sendEntry) ([]outgoing, error) {
	if q.fifo() && q.topic.Partitions > 1 { // order and message IDs hold only within one partition
		return nil, unsupportedOperation.errorf("The topic %s has %d partitions, and a FIFO queue keeps order only with one. Receive its remaining messages, then delete the queue and create it again.",
			q.name, q.topic.Partitions)
	}
	type run struct {
		partition uint32
		delayed   bool
		messages  []*outgoing
	}
	var runs []run
	// All messages without a group go to the partition keyless, which changes with each request.
	all, now, keyless := make([]outgoing, len(entries)), time.Now(), q.topic.NextPartition()
	for i := range entries {
		m, partition := &all[i], keyless
		*m = entries[i].prepare(q, x.traceID(), now)
		if m.err != nil {
			continue
		}
		// A message that is too large is refused here, because it would fail its whole run at the broker.
		if size := len(m.key) + len(m.headers) + len(m.value); size > int(q.topic.MaxMessage) {
			m.err = invalidParameter.errorf("The message and its headers have %d bytes, and the topic's max_message_bytes is %d.", size, q.topic.MaxMessage)
			continue
		}
		if m.key != nil {
			partition = q.topic.KeyHash.Partition(m.key, q.topic.Partitions)
		}
		at := slices.IndexFunc(runs, func(r run) bool { return r.partition == partition && r.delayed == (m.delay > 0) })
		if at < 0 {
			at, runs = len(runs), append(runs, run{partition: partition, delayed: m.delay > 0})
		}
		runs[at].messages = append(runs[at].messages, m)
	}
	if len(runs) == 0 {
		return all, nil
	}
	ctx := x.context()
	err := native.Each(len(runs), 1, func(i int) error { return x.store(ctx, q, runs[i].partition, runs[i].messages, now) })
	if err != nil {
		x.forget(q.name)
	}
	return all, nil
}

// store sends messages to one partition, and sets the outcome of each. If the topic's schema refuses one message, the
// broker refuses the whole run, so the other messages are then sent again one at a time.
func (x *exchange) store(ctx context.Context, q *queue, partition uint32, messages []*outgoing, now time.Time) error {
	err := x.produce(ctx, q, partition, messages, now)
	switch {
	case errors.Is(err, protocol.SchemaViolation) && len(messages) > 1:
		refusal := err
		named, _ := schemawire.RefusalOf(refusal)
		for i, m := range messages {
			if named.From <= uint64(i) && uint64(i) < named.To {
				m.err = refusal
				continue
			}
			err = cmp.Or(x.store(ctx, q, partition, messages[i:i+1], now), err)
		}
		return err
	case errors.Is(err, protocol.UnknownPartition): // the queue was created again, and the SDK's retry will find it
		err = serviceUnavailable.errorf("The partitions of the queue have changed.")
	}
	for _, m := range messages {
		m.err = err
	}
	return err
}

// produce builds frames from messages and appends them to one partition as a single run. A delayed message gets a frame
// of its own, because the broker schedules and counts delayed frames, not records. In a FIFO queue the frames are
// marked for deduplication by ID, and each message's position becomes its SequenceNumber.
func (x *exchange) produce(ctx context.Context, q *queue, partition uint32, messages []*outgoing, now time.Time) error {
	endsFrame := func(i int) bool { return i+1 == len(messages) || messages[i].delay > 0 }
	var frames []byte
	var batch protocol.Batch
	for i, m := range messages {
		if batch.Len() == 0 {
			if m.delay > 0 {
				batch.Prelude.Flags, batch.Prelude.DeliverAt = protocol.FlagDeliverAt, uint64(now.Add(m.delay).UnixNano())
			}
			if q.fifo() {
				batch.Prelude.MarkIDs(0)
			}
			batch.Grow(protocol.RecordSize(m.key, m.value, m.headers))
		}
		if err := batch.Add(m.key, m.value, m.headers); err != nil {
			return err
		}
		if !endsFrame(i) {
			continue
		}
		frame := batch.Seal()
		// Compress the frame if the topic asks for that.
		if smaller, ok := protocol.AppendAsOpened(nil, frame, q.topic.Items); ok {
			frame = smaller
		}
		frames, batch = append(frames, frame...), protocol.Batch{}
	}
	run, err := x.session.Produce(ctx, q.name, partition, protocol.LevelWritten, 0, frames)
	if err == nil && q.fifo() {
		for i, m := range messages {
			// A duplicate ID counts as a success even if its body differs, so a conflict is ignored.
			m.result.SequenceNumber = sequenceNumber(partition, run.Next(endsFrame(i)).Base)
		}
	}
	return err
}

// sequenceNumber formats a FIFO message's position as its SequenceNumber. The position is padded to a fixed length, so
// that the numbers sort the same as text and as numbers. The partition comes first, counted from 1 so that there is no
// leading zero.
func sequenceNumber(partition uint32, position uint64) string {
	return fmt.Sprintf("%d%019d", partition+1, position)
}
