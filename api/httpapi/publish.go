package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

const (
	maxBatchLines = 100_000
	maxFrameBytes = 256 << 10 // as the Go client's batches; one larger message is a frame of its own

	// maxExpandedBytes bounds the messages of a batch once each has the key and headers of the query.
	maxExpandedBytes = 2 * maxBatchBytes
	// lineOverhead is about the memory that a line takes besides its bytes, with its result and that result's JSON.
	lineOverhead = 256
)

type publishInput struct {
	topicPath
	Key         *string   `query:"key" long:"yes" doc:"Messages with the same key go to the same partition. In a batch: for lines without a key."`
	Partition   *uint32   `query:"partition" doc:"Default: by key, else by ID, else one partition for each request in turn."`
	Delay       *duration `query:"delay" doc:"Hold the message for this long."`
	At          *moment   `query:"at" doc:"Hold the message until this time."`
	Priority    string    `query:"priority" enum:"critical,high,normal,low,background"`
	TTL         duration  `query:"ttl" doc:"Queues deliver the message for this long after it is due."`
	MaxAttempts *uint16   `query:"max_attempts" doc:"This message's own limit on attempts. It raises only a queue's default limit."`
	Headers     []string  `query:"header" long:"yes" doc:"name:value; may be repeated. The value is everything after the first colon, including spaces."`
	HeaderLines []string  `query:"header_line" long:"yes" doc:"A header as a person types it, read as by produce -H: name: value or name=value. May be repeated. These follow the headers of the parameter header."`
	Durability  string    `query:"durability" enum:"written,durable,quorum" doc:"Ask for more than the topic's level."`
}

type published struct {
	Partition *uint32  `json:"partition,omitzero" doc:"Of a single message."`
	Offset    *uint64  `json:"offset,omitzero" doc:"Of a single message that is not delayed."`
	Ticket    uint64   `json:"ticket,omitzero" doc:"Of a single delayed message."`
	Duplicate bool     `json:"duplicate,omitzero" doc:"Of a single message: its ID was known, and the position is that of the first message."`
	Level     string   `json:"level" enum:"written,durable,quorum" doc:"The durability that was reached."`
	Count     int      `json:"count" doc:"Messages stored, including duplicates."`
	TopicID   id       `json:"topic_id,omitzero" doc:"Pass it with a position when you ask for a job's status."`
	Failed    int      `json:"failed,omitzero"`
	Results   []result `json:"results,omitzero" doc:"Of a batch: one for each line that is not blank, in order."`
}

func (p published) failures() int { return p.Failed }

// appendJSON encodes the response to a single message without reflection. It returns false for a batch or a duplicate.
func (p published) appendJSON(dst []byte) ([]byte, bool) {
	if p.Partition == nil || p.Duplicate {
		return dst, false
	}
	dst = strconv.AppendUint(append(dst, `{"partition":`...), uint64(*p.Partition), 10)
	if p.Offset != nil {
		dst = strconv.AppendUint(append(dst, `,"offset":`...), *p.Offset, 10)
	} else {
		dst = strconv.AppendUint(append(dst, `,"ticket":`...), p.Ticket, 10)
	}
	dst = append(append(append(dst, `,"level":"`...), p.Level...), `","count":1,"topic_id":"`...)
	return append(strconv.AppendUint(dst, uint64(p.TopicID), 10), `"}`+"\n"...), true
}

// placement is where and when messages are delivered.
type placement struct {
	partition *uint32
	prelude   protocol.Prelude // the times; the lane is each message's
}

// newMessage is a validated message of a publish request, which is not stored yet.
type newMessage struct {
	*placement
	key, value []byte
	id         string // also the first of its headers; "" = none
	headers    protocol.Headers
	lane       protocol.Lane
	line       int  // of a batch; 0 = a single message
	endsFrame  bool // set by encodeRun
}

// publication is what all messages of a publish request share: the topic, the durability, and the defaults from the
// query.
type publication struct {
	topic    string
	level    protocol.Level
	flags    uint32 // of its runs
	defaults newMessage
	id       string // the Idempotency-Key
}

