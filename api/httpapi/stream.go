package httpapi

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/httplimit"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	heartbeat      = 15 * time.Second
	reconnectDelay = time.Second
	lastWrite      = time.Second // for a stream's client to take what is being written when the API stops
	streamLimit    = 10_000      // messages of one write

	// idEachEvent is the number of partitions up to which every event carries the cursor. With more, a cursor event
	// follows each write, because the cursor would be longer than most messages.
	idEachEvent = 32

	// An event id is a cursor, topicMark and the topic's ID; or timeMark and a time in ns, before a cursor is known.
	topicMark = "~"
	timeMark  = "@"

	// Types of events. Messages have none, so they alone reach onmessage.
	eventCursor  = "cursor"
	eventReset   = "reset"
	eventProblem = "problem"
)

var errRecreated = &problem{Title: http.StatusText(http.StatusServiceUnavailable), Status: http.StatusServiceUnavailable,
	Code: protocol.UnknownTopic.Name(), Detail: "the topic was deleted and created again", Retriable: true}

// wantsEvents reports whether the request asks for an event stream.
func (x *exchange) wantsEvents() bool {
	return x.r.Pattern == "GET /v1/topics/{topic}/messages" && strings.Contains(x.r.Header.Get("Accept"), mediaEvents)
}

// isTemporary reports whether an error can pass without a change to the request or its credentials.
func (p *problem) isTemporary() bool {
	return p.Status == http.StatusTooManyRequests || p.Status >= 500 && p.Status != http.StatusNotImplemented
}

func (x *exchange) setEventHeaders() {
	h := x.w.Header()
	h["Content-Type"], h["Cache-Control"] = typeEvents, noStore
	h.Set("X-Accel-Buffering", "no") // asks nginx not to buffer the stream
}

// setLineHeaders is setEventHeaders for a stream of JSON Lines.
func (x *exchange) setLineHeaders() {
	x.setEventHeaders()
	x.w.Header()["Content-Type"] = typeLines
}

// postponeStream answers a request for a stream that cannot start now. The status is 200, because any other ends an
// EventSource for good. A client without a cursor is told the time to start at, so that the delay skips nothing.
func (x *exchange) postponeStream(p *problem, asked time.Time) {
	query, from := x.r.URL.Query(), position{parsed: protocol.End}
	valid := !query.Has("from") || setQuery(reflect.ValueOf(&from).Elem(), query.Get("from")) == nil
	start := from.at(asked)
	if start == protocol.End {
		start = protocol.Since(asked)
	}
	var text []byte
	// Send the start time as the event's ID only if the client has no cursor yet.
	if valid && start.Kind == protocol.PositionTime && x.r.Header.Get("Last-Event-ID") == "" && query.Get("cursor") == "" {
		text = fmt.Appendf(text, "id: %s%d\n", timeMark, start.Value)
	}
	x.setEventHeaders()
	x.send(http.StatusOK, typeEvents, appendProblem(text, p))
}

// appendProblem appends the last event of a connection.
func appendProblem(dst []byte, p *problem) []byte {
	last := *p
	last.Retriable = p.isTemporary()
	text, _ := json.Marshal(last) // it has only strings and numbers
	return fmt.Appendf(dst, "retry: %d\nevent: %s\ndata: %s\n\n", reconnectDelay.Milliseconds(), eventProblem, text)
}

// stream answers with server-sent events until the client leaves, the API stops or an error occurs. It alternates
// between scan, while stored messages remain, and follow, once it has caught up. After the response has begun, an error
// can only be sent as a last event.
func (r *reader) stream(from protocol.Position) error {
	asked := r.now()
	// The first event gives the cursor, so that a client can reconnect without a gap before it has seen any message.
	r.opening = eventCursor
	err := r.start(from)
	if err == nil {
		err = r.scan(streamLimit)
	}
	// The start has failed before any message. A temporary problem postpones the stream, and any other is a normal error
	// response.
	if err != nil && r.count == 0 {
		if p := problemOf(err); p.isTemporary() {
			r.postponeStream(p, asked)
			return nil
		}
		return err
	}
	r.setEventHeaders()
	beat := time.NewTicker(heartbeat)
	defer beat.Stop()
	defer context.AfterFunc(r.stopping, r.limitLastWrite)()
	// Send what has been collected, and then read more. A transient error does not end the stream.
	for err == nil || native.Transient(err) {
		if err = r.flush(); err != nil || r.stopping.Err() != nil || r.r.Method == http.MethodHead {
			return nil
		}
		if r.more {
			err = r.scan(streamLimit)
		} else {
			err = r.follow(beat.C, streamLimit, r.streamStep)
		}
		// New messages were dropped for lack of memory. They are stored, so scan can wait for room and read them.
		if _, dropped := errors.AsType[httplimit.NoRoom](err); dropped {
			r.more, err = true, nil
		}
	}
	// Send the cursor and the error as last events, unless the client has gone. A logout also ends the request's
	// context, but its client is still there.
	if ended := r.checkLogin(); ended != nil || r.r.Context().Err() == nil {
		err = cmp.Or(ended, err)
		r.appendPosition()
		r.out.text = appendProblem(r.out.text, problemOf(err))
		r.options.Log.Debug("event stream ended", "error", errors.Join(err, r.flush()))
	}
	return nil
}

