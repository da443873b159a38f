package httpapi

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

const (
	maxBatchMessages = 10_000

	// lineFieldBytes is room for the JSON of a line's headers and options.
	lineFieldBytes = 1 << 20

	// runAfterViolation bounds the messages of the run that follows a schema violation, because each further violation
	// makes the broker validate them again.
	runAfterViolation = 64
)

type batchInput struct {
	topicPath
	Durability string `query:"durability" enum:"written,durable,quorum" doc:"Ask for more than the topic's level."`
}

// lineOptions are the fields of a line that recordjson does not read.
type lineOptions struct {
	Partition   *uint32   `json:"partition,omitzero" doc:"Default: by key, else by ID, else the next partition in turn."`
	Delay       *duration `json:"delay,omitzero" doc:"Hold the message for this long."`
	At          *moment   `json:"at,omitzero" doc:"Hold the message until this time."`
	TTL         duration  `json:"ttl,omitzero" doc:"Queues deliver the message for this long after it is due."`
	MaxAttempts *uint16   `json:"max_attempts,omitzero" doc:"This message's own limit on attempts. It raises only a queue's default limit."`
}

// batchMessage names the fields of a line besides key, value and headers.
type batchMessage struct {
	lineOptions
	Priority string `json:"priority,omitzero" enum:"critical,high,normal,low,background"`
	ID       string `json:"id,omitzero" doc:"The idempotency key of this message."`
}

var lineDecoder = newObjectDecoder[lineOptions]("key", "key_base64", "value", "value_base64", "headers", "lane", "priority", "id")

type publishedBatch struct {
	TopicID id              `json:"topic_id,omitzero" doc:"Pass it with a position when you ask for a job's status."`
	Level   string          `json:"level,omitzero" enum:"written,durable,quorum" doc:"The durability that was reached."`
	Failed  int             `json:"failed,omitzero"`
	Results []publishResult `json:"results" doc:"One for each line that is not blank, in order."`
}

func (b publishedBatch) failures() int { return b.Failed }

// appendJSON encodes the usual response, in which every message is new and has an offset, without reflection. It
// returns false for any other response, which is then encoded as usual.
func (b publishedBatch) appendJSON(dst []byte) ([]byte, bool) {
	dst = strconv.AppendUint(append(dst, `{"topic_id":"`...), uint64(b.TopicID), 10)
	dst = append(append(append(dst, `","level":"`...), b.Level...), `","results":[`...)
	for _, r := range b.Results {
		if r.Offset == nil || r.Duplicate {
			return nil, false
		}
		dst = strconv.AppendUint(append(dst, `{"ok":true,"partition":`...), uint64(*r.Partition), 10)
		dst = append(strconv.AppendUint(append(dst, `,"offset":`...), *r.Offset, 10), "},"...)
	}
	return append(dst[:len(dst)-1], "]}\n"...), true
}

type publishResult struct {
	OK        bool     `json:"ok"`
	Partition *uint32  `json:"partition,omitzero"`
	Offset    *uint64  `json:"offset,omitzero"`
	Ticket    uint64   `json:"ticket,omitzero" doc:"Of a delayed message, which has no offset yet."`
	Duplicate bool     `json:"duplicate,omitzero" doc:"Its ID was known, and the position is that of the first message."`
	Error     *problem `json:"error,omitzero"`

	invalid bool // it was refused without being sent to the server
}

var errNotSent = &problem{Title: http.StatusText(http.StatusServiceUnavailable), Status: http.StatusServiceUnavailable,
	Code: "NOT_SENT", Detail: "another message of the same partition failed", Retriable: true}

// batch is a request whose messages succeed or fail independently.
type batch struct {
	*publication
	session *session
	facts   native.TopicFacts

	// one element for each line that is not blank
	messages  []newMessage
	results   []publishResult
	positions []uint64

	valid []int // the indexes of the lines that could be parsed
}

