package kafka

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
)

// listPartitionReassignments lists none. The replicas that Kafka's clients see are gateways, and stay the same while the
// cluster moves a partition between its nodes.
func (c *conn) listPartitionReassignments(ctx context.Context, _ *kmsg.ListPartitionReassignmentsRequest, r *kmsg.ListPartitionReassignmentsResponse) error {
	_, err := c.broker.mayChange(ctx, protocol.OpClusterStatus, "")
	r.ErrorCode, r.ErrorMessage = accessError(err)
	return nil
}
