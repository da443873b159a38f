package manage

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// This file finds out why a trim failed in some partitions. The response to a trim of several partitions
// has only an error code for each.

// Limits of one FindTrimFailure.
const (
	maxPartitions = 16
	timeout       = 5 * time.Second
)

// FindTrimFailure previews the trim again in each of the first failed partitions, which changes nothing, and returns the errors
// by partition. It leaves out a partition that does not fail with the same code again.
func FindTrimFailure(ctx context.Context, cl *client.Client, topic string, to protocol.Position, items []protocol.CleanupItem) map[uint32]*protocol.Error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	reasons, asked := map[uint32]*protocol.Error{}, 0
	for _, it := range items {
		if it.Status == protocol.OK {
			continue
		}
		if asked++; asked > maxPartitions || ctx.Err() != nil {
			break
		}
		_, err := cl.TrimTopic(ctx, topic, it.Partition, to, true)
		if e := protocol.AsError(err); e != nil && e.Code == it.Status {
			reasons[it.Partition] = e
		}
	}
	return reasons
}
