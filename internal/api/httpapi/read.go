package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/internal/api/recordjson"
	"github.com/millrace-mq/millrace/internal/base/plural"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	defaultReadLimit = 100
	maxScanBytes     = 64 << 20  // of log that one request examines
	readCredit       = 256 << 10 // bytes that the broker sends ahead of a request
	heartbeat        = 15 * time.Second
	lastWrite        = time.Second // for a stream's client to take what is being written when the API stops

	// idEachEvent is the number of partitions up to which every event carries the cursor. With more, an event with
	// only the cursor follows each write, because the cursor would be longer than most messages.
	idEachEvent = 32

	headerCursor = "Millrace-Cursor"
	headerMore   = "Millrace-More"
)

type readInput struct {
	topicPath
	partitionChoice
	From     *position `query:"from" doc:"Resolved in each partition. Default: start, or end for an event stream."`
	Cursor   string    `query:"cursor" long:"yes" doc:"Continue after an earlier response, whose Millrace-Cursor header it is. Overrides from."`
	To       *position `query:"to" doc:"Stop before this position."`
	Limit    uint32    `query:"limit" range:"1-10000" doc:"Messages, shared among the partitions that have some. Default: 100."`
	Wait     duration  `query:"wait" doc:"If there is no message, wait this long for one. At most 5m."`
	Key      *string   `query:"key" long:"yes" doc:"Only messages with this key."`
	Contains string    `query:"contains" doc:"Only messages whose value contains this text."`
}

// message names the fields of a message besides key, value and headers.
type message struct {
	Topic     string  `json:"topic"`
	Partition uint32  `json:"partition"`
	Offset    uint64  `json:"offset"`
	Timestamp instant `json:"timestamp" doc:"When the broker appended it."`
	Lane      string  `json:"lane,omitzero" enum:"critical,high,low,background" doc:"The priority, unless it is normal."`
}

func laneText(l protocol.Lane) string {
	if l == protocol.LaneNormal {
		return ""
	}
	return l.String()
}

// withContent is the fields of T followed by a message's key, value and headers.
type withContent[T any] struct {
	fields  T
	content []byte // from recordjson.AppendContent; empty = the message cannot be read
}

// MarshalJSON joins the two parts.
func (w withContent[T]) MarshalJSON() ([]byte, error) {
	text, err := json.Marshal(w.fields)
	if err != nil || len(w.content) == 0 {
		return text, err
	}
	return slices.Concat(text[:len(text)-1], []byte{','}, w.content, []byte{'}'}), nil
}

func (withContent[T]) schema(g *generator) *schema { return g.withContentSchema(reflect.TypeFor[T]()) }

// reader reads the partitions of one request.
//
// scan reads what is stored, one partition at a time, so that memory does not grow with the number of partitions.
// follow then waits on all of them at once.
type reader struct {
	*exchange
	session *session
	in      *readInput
	events  bool

	parts   []readPart
	out     []byte
	count   int  // messages in out
	scanned int  // bytes of frames
	more    bool // stored messages remain after the cursor
}

// readPart is the state of one partition.
type readPart struct {
	number uint32
	next   protocol.Position // an offset after the first subscription
	end    uint64            // where the current scan stops
	quota  int               // messages that it may still add to the response
}

func read(x *exchange, s *session, in *readInput) (sent, error) {
	r := &reader{exchange: x, session: s, in: in, events: strings.Contains(x.r.Header.Get("Accept"), mediaEvents)}
	from := protocol.Start
	if r.events {
		if in.To != nil || in.Limit != 0 || in.Wait != 0 {
			return sent{}, badRequest(`an event stream does not end: leave out "to", "limit" and "wait"`)
		}
		from, in.Cursor = protocol.End, cmp.Or(x.r.Header.Get("Last-Event-ID"), in.Cursor)
	}
	if in.From != nil {
		from = in.From.at(x.now())
	}
	if in.To != nil && in.Wait != 0 {
		return sent{}, badRequest(`give either "to" or "wait"`)
	}
	if err := in.Wait.atMost("wait", maxWait); err != nil {
		return sent{}, err
	}
	if err := r.start(from); err != nil {
		return sent{}, err
	}
	if r.events {
		return sent{}, r.stream()
	}
	return sent{}, r.poll()
}