// check validates the parameters and headers of a publish, and returns what they mean for its messages.
func (in *publishInput) check(h http.Header, now time.Time) (*publication, error) {
	p := &publication{topic: in.Topic, level: protocol.LevelWritten, flags: runFlags(h, in.Topic), defaults: newMessage{lane: protocol.LaneNormal}}
	if in.Durability != "" {
		p.level, _ = protocol.ParseLevel(in.Durability)
	}
	var err error
	if p.id, err = requestID(h); err != nil {
		return nil, err
	}
	if in.Priority != "" {
		if p.defaults.lane, err = protocol.ParseLane(in.Priority); err != nil {
			return nil, err
		}
	}
	if in.Key != nil {
		p.defaults.key = append([]byte{}, *in.Key...)
	}
	for _, header := range in.Headers {
		name, value, ok := strings.Cut(header, ":")
		if !ok || strings.Contains(name, "=") { // type=order:placed was meant as the header type
			return nil, badRequest(`"header": %.100q is not name:value`, header)
		}
		if p.defaults.headers, err = withHeader(p.defaults.headers, name, []byte(value)); err != nil {
			return nil, err
		}
	}
	for _, line := range in.HeaderLines {
		name, value, err := manage.ParseHeader(line)
		if err != nil {
			return nil, badRequest(`"header_line" %.100q: %v`, line, err)
		}
		if p.defaults.headers, err = withHeader(p.defaults.headers, name, []byte(value)); err != nil {
			return nil, err
		}
	}
	if p.defaults.headers, err = withMaxAttempts(p.defaults.headers, in.MaxAttempts); err != nil {
		return nil, err
	}
	p.defaults.placement, err = in.placement(now)
	return p, err
}

// placement resolves delay, at and ttl to absolute times. The ttl counts from when the message is due.
func (in *publishInput) placement(now time.Time) (*placement, error) {
	p := &placement{partition: in.Partition}
	if in.Delay == nil && in.At == nil && in.TTL == 0 {
		return p, nil
	}
	due, err := dueTime(in.Delay, in.At, now)
	if err != nil {
		return nil, err
	}
	if due.After(now) {
		p.prelude.Flags, p.prelude.DeliverAt = protocol.FlagDeliverAt, uint64(due.UnixNano())
	}
	if in.TTL > 0 {
		if int64(in.TTL) > math.MaxInt64-due.UnixNano() {
			return nil, badRequest(`"ttl": ends after the year 2262`)
		}
		p.prelude.Flags, p.prelude.ExpireAt = p.prelude.Flags|protocol.FlagExpireAt, uint64(due.UnixNano()+int64(in.TTL))
	}
	return p, nil
}

// dueTime resolves delay or at. A time in the past is now.
func dueTime(delay *duration, at *moment, now time.Time) (time.Time, error) {
	var wait duration
	switch {
	case delay != nil && at != nil:
		return now, badRequest(`give either "delay" or "at"`)
	case delay != nil:
		wait = *delay
	case at != nil:
		wait = duration(max(0, at.at.Sub(now)))
	}
	return now.Add(time.Duration(wait)), wait.atMost("delay", protocol.MaxDelay)
}

// batchTypes are the names that JSON Lines goes by.
var batchTypes = []string{mediaLines, "application/ndjson", "application/jsonl", "application/x-jsonl", "application/jsonlines", "application/x-jsonlines"}

func isBatch(contentType string) bool {
	media, _, _ := strings.Cut(contentType, ";")
	return slices.Contains(batchTypes, strings.ToLower(strings.TrimSpace(media)))
}

// publish stores the body of a request as one message or, if its type is JSON Lines, each line as a message.
func publish(x *exchange, s *session, in *publishInput) (published, error) {
	p, err := in.check(x.r.Header, x.now())
	if err != nil {
		return published{}, err
	}
	if isBatch(x.r.Header.Get("Content-Type")) {
		body, err := x.readText(maxBatchBytes, "http_batch")
		if err != nil {
			return published{}, err
		}
		messages, err := p.parseLines(x, body)
		if err != nil {
			return published{}, err
		}
		return p.store(x, s, messages)
	}
	return p.storeBody(x, s)
}

