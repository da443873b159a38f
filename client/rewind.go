package client

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// Rewind describes a call of [Client.RewindQueue].
type Rewind struct {
	Topic     string
	Queue     string
	To        protocol.Position // resolved in each partition; the zero value is the oldest retained message
	Partition *uint32           // nil = all
	Preview   bool              // report the result without changing anything
}

// Rewound is the result of a rewind in one partition.
type Rewound struct {
	Partition uint32
	From      uint64 // the first offset of the replay
	Messages  uint64 // at most this many finished messages run again
	Waiting   uint64 // the ready and retrying jobs, which start over with all their attempts
	// Truncated means that the replay begins at the oldest retained message, and that earlier ones were removed. It is
	// false if the user may not describe the topic.
	Truncated bool
}

// RewindQueue makes a queue deliver its messages from a position again, through its present filter. If some partitions
// fail, the result has the others, and the error names those for which to repeat the call. See
// docs/applications/events.md.
func (c *Client) RewindQueue(ctx context.Context, r Rewind) ([]Rewound, error) {
	if err := protocol.ValidGroup(r.Queue); err != nil {
		return nil, err
	}
	request := protocol.SubscriptionRewind{Partition: protocol.AllPartitions, Name: r.Queue, To: r.To}
	if r.Partition != nil {
		request.Partition = *r.Partition
	}
	items, err := c.previewRewind(ctx, r.Topic, request)
	if err != nil {
		return nil, err
	}
	starts := c.startsOf(ctx, r.Topic)
	if !r.Preview {
		if items, err = c.cleanup(ctx, protocol.OpSubscriptionRewind, 0, r.Topic, &request); err != nil {
			return nil, err
		}
	}
	var done []Rewound
	for _, it := range items {
		if it.Status == protocol.OK {
			start := starts[it.Partition]
			done = append(done, Rewound{Partition: it.Partition, From: it.Start, Messages: it.Records,
				Waiting: it.Dirty, Truncated: start > 0 && it.Start <= start})
		}
	}
	return done, rewindFailure("the rewind", r.Topic, r.Queue, rpc.FailedItems(items))
}

// previewRewind returns what a rewind would do, and fails unless every partition of the request can be rewound. The
// answer for several partitions has only error codes, so it asks the first failed one again for the reason.
func (c *Client) previewRewind(ctx context.Context, topic string, request protocol.SubscriptionRewind) ([]protocol.CleanupItem, error) {
	items, err := c.cleanup(ctx, protocol.OpSubscriptionRewind, protocol.CleanupPreview, topic, &request)
	if failed := rpc.FailedItems(items); len(failed) > 0 {
		request.Partition = failed[0].Partition
		_, err = c.cleanup(ctx, protocol.OpSubscriptionRewind, protocol.CleanupPreview, topic, &request) // only this gives the reason
		if err == nil {
			err = &protocol.Error{Code: failed[0].Status, Detail: fmt.Sprintf("%s/%d cannot be rewound now, so nothing was changed", topic, request.Partition)}
		}
	}
	return items, err
}

// startsOf returns the first retained offset of each partition, from which RewindQueue tells whether a replay is
// truncated. That is only information, so an error, such as a missing right, gives nil.
func (c *Client) startsOf(ctx context.Context, topic string) map[uint32]uint64 {
	info, err := c.DescribeTopic(ctx, topic)
	if err != nil {
		return nil
	}
	starts := make(map[uint32]uint64)
	for n, p := range info.Partitions {
		starts[uint32(n)] = p.Start
	}
	return starts
}

// rewindFailure returns an error that names the partitions in which an action has failed, or nil if there are none.
func rewindFailure(action, topic, queue string, failed []protocol.CleanupItem) error {
	if len(failed) == 0 {
		return nil
	}
	var numbers []string
	for _, it := range failed {
		numbers = append(numbers, strconv.FormatUint(uint64(it.Partition), 10))
	}
	return &protocol.Error{Code: failed[0].Status, Hint: "repeat it for each of those partitions",
		Detail: fmt.Sprintf("%s of %s of %s is not confirmed in these partitions: %s", action, queue, topic, strings.Join(numbers, ", "))}
}

// RewindWithdrawal describes a call of [Client.WithdrawRewind].
type RewindWithdrawal struct {
	Topic     string
	Queue     string
	Partition *uint32 // nil = all
	Preview   bool    // report the result without changing anything
}

// WithdrawnRewind is the result of withdrawing a rewind in one partition.
type WithdrawnRewind struct {
	Partition uint32
	Waiting   bool   // a rewind was still waiting for running jobs, and will not begin
	Messages  uint64 // the finished jobs that were waiting for their replay, and will not run again
}

// WithdrawRewind ends the rewinds of a queue early. It is safe to repeat. If some partitions fail, the result has the
// others. See docs/applications/events.md.
func (c *Client) WithdrawRewind(ctx context.Context, w RewindWithdrawal) ([]WithdrawnRewind, error) {
	if err := protocol.ValidGroup(w.Queue); err != nil {
		return nil, err
	}
	request := protocol.RewindWithdraw{Partition: protocol.AllPartitions, Name: w.Queue}
	if w.Partition != nil {
		request.Partition = *w.Partition
	}
	var flags uint16
	if w.Preview {
		flags = protocol.CleanupPreview
	}
	items, err := c.cleanup(ctx, protocol.OpRewindWithdraw, flags, w.Topic, &request)
	var done []WithdrawnRewind
	for _, it := range items {
		if it.Status == protocol.OK {
			done = append(done, WithdrawnRewind{Partition: it.Partition, Waiting: it.State == protocol.CleanupQueued, Messages: it.Records})
		}
	}
	if err == nil {
		err = rewindFailure("the withdrawal of the rewind", w.Topic, w.Queue, rpc.FailedItems(items))
	}
	// Improve the error's text only if no partition has succeeded.
	if len(done) == 0 && errors.Is(err, protocol.UnknownSubscription) {
		err = &protocol.Error{Code: protocol.UnknownSubscription, Detail: fmt.Sprintf("topic %s has no queue %q", w.Topic, w.Queue)}
	}
	return done, err
}