// start chooses the partitions and where each begins.
func (r *reader) start(from protocol.Position) error {
	if r.in.Cursor != "" {
		from = protocol.Start // of partitions that were added since
	}
	if r.in.Partition != nil {
		r.parts = []readPart{{number: *r.in.Partition, next: from}}
		if err := protocol.ValidTopic(r.in.Topic); err != nil {
			return err
		}
	} else if _, err := r.addPartitions(from); err != nil {
		return err
	}
	if r.in.Cursor == "" {
		return nil
	}
	for i, text := range strings.Split(r.in.Cursor, ".") {
		offset, err := strconv.ParseUint(text, 10, 64)
		if err != nil || i >= len(r.parts) {
			return badRequest("cursor %.100q is not from a read of %s", r.in.Cursor,
				plural.Choose(len(r.parts), "this partition", fmt.Sprintf("these %d partitions", len(r.parts))))
		}
		r.parts[i].next = protocol.At(offset)
	}
	return nil
}

// addPartitions adds the partitions of the topic that the reader does not have yet.
func (r *reader) addPartitions(from protocol.Position) (added bool, err error) {
	ctx, cancel := context.WithTimeout(r.r.Context(), requestTimeout)
	defer cancel()
	facts, err := r.session.Inspect(ctx, r.in.Topic, false)
	for n := uint32(len(r.parts)); n < facts.Partitions; n++ {
		r.parts, added = append(r.parts, readPart{number: n, next: from}), true
	}
	return added, err
}

// appendCursor appends the next offset of each partition, separated by dots.
func (r *reader) appendCursor(dst []byte) []byte {
	for i := range r.parts {
		if i > 0 {
			dst = append(dst, '.')
		}
		dst = strconv.AppendUint(dst, r.parts[i].next.Value, 10)
	}
	return dst
}

// poll answers with JSON Lines.
func (r *reader) poll() error {
	limit := int(cmp.Or(r.in.Limit, defaultReadLimit))
	err := r.scan(limit)
	if err == nil && r.count == 0 && !r.more && r.in.Wait > 0 {
		timer := time.NewTimer(time.Duration(r.in.Wait))
		defer timer.Stop()
		err = r.follow(timer.C, limit, func(expired bool) (bool, error) { return expired || r.count > 0 || r.more, nil })
	}
	if err != nil && r.count == 0 { // otherwise the next request, from the cursor, reports it
		return err
	}
	r.w.Header().Set(headerCursor, string(r.appendCursor(nil)))
	r.w.Header().Set(headerMore, strconv.FormatBool(r.more || err != nil))
	r.send(http.StatusOK, typeLines, r.out)
	return nil
}

// subscribe starts a subscription on every partition, and resolves their positions.
func (r *reader) subscribe(inboxOf func(slot int) *native.Inbox, to *protocol.Position, credit int) ([]*native.Subscription, error) {
	ctx, cancel := context.WithTimeout(r.r.Context(), requestTimeout)
	defer cancel()
	subs := make([]*native.Subscription, len(r.parts))
	return subs, native.Each(len(subs), native.SubscribeShare, func(i int) (err error) {
		p, m := &r.parts[i], protocol.Subscribe{From: r.parts[i].next, Credit: uint64(credit)}
		if to != nil {
			m.HasTo, m.To = true, *to
		}
		var payload []byte
		var reply protocol.SubscribeReply
		subs[i], payload, err = r.session.Subscribe(ctx, r.in.Topic, p.number, inboxOf(i), i, protocol.OpSubscribe,
			func(id uint32) native.Message { m.Subscription = id; return &m })
		if err == nil {
			err = reply.Decode(payload)
		}
		if err == nil {
			p.next, p.end = protocol.At(reply.Start), min(reply.Stop, reply.End)
		}
		return err
	})
}

// scan adds at most limit stored messages to the response.
func (r *reader) scan(limit int) error {
	ctx, cancel := context.WithTimeout(r.r.Context(), requestTimeout)
	defer cancel()
	to := protocol.End
	if r.in.To != nil {
		to = r.in.To.at(r.now())
	}
	return native.Repeat(ctx, func() error {
		subs, err := r.subscribe(func(int) *native.Inbox { return native.NewInbox() }, &to, 0)
		defer native.UnsubscribeAll(subs)
		if err != nil {
			return err
		}
		// The partitions with the least to read come first and leave the rest of their quota to the others.
		backlog := func(s *native.Subscription) uint64 { p := &r.parts[s.Slot]; return p.end - min(p.end, p.next.Value) }
		unread := slices.DeleteFunc(slices.Clone(subs), func(s *native.Subscription) bool { return backlog(s) == 0 })
		slices.SortStableFunc(unread, func(a, b *native.Subscription) int { return cmp.Compare(backlog(a), backlog(b)) })
		r.more = false
		for i, s := range unread {
			p, left := &r.parts[s.Slot], len(unread)-i
			p.quota = (limit - r.count + left - 1) / left
			if err := r.scanPart(ctx, s, p); err != nil {
				return err
			}
			r.more = r.more || backlog(s) > 0
		}
		return nil
	})
}