// storeBody stores the body of the request as one message.
func (p *publication) storeBody(x *exchange, s *session) (_ published, err error) {
	m := p.defaults
	// Every topic accepts this size, so a shorter body needs no lookup of max_message_bytes.
	limit := int64(1 << 10)
	if size := x.r.ContentLength; size < 0 || size > limit {
		facts, err := s.Publishable(x.publishContext(), p.topic)
		if err != nil {
			return published{}, err
		}
		limit = int64(facts.MaxMessage)
	}
	if m.value, err = x.quota.ReadBody(limit, "max_message_bytes"); err != nil {
		return published{}, err
	}
	if err := m.identify(p.id); err != nil {
		return published{}, err
	}
	return p.store(x, s, []newMessage{m})
}

// batchLines yields the lines of a batch, which end with LF, CRLF or CR. A CR between the tokens of a line that is
// valid as a whole is white space.
func batchLines(body []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for line := range bytes.Lines(body) {
			if line = textfile.TrimLineEnding(line); bytes.IndexByte(line, '\r') < 0 || json.Valid(line) {
				if !yield(line) {
					return
				}
				continue
			}
			for part := range bytes.SplitSeq(line, []byte{'\r'}) {
				if !yield(part) {
					return
				}
			}
		}
	}
}

// parseLine returns the message of a line, and whether the line names its priority.
func parseLine(line []byte) (m client.Message, hasLane bool, err error) {
	object, err := recordjson.ParseLine(line, mediaLines)
	if err == nil {
		err = object.CheckIgnored()
	}
	if err == nil {
		m, err = object.Message()
	}
	return m, object.HasLane(), err
}

// parseLines decodes a JSON Lines body. Each message gets the key, priority and headers of the query as defaults. One
// invalid line refuses the whole batch, so nothing is stored. Copies that decoding makes are reserved in the memory
// budget.
func (p *publication) parseLines(x *exchange, body []byte) ([]newMessage, error) {
	lines := min(max(bytes.Count(body, []byte{'\n'}), bytes.Count(body, []byte{'\r'}))+1, maxBatchLines)
	if err := x.quota.Reserve(lines * lineOverhead); err != nil {
		return nil, err
	}
	messages, number, size := make([]newMessage, 0, lines), 0, 0
	for line := range batchLines(body) {
		number++
		if line = trimJSON(line); len(line) == 0 {
			continue
		}
		if len(messages) == maxBatchLines {
			return nil, tooLarge("messages of a batch", maxBatchLines+1, maxBatchLines, "http_batch_messages")
		}
		// Decoding copies a line that has escapes or base64, so that memory is reserved.
		if bytes.IndexByte(line, '\\') >= 0 || bytes.Contains(line, []byte(`_base64"`)) { // decoding copies it
			if err := x.quota.Reserve(len(line)); err != nil {
				return nil, err
			}
		}
		parsed, hasLane, err := parseLine(line)
		if err != nil {
			return nil, onLine(number, badRequest("%v", err))
		}
		// Start from the defaults of the query, and apply what the line gives.
		m := newMessage{placement: p.defaults.placement, key: parsed.Key, value: parsed.Value, headers: slices.Clip(p.defaults.headers), lane: p.defaults.lane, line: number}
		if m.key == nil {
			m.key = p.defaults.key
		}
		if hasLane {
			m.lane = parsed.Lane.Number()
		}
		for _, h := range parsed.Headers {
			if m.headers, err = withHeader(m.headers, h.Name, h.Value); err != nil {
				return nil, onLine(number, err)
			}
		}
		// With an Idempotency-Key, each line gets an ID from that key and its number, so that a repeated request stores
		// no duplicates.
		if parsed.ID == "" && p.id != "" {
			parsed.ID = recordjson.LineID(p.id, int64(number))
		}
		if err := m.identify(parsed.ID); err != nil {
			return nil, onLine(number, err)
		}
		// Every line gets the query's key and headers, so the messages can be much larger than the body.
		if size += len(m.key) + len(m.headers) + len(m.value); size > maxExpandedBytes {
			return nil, onLine(number, tooLarge("messages of a batch with the key and headers of the query", int64(size), maxExpandedBytes, "http_batch"))
		}
		// A line with headers or an ID has its own copy of the query's headers, which takes memory.
		if len(parsed.Headers) > 0 || m.id != "" {
			if err := x.quota.Reserve(len(m.headers)); err != nil {
				return nil, err
			}
		}
		messages = append(messages, m)
	}
	if len(messages) == 0 {
		return nil, badRequest("the batch has no messages")
	}
	return messages, nil
}

