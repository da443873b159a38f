package flow

import (
	"errors"
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// HeaderEmitter names the job that emitted an event, as Emitter writes it. Only traces read it.
const HeaderEmitter = "x-emitted-by"

// OwnEvents is the Setting of the refusal of an event that would return to the queue which emits it.
const OwnEvents = "match"

// The reasons of trace events.
const (
	reasonEmitter = "emitted by "
	reasonEmitted = "emitted "
)

// maxNamedTargets bounds the partitions that the trace of an ack names.
const maxNamedTargets = 3

// smallestLimit is the lowest max_message_bytes that a topic can have. Events up to that size need no look-up.
var smallestLimit = int(protocol.SettingMaxMessageBytes.Spec().Min)

// Emitter returns the value of HeaderEmitter. It has the queue, because several can answer the same message.
func Emitter(job protocol.Address, queue string) string { return job.String() + " " + queue }

// encodeEvents completes the transaction r with the messages that a job emits when it is acked, and returns its bytes.
// Events begin no flow, so the transaction has no Ending.
func (b *builder) encodeEvents(r txn.Request, events []Step, route Router) ([]byte, error) {
	if err := CheckSteps(uint64(len(events))); err != nil {
		return nil, err
	}
	encoded, err := b.encodeEventsOf([]byte(Emitter(b.job, b.queue)), r, events, route)
	if errors.Is(err, protocol.TooLarge) { // the events matter more than their trace, and may fit without it
		return b.encodeEventsOf(nil, r, events, route)
	}
	return encoded, err
}

// encodeEventsOf is encodeEvents with this value of HeaderEmitter; nil = without the header.
func (b *builder) encodeEventsOf(emitter []byte, r txn.Request, events []Step, route Router) ([]byte, error) {
	var outputs txn.Builder
	for i := range events {
		if err := b.addEvent(&outputs, &events[i], emitter, route); err != nil {
			return nil, Named(eventName(i), err)
		}
	}
	r.Outputs = outputs.Outputs()
	return r.Encode()
}

// addEvent adds a message that a job emits to the transaction. Unlike a step, it is not addressed to a queue.
func (b *builder) addEvent(outputs *txn.Builder, event *Step, emitter []byte, route Router) (err error) {
	if event.Queue != "" {
		return &protocol.Error{Code: protocol.BadRequest, Detail: "an event names no queue; it goes to every queue that wants it"}
	}
	if event.target, err = b.targetOf(event, route); err != nil {
		return err
	}
	headers, err := b.eventHeaders(event, emitter)
	if err != nil {
		return err
	}
	return outputs.Add(event.target, event.Prelude, event.Key, event.Value, headers)
}

// eventHeaders returns the event's headers with HeaderEmitter, unless emitter is nil or there is no room for it: the event
// matters more than its trace. One that the handler has copied from its job is always dropped, as it names the wrong job.
func (b *builder) eventHeaders(event *Step, emitter []byte) (_ protocol.Headers, err error) {
	b.headers = b.headers[:0]
	for name, value, rest, ok := event.Headers.Next(); ok && err == nil; name, value, rest, ok = rest.Next() {
		if string(name) != HeaderEmitter {
			b.headers, err = b.headers.Append(string(name), value)
		}
	}
	if err != nil || emitter == nil {
		return b.headers, err
	}
	traced, err := b.headers.Append(HeaderEmitter, emitter)
	if err != nil { // the headers are full
		return b.headers, nil
	}
	size := len(event.Key) + len(traced) + len(event.Value)
	if size > smallestLimit {
		limit, err := b.limit(event.target.Topic)
		if err != nil || size > int(limit) {
			return b.headers, err
		}
	}
	b.headers = traced
	return traced, nil
}

func eventName(index int) string { return fmt.Sprintf("event %d", index+1) }

// EventReason is what the trace shows for the publication of an emitted event. It is empty for other messages.
func EventReason(headers protocol.Headers) string {
	text, _ := headers.Get(HeaderEmitter)
	address, queue, _ := strings.Cut(string(text), " ")
	job, err := protocol.ParseAddress(address)
	if err != nil { // any publisher can set the header
		return ""
	}
	return reasonEmitter + job.String() + ", in queue " + queue
}

// EmittedReason is what the trace shows for an ack whose transaction has these outputs, such as "emitted 2 events to
// sales/0 audit/1". The events get their offsets later. It is empty unless the outputs are emitted events.
func EmittedReason(outputs []txn.Output) string {
	if len(outputs) == 0 || len(outputs[0].Frames) == 0 {
		return ""
	}
	first, _ := txn.CutFrame(outputs[0].Frames)
	if records := protocol.Records(first); !records.Next() || EventReason(records.Record.Headers) == "" {
		return ""
	}
	reason := reasonEmitted + display.Count(Messages(outputs...), "event") + " to"
	if len(outputs) > maxNamedTargets {
		return fmt.Sprintf("%s %d partitions", reason, len(outputs))
	}
	for _, s := range outputs {
		reason += fmt.Sprintf(" %s/%d", s.Target.Topic, s.Target.Partition)
	}
	return reason
}

// EmittedTo returns the partitions that EmittedReason has put into a trace event, as addresses without an offset.
func EmittedTo(e *protocol.TraceEvent) (partitions []protocol.Address) {
	if e.Kind != protocol.TraceAcked || !strings.HasPrefix(e.Reason, reasonEmitted) {
		return nil
	}
	_, list, _ := strings.Cut(e.Reason, " to ")
	for name := range strings.FieldsSeq(list) {
		if partition, err := protocol.ParseAddress(name + "@0"); err == nil {
			partitions = append(partitions, partition)
		}
	}
	return partitions
}
