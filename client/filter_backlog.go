package client

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// FilterBacklog discards the ready and retrying jobs that do not match a queue's filter, and returns their number. With
// dryRun it only counts them. See docs/reference/filters.md for when it is needed.
func (c *Client) FilterBacklog(ctx context.Context, topic, name string, dryRun bool) (filtered uint64, err error) {
	if err := protocol.ValidGroup(name); err != nil {
		return 0, err
	}
	var flags uint16
	if dryRun {
		flags = protocol.CleanupPreview
	}
	items, err := c.cleanup(ctx, protocol.OpBacklogFilter, flags, topic, &protocol.SubscriptionPurge{Partition: protocol.AllPartitions, Name: name})
	for _, it := range items {
		filtered += it.Records
	}
	// Describe the first partition that failed.
	if failed := rpc.FailedItems(items); len(failed) > 0 {
		e := &protocol.Error{Code: failed[0].Status}
		switch e.Code {
		case protocol.UnknownSubscription:
			e.Detail = fmt.Sprintf("topic %s has no queue %q", topic, name)
		case protocol.BadRequest:
			e.Detail, e.Hint = fmt.Sprintf("queue %s of %s has no filter", name, topic), "give it one first"
		default:
			e.Detail = fmt.Sprintf("filtering the backlog of %s of %s failed in %d of %s, first in partition %d",
				name, topic, len(failed), display.Count(len(items), "partition"), failed[0].Partition)
			e.Hint = "repeat it to filter the rest"
		}
		err = e
	}
	return filtered, err
}