// onLine names the line of a batch that made the whole batch invalid.
func onLine(number int, err error) error {
	if number == 0 || err == nil {
		return err
	}
	p := problemOf(err)
	p.Line, p.Detail = number, fmt.Sprintf("line %d: %s; nothing was stored", number, p.Detail)
	return p
}

type encodedInput struct {
	topicPath
	Key         *string           `json:"key" long:"yes"`
	Value       encodedValue      `json:"value" long:"yes" doc:"The message in base64, padded or not."`
	Text        literal           `json:"text" long:"yes" doc:"Instead of value: the message as a string. Other JSON is stored as it is written."`
	Partition   *uint32           `json:"partition"`
	Delay       *duration         `json:"delay"`
	At          *moment           `json:"at"`
	Priority    string            `json:"priority" enum:"critical,high,normal,low,background"`
	TTL         duration          `json:"ttl"`
	Headers     map[string]string `json:"headers"`
	MaxAttempts *uint16           `json:"max_attempts" doc:"This message's own limit on attempts. It raises only a queue's default limit."`
}

// encodedValue is the value of /publish, where people tend to put plain text.
type encodedValue encoded

// UnmarshalJSON decodes the string.
func (v *encodedValue) UnmarshalJSON(raw []byte) error {
	if err := (*encoded)(v).UnmarshalJSON(raw); err != nil {
		return fmt.Errorf(`%w; to publish it as it is, put it in "text"`, err)
	}
	return nil
}

// schema has no contentEncoding, which would change the type of the field in generated clients.
func (encodedValue) schema(*generator) *schema { return &schema{Type: "string"} }

// publishEncoded publishes one message that is given as a JSON object, with its value in base64 or as text.
func publishEncoded(x *exchange, s *session, in *encodedInput) (published, error) {
	p, err := (&publishInput{topicPath: in.topicPath, Key: in.Key, Partition: in.Partition, Delay: in.Delay, At: in.At, Priority: in.Priority, TTL: in.TTL}).check(x.r.Header, x.now())
	if err != nil {
		return published{}, err
	}
	m := p.defaults
	if m.value, err = eitherForm("text", in.Text, "value", encoded(in.Value)); err != nil {
		return published{}, err
	}
	if m.value == nil {
		return published{}, badRequest(`"value": required, unless "text" is given`)
	}
	for _, name := range slices.Sorted(maps.Keys(in.Headers)) {
		if m.headers, err = withHeader(m.headers, name, []byte(in.Headers[name])); err != nil {
			return published{}, err
		}
	}
	if m.headers, err = withMaxAttempts(m.headers, in.MaxAttempts); err != nil {
		return published{}, err
	}
	if err := m.identify(p.id); err != nil {
		return published{}, err
	}
	return p.store(x, s, []newMessage{m})
}

// partitionBatch is the messages of a request that go to one partition, and what became of them.
type partitionBatch struct {
	partition uint32
	indexes   []int        // into the request's messages, in order
	runs      []encodedRun // all of them, encoded
	level     protocol.Level
	topicID   uint64 // of its first run
	stored    int    // of indexes
	conflicts int    // of stored: answered, but refused for their IDs
	err       error
}