// publishBatch stores the lines of a request as independent messages: unlike in publish, an invalid line fails alone.
// It first routes them with the cached description of the topic. If that refuses a message, or nothing was stored
// because of it, it uses a new description.
func publishBatch(x *exchange, s *session, in *batchInput) (out publishedBatch, err error) {
	b := batch{session: s}
	b.publication, err = (&publishInput{topicPath: in.topicPath, Durability: in.Durability}).check(x.r.Header, x.now())
	if err != nil {
		return out, err
	}
	if b.id != "" {
		return out, badRequest(`this route takes no %s; give each line an "id"`, idempotencyKey)
	}
	if err := b.read(x); err != nil {
		return out, err
	}
	defer b.noteInvalid(x)
	// Without a valid line, the topic is not looked up, so it is not created either.
	if len(b.valid) == 0 {
		return b.response(nil), nil
	}
	ctx := x.publishContext()
	b.facts, err = s.Publishable(ctx, b.topic)
	if err != nil {
		return out, err
	}
	// Try with the cached facts. The result stands if any partition has stored something, or has failed for another
	// reason than outdated facts.
	exceedsLimits := func(i int) bool { return b.check(i) != nil }
	isFinal := func(pb partitionBatch) bool { return pb.stored > 0 || pb.err == nil || !b.outdated(pb.err) }
	if !slices.ContainsFunc(b.valid, exceedsLimits) {
		batches := b.storeAll(ctx)
		if slices.ContainsFunc(batches, isFinal) {
			return b.response(batches), nil
		}
	}
	// Nothing was stored, and cached facts about the topic may be the reason.
	b.facts, err = s.Inspect(ctx, b.topic, true)
	if err != nil {
		return out, err
	}
	return b.response(b.storeAll(ctx)), nil
}

// read splits the request's body into lines, reserves their memory and parses each. An invalid line gets its error as
// its result, and the others are listed in b.valid. Only a body that is unreadable, empty or too large fails the whole
// request.
func (b *batch) read(x *exchange) error {
	isLongLine := x.r.ContentLength > maxBatchBytes
	body, err := b.readBody(x, isLongLine)
	if err != nil {
		return err
	}
	var lines [][]byte
	for line := range batchLines(body) {
		line = trimJSON(line)
		if len(line) > 0 {
			lines = append(lines, line)
		}
		if len(lines) > 1 && len(body) > maxBatchBytes {
			return tooLarge("request body with several messages", int64(len(body)), maxBatchBytes, "http_batch")
		}
		if len(lines) > maxBatchMessages {
			return tooLarge("messages of a batch", maxBatchMessages+1, maxBatchMessages, "http_batch_messages")
		}
	}
	if len(lines) == 0 {
		return badRequest("the batch has no messages")
	}
	if !isLongLine {
		// The body is held twice more: decoded, and then in frames.
		if err := x.quota.Reserve(2*len(body) + len(lines)*lineOverhead); err != nil {
			return err
		}
	}
	b.messages = make([]newMessage, len(lines))
	b.results = make([]publishResult, len(lines))
	b.positions = make([]uint64, len(lines))
	b.valid = make([]int, 0, len(lines))
	now := x.now()
	for i, line := range lines {
		b.messages[i], err = b.parse(line, now)
		if err != nil {
			b.fail(err, i)
			b.results[i].invalid = true
		} else {
			b.valid = append(b.valid, i)
		}
	}
	return nil
}

// readBody reads the request's body.
func (b *batch) readBody(x *exchange, isLongLine bool) (body []byte, err error) {
	if !isLongLine {
		return x.readText(maxBatchBytes, "http_batch")
	}
	err = b.admitLongLine(x)
	if err == nil {
		body, err = x.readText(x.r.ContentLength, "http_batch")
	}
	if err != nil {
		x.quota.ReleaseBody()
		x.drain(longestLineOfAnyTopic)
	}
	return body, err
}

var longestLineOfAnyTopic = longestLine(protocol.MaxMessageBytes)

// longestLine returns the most bytes that a line may have if its topic accepts messages of that size.
func longestLine(maxMessage int) int64 {
	return int64(base64.StdEncoding.EncodedLen(maxMessage) + lineFieldBytes)
}

