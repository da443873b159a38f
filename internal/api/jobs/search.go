package jobs

import (
	"context"
	"regexp"
	"slices"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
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
	for e, err := range cl.Trace(ctx, topic, ask) {
		if err != nil {
			return matches, false, err
		}
		next := Match{Offset: e.Offset, Queues: []QueueState{}}
		if e.Offset == protocol.NoStop {
			next.Ticket = e.Lease
		}
		if n := len(matches); n == 0 || matches[n-1].Offset != next.Offset || matches[n-1].Ticket != next.Ticket {
			if n == MaxMatches {
				return matches, true, nil
			}
			matches = append(matches, next)
		}
		matches[len(matches)-1].apply(&e)
	}
	return matches, false, nil
}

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
