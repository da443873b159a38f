package jobs

import (
	"context"
	"errors"
	"sync"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// KeySearch looks for a key in the partitions of one topic after another.
type KeySearch struct {
	Client *client.Client
	View   *manage.Availability
	Key    string // also the ID of a task, or a MessageId of SQS
	Depth  uint64 // how many of the newest messages of each partition are examined
}

// InPartition returns the matches in one partition. more reports that it stopped at MaxMatches. After an error,
// the matches are those that were found until then.
type InPartition func(partition uint32) (matches []Match, more bool, err error)

// InTopic returns the search of a topic. A partition that View skips fails with the reason, and a topic that was
// deleted meanwhile has no matches. If no message has the key, and the key is the ID of a Python task, that task's job
// is the match.
func (s KeySearch) InTopic(ctx context.Context, topic string) InPartition {
	findTask := sync.OnceValues(func() (*Task, error) {
		// The lookup would wait for the unavailable partitions, because any of them may have a message with that ID.
		if len(s.View.Unavailable(topic)) > 0 {
			return nil, nil
		}
		return FindTask(ctx, s.Client, topic, s.Key)
	})
	return func(n uint32) ([]Match, bool, error) {
		if s.View.Skip(topic, n) {
			return nil, false, s.View.Reason(topic)
		}
		matches, more, err := Search(ctx, s.Client, topic, n, s.Key, s.Depth)
		if err == nil && len(matches) == 0 {
			var task *Task
			task, err = findTask()
			if task != nil && task.Partition == n {
				matches, more, err = Traced(ctx, s.Client, topic, task.Trace())
			}
		}
		if errors.Is(err, protocol.UnknownJob) || errors.Is(err, protocol.UnknownTopic) {
			return nil, false, nil
		}
		return matches, more, err
	}
}

// HidesMessages reports whether a transaction is open in a partition. A search sees neither its messages nor those
// behind it. Call it before the search, so that a transaction which ends in between is not missed.
func (s KeySearch) HidesMessages(ctx context.Context, topic string, partition uint32) bool {
	if s.View.Skip(topic, partition) {
		return false
	}
	open, err := txn.OpenIn(ctx, raw.Of(s.Client), txn.Partition{Topic: topic, Number: partition})
	return err == nil && len(open) > 0 // the search needs the same right and leader, and reports their lack
}