// admitLongLine prepares to read a body that is too long for a batch, and refuses it if it is also too long for one
// message of the topic. All its memory is taken before it is read.
func (b *batch) admitLongLine(x *exchange) error {
	length := x.r.ContentLength
	facts, err := b.session.Inspect(x.publishContext(), b.topic, false) // a cached limit may have been raised since
	if errors.Is(err, protocol.UnknownTopic) {
		p := problemOf(tooLarge("request body", length, maxBatchBytes, "http_batch"))
		p.Hint = "send fewer messages, or for a single one create the topic first, with a high enough max_message_bytes"
		return p
	}
	if err != nil {
		return err
	}
	if limit := longestLine(int(facts.MaxMessage)); length > limit {
		p := problemOf(tooLarge("request body", length, max(maxBatchBytes, limit), "http_batch"))
		p.Hint = fmt.Sprintf("send fewer messages, or for a single one raise the topic's max_message_bytes, which is %d",
			facts.MaxMessage)
		return p
	}
	x.quota.Presized = true
	// The message is held decoded, and then in a frame. One that exceeds the topic's limit gets no frame.
	decoded := min(int(length), int(facts.MaxMessage))
	return x.quota.Reserve(2*decoded + lineOverhead)
}

// parse decodes one line, which has its own partition, times, priority and ID.
func (b *batch) parse(line []byte, now time.Time) (m newMessage, err error) {
	var o lineOptions
	object, err := lineDecoder.decode(line, &o)
	if err != nil {
		return m, err
	}
	content, err := object.Message()
	if err != nil {
		return m, badRequest("%.500v", err)
	}
	m = newMessage{placement: b.defaults.placement, key: content.Key, value: content.Value, lane: content.Lane.Number()}
	if o != (lineOptions{}) {
		m.placement, err = (&publishInput{Partition: o.Partition, Delay: o.Delay, At: o.At, TTL: o.TTL}).placement(now)
		if err != nil {
			return m, err
		}
	}
	for _, h := range content.Headers {
		m.headers, err = withHeader(m.headers, h.Name, h.Value)
		if err != nil {
			return m, err
		}
	}
	if m.headers, err = withMaxAttempts(m.headers, o.MaxAttempts); err != nil {
		return m, err
	}
	err = m.identify(content.ID)
	return m, err
}

// check tests the message at index i against the topic: its partition must exist, and its size must be within
// max_message_bytes.
func (b *batch) check(i int) error {
	return cmp.Or(b.checkPartition(&b.messages[i], b.facts), b.messages[i].checkSize(b.facts))
}

func (b *batch) fail(err error, indexes ...int) {
	failed := publishResult{Error: problemOf(err)}
	for _, i := range indexes {
		b.results[i] = failed
	}
}

// sendOrder returns the valid messages, grouped so that they take few runs, because each run waits for a flush. A
// message passes another only if their deliveries have no order: exactly one is delayed, or one may go to any of
// several partitions.
func (b *batch) sendOrder() []int {
	first := &b.messages[b.valid[0]]
	if !slices.ContainsFunc(b.valid, func(i int) bool { return !first.sharesRun(&b.messages[i]) }) {
		return b.valid
	}
	var immediate, delayed struct{ ordered, anywhere []int }
	delayedIDs := map[string]bool{}
	for _, i := range b.valid {
		m, group := &b.messages[i], &immediate
		if m.delayed() {
			group, delayedIDs[m.id] = &delayed, true
		} else if m.id != "" && delayedIDs[m.id] { // the first line with an ID must be the one that is stored
			return b.valid
		}
		if _, fixed := m.route(b.facts); fixed || b.facts.Partitions == 1 {
			group.ordered = append(group.ordered, i)
		} else {
			group.anywhere = append(group.anywhere, i)
		}
	}
	return slices.Concat(immediate.ordered, immediate.anywhere, delayed.ordered, delayed.anywhere)
}