// full reports whether the response takes nothing more. Each response makes progress, however large a message is.
func (r *reader) full() bool {
	return len(r.out) >= maxReplyBytes || r.scanned >= maxScanBytes || r.count > 0 && r.overBudget()
}

func (r *reader) scanPart(ctx context.Context, s *native.Subscription, p *readPart) error {
	credit := readCredit
	if r.in.Key == nil && r.in.Contains == "" { // a short page needs little of the log
		credit = min(credit, max(16, p.quota)<<10)
	}
	for p.next.Value < p.end && p.quota > 0 && !r.full() {
		s.Credit(credit)
		arrived, err := s.Inbox.Wait(ctx, nil, nil)
		if err != nil {
			return err
		}
		credit = 0
		for i := range arrived {
			if err := r.take(&arrived[i]); err != nil {
				return err
			}
			credit += len(arrived[i].Frames)
		}
	}
	return nil
}

// take adds the selected messages of a delivery to the response and advances the cursor. It stops where the
// partition's quota or the response is exhausted.
func (r *reader) take(d *native.Delivery) error {
	if err := cmp.Or(d.Err, r.checkLogin()); err != nil {
		return err
	}
	p, before := &r.parts[d.Sub.Slot], len(r.out)
	complete := p.quota > 0
	err := d.EachFrame(func(f protocol.Frame) (bool, error) {
		if f.Compressed() {
			if complete = complete && r.scanned < maxScanBytes; !complete { // a delivery may expand a thousandfold
				p.quota = 0
				return false, nil
			}
			r.scanned += f.DecompressedSize()
		}
		prelude, records := f.Prelude(), protocol.Records(f)
		for complete && records.Next() {
			record := &records.Record
			if record.Offset < p.next.Value || record.Offset >= p.end {
				continue
			}
			if complete = p.quota > 0 && len(r.out) < maxReplyBytes; !complete {
				p.quota = 0 // later deliveries must not move the cursor past this message
				break
			}
			p.next.Value = record.Offset + uint64(record.Span)
			if (r.in.Key == nil || record.Key != nil && string(record.Key) == *r.in.Key) && bytes.Contains(record.Value, []byte(r.in.Contains)) {
				r.appendMessage(p, prelude.EffectiveLane(), record)
			}
		}
		if _, end := f.Span(); complete && records.Err() == nil {
			p.next.Value = max(p.next.Value, min(end, p.end))
		}
		return complete, records.Err()
	})
	if err == nil && complete && d.Flags&protocol.DeliverDone != 0 { // compaction may have removed the last offsets
		p.next.Value = max(p.next.Value, p.end)
	}
	r.scanned += len(d.Frames)
	r.charge(len(r.out) - before)
	return err
}

func (r *reader) appendMessage(p *readPart, lane protocol.Lane, record *protocol.Record) {
	if r.events && len(r.parts) <= idEachEvent {
		r.out = append(r.appendCursor(append(r.out, "id: "...)), '\n')
	}
	if r.events {
		r.out = append(r.out, "data: "...)
	}
	r.out = recordjson.AppendLine(r.out, r.in.Topic, p.number, record)
	if lane != protocol.LaneNormal {
		r.out = append(append(append(r.out[:len(r.out)-len("}\n")], `,"lane":"`...), lane.String()...), "\"}\n"...)
	}
	if r.events {
		r.out = append(r.out, '\n')
	}
	r.count++
	p.quota--
}

// follow waits for new messages. It calls step after each group of deliveries and when timer fires, until step says
// that it is done or the API stops. The response takes at most limit messages.
func (r *reader) follow(timer <-chan time.Time, limit int, step func(expired bool) (done bool, err error)) error {
	for pause := time.Millisecond; ; pause = min(2*pause, time.Second) {
		err := r.followOnce(timer, limit, step)
		if err == nil || !native.Transient(err) || r.count > 0 {
			return err
		}
		select {
		case <-time.After(pause):
		case <-timer:
			return err
		case <-r.r.Context().Done():
			return err
		}
	}
}

