package client

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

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
// others. See docs/reference/rewind.md.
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