// storeAll assigns the valid messages to partitions, stores the partitions in parallel, and sets the result of each
// message.
func (b *batch) storeAll(ctx context.Context) []partitionBatch {
	var batches partitionBatches
	for _, i := range b.sendOrder() {
		if err := b.check(i); err != nil {
			b.fail(err, i)
			b.results[i].invalid = true
			continue
		}
		partition, fixed := b.messages[i].route(b.facts)
		if !fixed {
			partition = b.facts.NextPartition()
		}
		batches.add(partition, i)
	}
	native.InParallel(len(batches.list), 1, func(i int) { b.storePartition(ctx, &batches.list[i]) })
	return batches.list
}

// storePartition appends the messages of one partition in order. The broker refuses a whole run because of one message, so
// the others are sent again: without that message if the error names it, and otherwise in halves.
func (b *batch) storePartition(ctx context.Context, pb *partitionBatch) {
	rest, limit := pb.indexes, len(pb.indexes)
	for len(rest) > 0 {
		run, err := encodeRun(rest[:min(limit, len(rest))], b.messages, b.facts)
		n := run.messages
		// The message after the first n cannot be encoded, so it fails alone.
		if err != nil {
			i := rest[n]
			rest = b.reject(rest, n, err)
			b.results[i].invalid = true
			continue
		}
		err = b.storeRun(ctx, pb, rest[:n], run.frames)
		from, to, violates := schemawire.RefusedRecords(err)
		switch {
		case err == nil:
			// After a success the runs grow again, since a refusal may have shortened them.
			rest, limit = rest[n:], min(2*limit, len(rest))
		// No single message is at fault, so all remaining messages of the partition fail.
		case !violates && !errors.Is(err, protocol.BadRequest) && !errors.Is(err, protocol.TooLarge):
			pb.err = err
			b.fail(err, rest...)
			// With these statuses the outcome is unknown, but only for this run. The messages after it were never sent.
			if status := problemOf(err).Status; status == http.StatusInternalServerError || status == http.StatusGatewayTimeout {
				b.fail(errNotSent, rest[n:]...)
			}
			return
		case n == 1: // the run had only the offending message
			b.fail(err, rest[0])
			rest = rest[1:]
		case violates && to == from+1 && to <= uint64(n): // the error names the offending message
			rest, limit = b.reject(rest, int(from), err), runAfterViolation
		// The offending message is not known, so the next run is half as long.
		default:
			limit = n / 2
		}
	}
}

// reject fails the message at indexes[i], and returns the other indexes.
func (b *batch) reject(indexes []int, i int, err error) []int {
	b.fail(err, indexes[i])
	return slices.Delete(indexes, i, i+1)
}

// storeRun sends one run, and sets the results of its messages if the broker stores it.
func (b *batch) storeRun(ctx context.Context, pb *partitionBatch, indexes []int, frames []byte) error {
	run, err := b.session.Produce(ctx, b.topic, pb.partition, b.level, b.flags, frames)
	if err != nil {
		return err
	}
	for _, i := range indexes {
		r, err := b.acknowledged(run, &b.messages[i], &pb.partition, &b.positions[i])
		if err != nil {
			b.fail(err, i)
			continue
		}
		b.results[i] = publishResult{OK: true, Partition: r.Partition, Offset: r.Offset, Ticket: r.Ticket, Duplicate: r.Duplicate}
	}
	pb.topicID = cmp.Or(pb.topicID, run.TopicID)
	pb.level = run.Level
	pb.stored += len(indexes)
	return nil
}

// response builds the response from the results. Its level is the lowest durability that any partition reached.
func (b *batch) response(batches []partitionBatch) publishedBatch {
	out, level := publishedBatch{Results: b.results}, protocol.LevelQuorum
	for _, pb := range batches {
		if pb.stored > 0 {
			level = min(level, pb.level)
			out.TopicID, out.Level = cmp.Or(out.TopicID, id(pb.topicID)), level.String()
		}
	}
	for i := range b.results {
		if !b.results[i].OK {
			out.Failed++
		}
	}
	return out
}

func describeBatch(g *generator, op *operation) {
	describeHandlerHeader(g, op)
	op.RequestBody = &requestBody{Required: true, Content: map[string]media{
		mediaLines: {Schema: &schema{Type: "string"}, ItemSchema: g.inputSchema(reflect.TypeFor[batchMessage]())},
	}}
}