func (r *reader) followOnce(timer <-chan time.Time, limit int, step func(expired bool) (bool, error)) error {
	in := native.NewInbox()
	subs, err := r.subscribe(func(int) *native.Inbox { return in }, nil, max(1, readCredit/len(r.parts)))
	defer native.UnsubscribeAll(subs)
	if err != nil {
		return err
	}
	for i := range r.parts {
		r.parts[i].end = protocol.NoStop
	}
	for {
		arrived, err := in.Wait(r.r.Context(), timer, r.stopping.Done())
		if err != nil || r.stopping.Err() != nil {
			return err
		}
		for i := range arrived {
			d := &arrived[i]
			p := &r.parts[d.Sub.Slot]
			if p.quota = limit - r.count; r.more {
				break
			}
			if err := r.take(d); err != nil {
				return err
			}
			r.more = p.quota == 0 || r.full()
			d.Sub.Credit(len(d.Frames))
		}
		if done, err := step(arrived == nil); done || err != nil {
			return err
		}
	}
}

// stream answers with server-sent events until the client leaves or the API stops.
func (r *reader) stream() error {
	const limit = 10_000 // messages of one write
	err := r.scan(limit)
	if err != nil && r.count == 0 {
		return err
	}
	r.w.Header()["Content-Type"], r.w.Header()["Cache-Control"] = typeEvents, noStore
	r.w.Header().Set("X-Accel-Buffering", "no") // asks nginx not to buffer the stream
	beat := time.NewTicker(heartbeat)
	defer beat.Stop()
	defer context.AfterFunc(r.stopping, r.hurry)()
	for err == nil || native.Transient(err) {
		if err = r.flush(); err != nil || r.stopping.Err() != nil || r.r.Method == http.MethodHead {
			break
		}
		if r.more {
			err = r.scan(limit)
		} else {
			err = r.follow(beat.C, limit, r.streamStep)
		}
	}
	if err != nil && r.r.Context().Err() == nil {
		text, jsonErr := json.Marshal(problemOf(err))
		r.out = append(append(append(r.out, "event: problem\ndata: "...), text...), "\n\n"...)
		r.options.Log.Debug("event stream ended", "error", errors.Join(err, jsonErr, r.flush()))
	}
	return nil
}

// hurry limits a write to lastWrite, so that a client that does not read cannot use up the time of a shutdown.
func (r *reader) hurry() {
	_ = r.peer.conn.SetWriteDeadline(time.Now().Add(lastWrite)) // fails only on a closed connection, and then so does the write
}

// streamStep writes what follow has collected. It ends follow when the stream has fallen behind or the topic has new
// partitions, which scan then reads.
func (r *reader) streamStep(expired bool) (done bool, err error) {
	if err := r.checkLogin(); err != nil {
		return true, err
	}
	if expired && r.in.Partition == nil {
		r.more, err = r.addPartitions(protocol.Start)
	}
	if err != nil || r.more {
		return true, err
	}
	return false, r.flush()
}

// flush writes the collected events and the cursor. An event with only an id also serves as a heartbeat.
func (r *reader) flush() error {
	if r.count == 0 || len(r.parts) > idEachEvent {
		r.out = append(r.appendCursor(append(r.out, "id: "...)), "\n\n"...)
	}
	if r.allowWrite(len(r.out)); r.stopping.Err() != nil {
		r.hurry()
	}
	_, err := r.w.Write(r.out)
	r.inflight.Add(-r.reserved)
	r.out, r.count, r.scanned, r.reserved = nil, 0, 0, 0
	if err != nil {
		return err
	}
	return http.NewResponseController(r.w).Flush()
}

func describeRead(g *generator, op *operation) {
	each := media{Schema: &schema{Type: "string"}, ItemSchema: withContent[message]{}.schema(g)}
	op.Parameters = append(op.Parameters, parameter{Name: "Last-Event-ID", In: "header", Description: "Resume an event stream.", Schema: &schema{Type: "string"}})
	op.Responses["200"] = &response{
		Description: "One message for each line or event. An event of the type problem carries the error that ends a stream.",
		Content:     map[string]media{mediaLines: each, mediaEvents: each},
		Headers: map[string]parameter{
			headerCursor: {Description: "Pass it as cursor to continue.", Schema: &schema{Type: "string"}},
			headerMore:   {Description: "true if the read stopped at a limit, not at its end.", Schema: &schema{Type: "boolean"}},
		},
	}
}