// store appends the messages of a publish. It routes them with the cached description of the topic. If nothing was
// stored and an outdated description may be the reason, it fetches a new one and tries once more.
func (p *publication) store(x *exchange, s *session, messages []newMessage) (published, error) {
	ctx := x.publishContext()
	facts, err := s.Publishable(ctx, p.topic)
	if err != nil {
		return published{}, err
	}
	out, err := p.storeIn(ctx, x, s, facts, messages)
	if err != nil && p.outdated(err) { // nothing was stored
		if facts, err = s.Inspect(ctx, p.topic, true); err == nil {
			out, err = p.storeIn(ctx, x, s, facts, messages)
		}
	}
	return out, err
}

// outdated reports whether a publish may have failed only because the cached description of the topic is old: the topic
// may have been created again, gained partitions or raised its size limit.
func (p *publication) outdated(err error) bool {
	code := problemOf(err).Code
	return code == protocol.UnknownTopic.Name() || code == protocol.UnknownPartition.Name() || code == protocol.TooLarge.Name()
}

// storeIn appends the messages, with the partitions in parallel, and builds the response. After a failure in a
// partition, its later messages are not sent, so they are never stored out of order. It returns an error only if no
// message was stored; otherwise the response has a result for each.
func (p *publication) storeIn(ctx context.Context, x *exchange, s *session, facts native.TopicFacts, messages []newMessage) (published, error) {
	batches, err := p.split(x, facts, messages)
	if err != nil {
		return published{}, err
	}
	// From here on the broker counts the messages that it refuses, so exchange must not report them again.
	x.produced = true
	results, offsets := make([]result, len(messages)), make([]uint64, len(messages))
	// Send the partitions in parallel, and the runs of each partition in order.
	failed := native.Each(len(batches), 1, func(i int) error {
		pb, conflict := &batches[i], error(nil)
		for _, f := range pb.runs {
			r, err := s.Produce(ctx, p.topic, pb.partition, p.level, p.flags, f.frames)
			pb.err = err
			if err != nil {
				pb.fail(f.messages, messages, results)
				return err
			}
			for _, index := range pb.indexes[pb.stored : pb.stored+f.messages] {
				var err error
				// A single message can still fail, if its ID conflicts with a stored one. That does not stop the
				// partition's others.
				results[index], err = p.acknowledged(r, &messages[index], &pb.partition, &offsets[index])
				if err != nil {
					conflict, pb.conflicts = err, pb.conflicts+1
					results[index] = failure(problemOf(conflict))
					results[index].Partition, results[index].Line = &pb.partition, messages[index].line
				}
			}
			pb.topicID = cmp.Or(pb.topicID, r.TopicID)
			pb.level, pb.stored = r.Level, pb.stored+f.messages
		}
		return conflict
	})
	// The response states the lowest durability that any partition reached.
	out, level := published{Results: results}, protocol.LevelQuorum
	for i := range batches {
		out.Count += batches[i].stored - batches[i].conflicts
		if batches[i].stored > 0 {
			out.TopicID = cmp.Or(out.TopicID, id(batches[i].topicID))
			level = min(level, batches[i].level)
		}
	}
	out.Level, out.Failed = level.String(), len(messages)-out.Count
	// A message without a line number is no batch. Its position goes to the top level of the response.
	if messages[0].line == 0 {
		out.Partition, out.Offset, out.Ticket, out.Results = results[0].Partition, results[0].Offset, results[0].Ticket, nil
		out.Duplicate = results[0].Duplicate
	}
	// No message is known to be stored, so the request fails. An error that leaves the outcome open is preferred, because
	// a caller who reads only the code must not conclude that nothing was stored.
	if out.Count == 0 {
		for i := range batches {
			if errors.Is(batches[i].err, protocol.UnknownOutcome) || errors.Is(batches[i].err, protocol.StorageFailed) {
				failed = batches[i].err
			}
		}
		all := problemOf(failed)
		all.Results = out.Results
		// A problem with a rule is a schema violation, and also gets the line of the message that caused it.
		if i := slices.IndexFunc(results, func(r result) bool { return r.Detail == all.Detail }); i >= 0 && all.Rule != "" {
			all.Line = results[i].Line
		}
		return out, all
	}
	return out, nil
}