// topicID asks for the ID of the topic, which changes when the topic is deleted and created again.
func (r *reader) topicID() (id uint64, err error) {
	ctx, cancel := context.WithTimeout(r.r.Context(), requestTimeout)
	defer cancel()
	var info protocol.TopicInfo
	payload, err := r.session.Ask(ctx, protocol.OpTopicDescribe, protocol.DescribeIdentity, r.in.Topic, nil)
	if err == nil {
		err = info.Decode(payload)
	}
	return info.ID, err
}

// identify learns the ID of the topic, and returns the offsets of a cursor if they belong to that topic. A stream
// whose cursor belongs to a deleted topic starts again; any other read is refused.
func (r *reader) identify(cursor string) (offsets string, err error) {
	offsets, mark, marked := strings.Cut(cursor, topicMark)
	// marked means that the cursor names the ID of its topic. A page without one has nothing to compare.
	if !marked && !r.events {
		return offsets, nil
	}
	was, err := strconv.ParseUint(mark, 10, 64)
	if marked && err != nil {
		return "", badRequest("cursor %.100q is not from a read", cursor)
	}
	if r.topic, err = r.topicID(); err != nil {
		return "", err
	}
	switch {
	case !marked || was == r.topic:
		return offsets, nil
	case !r.events:
		return "", refuse(http.StatusRequestedRangeNotSatisfiable, protocol.OffsetOutOfRange, "the cursor is from before the topic was deleted and created again")
	}
	// The first event tells the client that the stream has started again.
	r.opening = eventReset
	return "", nil
}

// confirmTopic checks, after subscribing, that the topic has not been deleted and created again, because the cursor
// would then refer to the wrong messages. subscribed is the result of subscribing. An offset or partition that does not
// exist can have the same cause, so those errors are checked too.
func (r *reader) confirmTopic(subscribed error) error {
	if r.topic == 0 || subscribed != nil && !errors.Is(subscribed, protocol.OffsetOutOfRange) && !errors.Is(subscribed, protocol.UnknownPartition) {
		return subscribed
	}
	id, err := r.topicID()
	if err == nil && id != r.topic {
		return errRecreated
	}
	return cmp.Or(err, subscribed)
}

// appendID appends the id field of an event.
func (r *reader) appendID() {
	r.out.text = r.appendCursor(append(r.out.text, "id: "...))
	r.out.text = strconv.AppendUint(append(r.out.text, topicMark...), r.topic, 10)
	r.out.text = append(r.out.text, '\n')
	for i := range r.parts {
		r.parts[i].announced = r.parts[i].next
	}
}

// appendCursorEvent appends an event that carries only the id. It needs data, or some clients ignore the id.
func (r *reader) appendCursorEvent(kind string) {
	r.appendID()
	r.out.text = fmt.Appendf(r.out.text, "event: %s\ndata: {}\n\n", kind)
}

// appendOpening starts the stream once its positions are resolved. The cursor precedes every message, because a
// reconnect without one would resolve the positions again.
func (r *reader) appendOpening() {
	if r.opening != "" {
		r.out.text = fmt.Appendf(r.out.text, "retry: %d\n", reconnectDelay.Milliseconds())
		r.appendCursorEvent(r.opening)
		r.opening = ""
	}
}

// appendPosition appends a cursor event if the client's last id is behind.
func (r *reader) appendPosition() {
	for i := range r.parts {
		if p := &r.parts[i]; p.next.Kind == protocol.PositionOffset && p.next != p.announced {
			r.appendCursorEvent(eventCursor)
			return
		}
	}
}

// limitLastWrite limits a write to lastWrite, so that a client that does not read cannot use up the time of a shutdown.
func (x *exchange) limitLastWrite() {
	_ = x.peer.conn.SetWriteDeadline(time.Now().Add(lastWrite)) // fails only on a closed connection, and then so does the write
}

// streamStep writes what follow has collected. It ends follow when the stream has fallen behind or the topic has new
// partitions, which scan then reads.
func (r *reader) streamStep(expired bool) (done bool, err error) {
	if err := r.checkLogin(); err != nil {
		return true, err
	}
	// expired is the heartbeat's tick, at which a stream of all partitions looks for new ones.
	if expired && r.in.Partition == nil {
		r.more, err = r.addPartitions(protocol.Start)
	}
	if err != nil || r.more {
		return true, err
	}
	return false, r.flush()
}

// flush writes the collected events and the cursor, or a comment as a heartbeat.
func (r *reader) flush() error {
	r.appendPosition()
	if r.out.size() == 0 {
		r.out.text = append(r.out.text, ":\n\n"...)
	}
	err := r.transmit(r.out.size(), r.out.writeTo)
	r.out, r.count, r.scanned, r.overBudget = messageLines{}, 0, 0, false
	r.account()
	return err
}
