package record

import (
	"fmt"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// Timeline formats the history of one message, one line per event:
//
//	 0.000s  PUBLISHED                  batch of 12
//	+0.118s  DELIVERED   mailer/w-1     attempt 1, lease 30s
//	+30.12s  LEASE LOST  mailer/w-1     again in 1s
//	+31.13s  DELIVERED   mailer/w-2     attempt 2, lease 30s
//	+31.16s  ACKED       mailer/w-2     total 31.16s, work 0.03s
//
// The first column counts from the first event whose time is known.
func Timeline(topic string, partition uint32, events []protocol.TraceEvent) string {
	t := timeline{topic: topic, partition: partition, delivered: map[string]uint64{}}
	table := cli.NewTextTable()
	for i := range events {
		e := &events[i]
		if t.start == 0 {
			t.start = e.At
		}
		note := t.note(e)
		t.see(e)
		table.Add([]string{t.when(e), strings.ReplaceAll(e.Kind.String(), "_", " "), who(e), note})
	}
	return table.String()
}

// timeline is the state accumulated from earlier events.
type timeline struct {
	topic     string
	partition uint32
	start     uint64            // time of the first event
	published uint64            // when the message came into the stream
	due       uint64            // when it was due, of a scheduled one
	delivered map[string]uint64 // when it was last handed to a consumer, by subscription
}

// see remembers the times from an event that the notes of later events measure from: when the message was published,
// was due, and was last delivered.
func (t *timeline) see(e *protocol.TraceEvent) {
	switch e.Kind {
	case protocol.TracePublished, protocol.TraceFired:
		t.published = e.At
	case protocol.TraceScheduled, protocol.TraceMoved:
		t.due = e.Until
	case protocol.TraceDelivered:
		t.delivered[e.Subscription] = e.At
	}
}

// when returns the first column of a timeline: the time of an event since the first event, or "" if it is unknown.
func (t *timeline) when(e *protocol.TraceEvent) string {
	switch {
	case e.At == 0:
		return "" // the event has no known time
	case e.At == t.start:
		return " 0.000s"
	}
	return "+" + seconds(span(t.start, e.At))
}

// seconds writes a time with four digits or more: 0.118s, 30.12s, 2h5m.
func seconds(d time.Duration) string {
	switch {
	case d < 10*time.Second:
		return fmt.Sprintf("%.3fs", d.Seconds())
	case d < 2*time.Minute:
		return fmt.Sprintf("%.2fs", d.Seconds())
	}
	return cli.HumanSpan(d)
}

// span returns the duration between two timestamps, or 0 if one is unknown or they are reversed.
func span(from, to uint64) time.Duration {
	if from == 0 || to < from || to-from > 1<<63-1 {
		return 0
	}
	return time.Duration(to - from)
}

// pause returns the delay that an event announces, such as a lease or a backoff. The event's time differs slightly from
// the time at which the delay was computed, so the result is rounded to 10 ms, and 500ms is not shown as 499.8ms.
func pause(e *protocol.TraceEvent) string {
	d := span(e.At, e.Until)
	if near := d.Round(10 * time.Millisecond); near > 0 {
		d = near
	}
	return cli.HumanSpan(d)
}

// who returns the timeline's column for who caused an event: the queue and the worker, as mailer/w-1, or whichever of
// the two is known.
func who(e *protocol.TraceEvent) string {
	if e.Subscription != "" && e.Actor != "" {
		return e.Subscription + "/" + e.Actor
	}
	return e.Subscription + e.Actor
}

// note returns the last column of a timeline, the details of an event. First come those of its kind, such as a ticket
// or an attempt, and then the first line of its reason. Last are the durations: until the message expires or is
// retried, or for a final event, the total since publishing and the time in the worker.
func (t *timeline) note(e *protocol.TraceEvent) string {
	var parts []string
	say := func(format string, args ...any) { parts = append(parts, fmt.Sprintf(format, args...)) }
	again := func() {
		if e.Until != 0 {
			say("again in %s", pause(e))
		}
	}
	switch e.Kind {
	case protocol.TraceScheduled, protocol.TraceMoved:
		say("%s", protocol.Ticket{Topic: t.topic, Partition: t.partition, Index: e.Lease})
		if e.At == 0 {
			say("due at %s", RFC3339(e.Until))
		} else {
			say("due in %s", cli.HumanSpan(span(e.At, e.Until)))
		}
	case protocol.TraceCancelled:
		// A cancellation without a queue is that of a delayed message, which has a ticket.
		if e.Subscription == "" {
			say("%s", protocol.Ticket{Topic: t.topic, Partition: t.partition, Index: e.Lease})
		}
	case protocol.TraceFired:
		say("%s", protocol.Ticket{Topic: t.topic, Partition: t.partition, Index: e.Lease})
		// A message that fired before its due time was rescheduled, which a trace by address does not show.
		if t.due != 0 && e.At >= t.due {
			say("%s after it was due", cli.HumanSpan(span(t.due, e.At)))
		}
	case protocol.TraceDelivered:
		say("attempt %d", e.Attempt)
		say("lease %s", pause(e))
	case protocol.TraceExtended:
		if e.Reason != "" {
			// The reason of an extension says how many times the lease was extended.
			say("%s", e.Reason)
		}
		say("lease %s more", pause(e))
	case protocol.TraceReleased:
		// A release with a reason is an operator's retry, which does not refund the attempt.
		if e.Reason == "" {
			say("the attempt does not count")
		}
	case protocol.TraceSnoozed:
		say("the attempt does not count")
	case protocol.TraceFiltered:
		say("it did not match the queue's filter")
	case protocol.TraceRedriven:
		say("back from the dead letters")
	case protocol.TraceRetained:
		say("%s", retained(e))
	}
	if e.Reason != "" && e.Kind != protocol.TraceExtended {
		say("%s", headLine(e.Reason))
	}
	switch e.Kind {
	case protocol.TracePublished, protocol.TraceFired:
		if e.Until != 0 {
			say("expires in %s", cli.HumanSpan(span(e.At, e.Until)))
		}
	case protocol.TraceNacked, protocol.TraceLeaseLost, protocol.TraceSnoozed:
		again()
	case protocol.TraceAcked, protocol.TraceDead, protocol.TraceExpired:
		if t.published != 0 {
			say("total %s", seconds(span(t.published, e.At)))
		}
		if from := t.delivered[e.Subscription]; from != 0 && e.Kind == protocol.TraceAcked {
			say("work %s", seconds(span(from, e.At)))
		}
	}
	return strings.Join(parts, ", ")
}

// headLine is the meaningful line of a reason; the rest, the stack of a panic for instance, is for JSON.
func headLine(text string) string {
	line := display.ErrorLine(text)
	if line != strings.TrimSpace(text) {
		line += "…"
	}
	return line
}

// retained says until when a message is kept.
func retained(e *protocol.TraceEvent) string {
	if e.Until == 0 {
		return "forever"
	}
	return "until " + RFC3339(e.Until)
}
