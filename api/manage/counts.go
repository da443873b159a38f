package manage

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// QueueCounts is how many messages of a queue are in each state. It tells apart the outcomes that protocol.QueueCounts
// adds up.
type QueueCounts struct {
	Accepted uint64 `json:"accepted" doc:"Messages since the queue's start; the sum of the other counts."`
	Ready    uint64 `json:"ready"`
	Leased   uint64 `json:"leased"`
	Retrying uint64 `json:"retrying"`
	Acked    uint64 `json:"acked" doc:"Jobs that a worker has finished."`
	Dead     uint64 `json:"dead" doc:"Including dead letters that were redriven or dropped since."`
	Expired  uint64 `json:"expired" doc:"Jobs that outlived their time to live, or that retention or a trim removed."`
	Filtered uint64 `json:"filtered" doc:"Messages that the queue's filter kept out."`

	Cancelled uint64 `json:"cancelled,omitzero"`
	Purged    uint64 `json:"purged,omitzero"`
	Replaced  uint64 `json:"replaced,omitzero" doc:"By a newer job of their key."`
	Skipped   uint64 `json:"skipped,omitzero" doc:"Other messages that did not become jobs, such as aborted ones and copies for another queue."`
}

// outcomesTimeout is short, because the counts are useful without the outcomes.
const outcomesTimeout = 2 * time.Second

// CountsOf returns the counts of a described queue, in all and for each of info.Partitions, with at most one request.
// figures is the queue's activity, or nil. Outcomes for which there is no answer stay in Expired and Filtered.
func CountsOf(ctx context.Context, cl *client.Client, topic string, info *protocol.SubscriptionInfo,
	figures *activity.Figures) (total QueueCounts, byPartition []QueueCounts) {
	var sum settingrules.Outcomes
	if f := figures; f != nil {
		sum = settingrules.Outcomes{Cancelled: f.Cancelled, Purged: f.Purged, Replaced: f.Superseded, Skipped: f.Skipped}
	}
	splitsPartitions := len(info.Partitions) > 0 && sum != settingrules.Outcomes{}
	query := settingrules.OutcomesQuery{ByPartition: true}
	if mayHideOutcomes(info.Counts) && (figures == nil || splitsPartitions) {
		query.Generations = []uint32{info.Generation}
	}
	outcomes := make(map[uint32]settingrules.Outcomes)
	for _, o := range askOutcomes(ctx, cl, topic, query) {
		outcomes[o.Partition] = o
		if figures == nil {
			sum.Add(o)
		}
	}
	for _, p := range info.Partitions {
		byPartition = append(byPartition, splitCounts(p.Counts, outcomes[p.Partition]))
	}
	return splitCounts(info.Counts, sum), byPartition
}

// CountsOfPage is CountsOf for all queues in a page of a list, with at most one request.
func CountsOfPage(ctx context.Context, cl *client.Client, topic string, page []protocol.SubscriptionInfo,
) (counts []QueueCounts) {
	var query settingrules.OutcomesQuery
	for i := range page {
		if mayHideOutcomes(page[i].Counts) {
			query.Generations = append(query.Generations, page[i].Generation)
		}
	}
	outcomes := make(map[uint32]settingrules.Outcomes)
	for _, o := range askOutcomes(ctx, cl, topic, query) {
		outcomes[o.Generation] = o
	}
	for i := range page {
		counts = append(counts, splitCounts(page[i].Counts, outcomes[page[i].Generation]))
	}
	return counts
}

// askOutcomes returns nothing if the query names no queue, or gets no answer.
func askOutcomes(ctx context.Context, cl *client.Client, topic string, query settingrules.OutcomesQuery,
) []settingrules.Outcomes {
	if len(query.Generations) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, outcomesTimeout)
	defer cancel()
	var reply settingrules.OutcomesReply
	if raw.Of(cl).Ask(ctx, protocol.OpQueueOutcomes, topic, &query, &reply) != nil {
		return nil
	}
	return reply.Items
}

func mayHideOutcomes(c protocol.QueueCounts) bool { return c.Expired > 0 || c.Filtered() > 0 }

// splitCounts moves the rare outcomes out of the counts that include them. They were read at another moment than c,
// so no more is moved than c has, which keeps the sum.
func splitCounts(c protocol.QueueCounts, rare settingrules.Outcomes) QueueCounts {
	out := QueueCounts{Accepted: c.Accepted, Ready: c.Ready, Leased: c.Leased, Retrying: c.Retrying,
		Acked: c.Acked, Dead: c.Dead, Expired: c.Expired, Filtered: c.Filtered()}
	take := func(from *uint64, n uint64) uint64 {
		n = min(n, *from)
		*from -= n
		return n
	}
	out.Cancelled = take(&out.Expired, rare.Cancelled)
	out.Purged = take(&out.Expired, rare.Purged)
	out.Replaced = take(&out.Expired, rare.Replaced)
	out.Skipped = take(&out.Filtered, rare.Skipped)
	return out
}
