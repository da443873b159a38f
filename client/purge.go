package client

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// PurgeSubscription durably settles a subscription's ready, leased and retrying messages in all partitions, and returns
// their number. They count as expired, get no dead letter, and stay in the topic and in other subscriptions. Settling
// one of them later fails with protocol.LeaseLost. Delayed messages that are not due yet are kept, and so are
// messages that are published after the call has reached the broker.
//
// Errors: protocol.UnknownTopic, protocol.UnknownSubscription; protocol.UnknownOutcome; the code of the first partition
// that failed, with the number purged in the others.
// The request is not repeated after an unknown outcome, because that would also purge newer messages.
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
