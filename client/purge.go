package client

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// PurgeSubscription durably discards a subscription's ready, leased and retrying messages, and returns their number.
// They get no dead letter. If a partition fails, the number is that of the others. See docs/reference/queues.md.
func (c *Client) PurgeSubscription(ctx context.Context, topic, name string) (purged uint64, err error) {
	if err := protocol.ValidGroup(name); err != nil {
		return 0, err
	}
	items, err := c.cleanup(ctx, protocol.OpSubscriptionPurge, 0, topic, &protocol.SubscriptionPurge{Partition: protocol.AllPartitions, Name: name})
	for _, it := range items {
		purged += it.Records
	}
	partitions := len(items)
	if failed := rpc.FailedItems(items); len(failed) > 0 {
		reason := (&protocol.Error{Code: failed[0].Status}).Text()
		e := &protocol.Error{Code: failed[0].Status, Hint: "repeat it to purge the rest",
			Detail: fmt.Sprintf("the purge of %s of %s failed in %d of %s, first in partition %d (%s); %s purged",
				name, topic, len(failed), display.Count(partitions, "partition"), failed[0].Partition, reason, display.Count(purged, "message"))}
		if e.Code == protocol.UnknownSubscription && len(failed) == partitions {
			e.Detail, e.Hint = fmt.Sprintf("topic %s has no queue %q", topic, name), ""
		}
		err = e
	}
	return purged, err
}
