package jobs

import (
	"cmp"
	"context"
	"slices"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// flowReaders is how many partitions list their flows at a time. Each reads its backlog for that.
const flowReaders = 4

// OpenFlow is a flow with its unfinished steps in all partitions of a queue.
type OpenFlow struct {
	flow.Open
	Partition uint32 // of the job that Offset or Ticket names
}

// Job returns the address or the ticket of the flow's current job in the queue's topic.
func (f *OpenFlow) Job(topic string) string { return Name(topic, f.Partition, f.Offset, f.Ticket) }

// OpenFlows returns the oldest open flows of a queue after a cursor: up to limit, and at most flow.MaxPage.
func OpenFlows(ctx context.Context, cl *client.Client, view *manage.Availability, topic, queue string, after flow.Cursor, limit int) (flows []OpenFlow, more bool, err error) {
	partitions, err := view.Available(ctx, cl, topic, nil)
	if err != nil {
		return nil, false, err
	}
	limit = min(limit, flow.MaxPage)
	for some := range slices.Chunk(partitions, flowReaders) {
		pages, errs := make([]flow.Page, len(some)), make([]error, len(some))
		concurrent.Range(len(some), len(some), func(i int) {
			errs[i] = raw.Of(cl).Ask(ctx, protocol.OpJobFlows, topic, &flow.List{Partition: some[i], Queue: queue, After: after, Limit: uint32(limit)}, &pages[i])
		})
		if err := cmp.Or(errs...); err != nil {
			return nil, false, err
		}
		for i, page := range pages {
			for _, open := range page.Flows {
				flows = mergeFlow(flows, OpenFlow{open, some[i]})
			}
			more = more || page.More || len(flows) > limit
			flows = flows[:min(len(flows), limit)]
		}
	}
	return flows, more, nil
}

// mergeFlow adds one partition's part of a flow to a sorted list of flows. A flow can have steps in several partitions,
// so if it is already listed, the counts are added up.
func mergeFlow(flows []OpenFlow, f OpenFlow) []OpenFlow {
	i, found := slices.BinarySearchFunc(flows, f, func(a, b OpenFlow) int { return a.Cursor().Compare(b.Cursor()) })
	if !found {
		return slices.Insert(flows, i, f)
	}
	sum := &flows[i]
	if f.Depth > sum.Depth { // the job of the longest chain stands for the flow
		*sum, f = f, *sum
	}
	sum.Jobs += f.Jobs
	sum.Delayed += f.Delayed
	sum.Batches += f.Batches
	return flows
}