// acknowledged reads the next message's position from the ACK of a run, and returns its result. It returns an error if
// the message's ID belongs to another message. The result points to partition and position, so that it needs no
// allocation.
func (p *publication) acknowledged(r *native.Run, m *newMessage, partition *uint32, position *uint64) (result, error) {
	at := r.Next(m.endsFrame)
	flags := at.Flags
	*position = at.Base
	if flags&protocol.AckElsewhere != 0 {
		partition = new(at.Partition)
	}
	stored := result{OK: true, Partition: partition, Offset: position, Duplicate: flags&protocol.AckDuplicate != 0}
	if flags&protocol.AckTicket != 0 {
		stored.Offset, stored.Ticket = nil, *position
	}
	if cancelled := flags&protocol.AckCancelled != 0; cancelled || flags&protocol.AckConflict != 0 {
		return result{}, p.conflict(m, stored, cancelled)
	}
	return stored, nil
}

// fail fills in the results after a publish of the partition's next n messages has failed with pb.err. Those messages
// get the error, and the later ones NOT_SENT. If the refusal names the messages at fault, as a schema does, only those
// get the error.
func (pb *partitionBatch) fail(n int, messages []newMessage, results []result) {
	refused := failure(problemOf(pb.err))
	skipped := result{Code: "NOT_SENT", Detail: "an earlier message of the same partition failed"}
	from := 0
	if first, end, ok := schemawire.RefusedRecords(pb.err); ok { // the other messages of the run are not at fault
		from, n, skipped.Detail = int(first), int(end), "another message of the same partition violates the schema"
		if errors.Is(pb.err, protocol.NoDestination) {
			skipped.Detail = "no queue wants another message of the same partition"
		}
	}
	for i, index := range pb.indexes[pb.stored:] {
		results[index] = refused
		if i < from || i >= n {
			results[index] = skipped
		}
		results[index].Partition, results[index].Line = &pb.partition, messages[index].line
	}
}

// split validates each message's partition and size, groups the messages by partition, and encodes each group. Messages
// that may go anywhere all go to one partition, the next in turn. The memory for the encoding is reserved first.
func (p *publication) split(x *exchange, facts native.TopicFacts, messages []newMessage) ([]partitionBatch, error) {
	keyless := facts.NextPartition()
	var batches partitionBatches
	for i := range messages {
		m := &messages[i]
		if err := cmp.Or(p.checkPartition(m, facts), onLine(m.line, m.checkSize(facts))); err != nil {
			return nil, err
		}
		partition, fixed := m.route(facts)
		if !fixed {
			partition = keyless
		}
		batches.add(partition, i)
	}
	if err := x.quota.Reserve(encodedSize(messages)); err != nil {
		return nil, err
	}
	for i := range batches.list {
		pb := &batches.list[i]
		for rest := pb.indexes; len(rest) > 0; {
			run, err := encodeRun(rest, messages, facts)
			if err != nil {
				return nil, onLine(messages[rest[run.messages]].line, err)
			}
			pb.runs, rest = append(pb.runs, run), rest[run.messages:]
		}
	}
	return batches.list, nil
}

// batchLine names the fields of a line besides key, value and headers.
type batchLine struct {
	Lane string `json:"lane,omitzero" enum:"critical,high,normal,low,background" doc:"The priority. In the output of a read, which has an offset, the fields that reading adds are ignored."`
	ID   string `json:"id,omitzero" doc:"The idempotency key of this message."`
}

func describePublish(g *generator, op *operation) {
	describeIDAndHandler(g, op)
	op.RequestBody = &requestBody{Content: map[string]media{
		"*/*":      {},
		mediaLines: {Schema: &schema{Type: "string"}, ItemSchema: g.inputSchema(reflect.TypeFor[batchLine]())},
	}}
}
