package kafka

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
)

// listPartitionReassignments serves ListPartitionReassignments with an empty list, after checking the user's right. The
// replicas that Kafka clients see are gateways, which stay the same while the cluster moves a partition between its
// nodes.
func (c *conn) listPartitionReassignments(ctx context.Context, _ *kmsg.ListPartitionReassignmentsRequest, r *kmsg.ListPartitionReassignmentsResponse) error {
	err := c.broker.mayRequest(ctx, protocol.OpClusterStatus, "")
	r.ErrorCode, r.ErrorMessage = accessError(err)
	return nil
}
