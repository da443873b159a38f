package settingrules

import (
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/match"
)

// backlogWait bounds how long a warning can delay the answer to a queue's creation.
const backlogWait = 2 * time.Second

// BacklogMeter is a *client.Client.
type BacklogMeter interface {
	Backlog(ctx context.Context, topic string) (protocol.Backlog, error)
}

// FullWarning returns a warning if a new queue starts with so many stored messages that it fills a partition's
// max_backlog, which gets publishes refused. It asks the broker through meter. The result is empty otherwise, and also
// if the broker does not answer soon.
func FullWarning(ctx context.Context, meter BacklogMeter, topic string, created *protocol.SubscriptionSpec) string {
	if created.From.Kind != protocol.PositionStart { // with any other start, stored messages do not count
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, backlogWait)
	defer cancel()
	b, err := meter.Backlog(ctx, topic)
	if err != nil || b.Full == 0 || b.Subscription != created.Name {
		return ""
	}
	return fmt.Sprintf("queue %s starts with %s in %s/%d, where max_backlog allows %d, so publishes are refused until it catches up; "+
		"to avoid that, remove it and create it again from a time, which replays stored messages without counting them "+
		"(--from 1970-01-01T00:00Z), or from the end, which skips them (--from end)",
		created.Name, display.Count(b.Largest, "message"), topic, b.Partition, b.Share)
}

// NamedStart returns the start of a new queue as a request carries it if the user has chosen it. protocol.Start is also
// the zero value, so a value that positions of its kind do not otherwise use tells it from the default.
func NamedStart(from protocol.Position) protocol.Position {
	if from.Kind == protocol.PositionStart {
		from.Value = 1
	}
	return from
}

// NamesStart reports whether the request for a new queue says where it starts.
func NamesStart(spec *protocol.SubscriptionSpec) bool { return spec.From != protocol.Start }

// SuccessorNotice tells the user if a queue starts where a removed one of its name has ended, because the request names
// no start. It is empty otherwise.
func SuccessorNotice(topic string, requested, created *protocol.SubscriptionSpec) string {
	if NamesStart(requested) || created.From.Kind != protocol.PositionTime {
		return ""
	}
	return fmt.Sprintf("queue %s starts at %s, when an earlier queue of that name was removed; to run older messages again: millrace queues rewind %s %s --to start",
		created.Name, created.From, topic, display.ShellWord(created.Name))
}

// RewindAdvice tells the user how to get the messages that a queue's earlier filter kept out, if the new filter would
// accept more. A change of filter does not bring them back by itself. The result is empty if the new filter accepts
// nothing more.
func RewindAdvice(topic string, before *protocol.SubscriptionInfo, filter string) string {
	takesMore := match.Narrows(filter, before.Spec.Match)
	if !takesMore {
		return ""
	}
	return fmt.Sprintf("messages that were already filtered stay out of %s; to get them, and the finished jobs again: millrace queues rewind %s %s --to %s",
		before.Spec.Name, topic, display.ShellWord(before.Spec.Name), ownStart(before))
}

// ownStart returns the value of --to that rewinds a queue to its first message, and no further. A queue that began at
// the end is rewound to the time of its creation. One that began with the last N messages has a different start in each
// partition, so with several partitions the result is an instruction.
func ownStart(queue *protocol.SubscriptionInfo) string {
	switch from := queue.Spec.From; {
	case from.Kind == protocol.PositionEnd:
		return protocol.Since(time.Unix(0, int64(queue.Created))).String()
	case from.Kind != protocol.PositionLast:
		return from.String()
	case len(queue.Partitions) == 1:
		return protocol.At(queue.Partitions[0].Start).String()
	}
	return "START --partition N, for each partition and its start in queues show"
}
