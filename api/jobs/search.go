package jobs

import (
	"context"
	"iter"
	"regexp"
	"slices"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// Limits of a search in one partition.
const (
	DefaultDepth = 100_000 // newest messages that are examined
	MaxMatches   = 20
)

// Match is a message with the key, and what has become of it.
type Match struct {
	Offset uint64 // protocol.NoStop while it is delayed
	Ticket uint64 // while it is delayed
	At     uint64 // when it was published, or is due; ns since 1970
	Queues []QueueState
}

// QueueState is the state of a message in a queue that has leased or settled it.
type QueueState struct {
	Queue string `json:"queue"`
	State string `json:"state" enum:"ready,leased,retrying,acked,dead,expired,cancelled"`
}

var stateAfter = map[protocol.TraceEventKind]protocol.MessageState{
	protocol.TraceDelivered: protocol.StateLeased, protocol.TraceReleased: protocol.StateReady, protocol.TraceNacked: protocol.StateRetrying,
	protocol.TraceLeaseLost: protocol.StateRetrying, protocol.TraceAcked: protocol.StateAcked, protocol.TraceDying: protocol.StateDead,
	protocol.TraceDead: protocol.StateDead, protocol.TraceExpired: protocol.StateExpired, protocol.TraceSnoozed: protocol.StateRetrying,
	protocol.TraceCancelled: protocol.StateCancelled,
}

// Search finds a key among the newest depth messages of a partition, oldest first, and then among its delayed ones.
// The partition's leader compares the keys. more reports that it stopped at MaxMatches.
//
// A key that nothing has and that looks like a MessageId of SQS is then searched for as one.
func Search(ctx context.Context, cl *client.Client, topic string, partition uint32, key string, depth uint64) (matches []Match, more bool, err error) {
	ask := protocol.Trace{Partition: partition, Kind: protocol.TraceKey, Value: key, From: protocol.Last(depth), To: protocol.End}
	matches, more, err = Traced(ctx, cl, topic, ask)
	if err != nil || len(matches) > 0 || !messageID.MatchString(key) {
		return matches, more, err
	}
	ask.Kind, ask.Name = protocol.TraceHeader, jobwire.SQSIDHeader
	return Traced(ctx, cl, topic, ask)
}

// messageID matches a UUID of version 7.
var messageID = regexp.MustCompile(`^[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}$`)

// Traced returns up to MaxMatches of the messages that a trace selects.
func Traced(ctx context.Context, cl *client.Client, topic string, ask protocol.Trace) (matches []Match, more bool, err error) {
	for events, err := range Histories(ctx, cl, topic, ask) {
		if err != nil || len(matches) == MaxMatches {
			return matches, err == nil, err
		}
		m := Match{Offset: events[0].Offset, Queues: []QueueState{}}
		// A message that is still delayed has no offset, and its events carry its ticket in the field Lease.
		if m.Offset == protocol.NoStop {
			m.Ticket = events[0].Lease
		}
		for i := range events {
			m.apply(&events[i])
		}
		matches = append(matches, m)
	}
	return matches, false, nil
}

// Histories yields the events of each message that a trace selects. An error is yielded last.
func Histories(ctx context.Context, cl *client.Client, topic string, ask protocol.Trace) iter.Seq2[[]protocol.TraceEvent, error] {
	return func(yield func([]protocol.TraceEvent, error) bool) {
		var events []protocol.TraceEvent
		for e, err := range cl.Trace(ctx, topic, ask) {
			// The events of a message stay on one page, so an error does not cut them short.
			if len(events) > 0 && (err != nil || !sameMessage(&events[0], &e)) {
				if !yield(events, nil) {
					return
				}
				events = nil
			}
			if err != nil {
				yield(nil, err)
				return
			}
			events = append(events, e)
		}
		if len(events) > 0 {
			yield(events, nil)
		}
	}
}

// sameMessage reports whether two events are about one message. A delayed message has a ticket and no offset.
func sameMessage(a, b *protocol.TraceEvent) bool {
	return a.Offset == b.Offset && (a.Offset != protocol.NoStop || a.Lease == b.Lease)
}

// apply updates the match with the next event of its message's trace.
func (m *Match) apply(e *protocol.TraceEvent) {
	switch e.Kind {
	case protocol.TraceScheduled, protocol.TraceMoved:
		m.At = e.Until
	case protocol.TracePublished, protocol.TraceFired:
		m.At = e.At
	}
	if state, changes := stateAfter[e.Kind]; changes && e.Subscription != "" {
		m.Queues = slices.DeleteFunc(m.Queues, func(q QueueState) bool { return q.Queue == e.Subscription })
		m.Queues = append(m.Queues, QueueState{e.Subscription, state.String()})
	}
}
