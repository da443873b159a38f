package manage

import (
	"context"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/activity"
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

// HasRareOutcomes reports whether a message was cancelled, purged, replaced or skipped.
func (c *QueueCounts) HasRareOutcomes() bool { return c.Cancelled+c.Purged+c.Replaced+c.Skipped > 0 }

// CountsOf returns the counts of a described queue, in all and for each of info.Partitions. figures is the queue's
// activity, or nil to have it requested if it matters. Outcomes for which there is no answer stay in Expired and
// Filtered.
func CountsOf(ctx context.Context, cl *client.Client, topic string, info *protocol.SubscriptionInfo,
	figures *activity.Figures) (total QueueCounts, byPartition []QueueCounts) {
	if figures == nil && mayHideOutcomes(info.Counts) {
		var q activity.Queue
		name := protocol.SubscriptionName{Name: info.Spec.Name}
		if raw.Of(cl).Ask(ctx, protocol.OpSubscriptionActivity, topic, &name, &q) == nil {
			figures = &q.Figures
		}
	}
	var rare *settingrules.QueueContent
	if f := figures; f != nil {
		rare = &settingrules.QueueContent{Cancelled: f.Cancelled, Purged: f.Purged,
			Replaced: f.Superseded, Skipped: f.Skipped}
	}
	total = splitCounts(info.Counts, rare)

	contents := make([]*settingrules.QueueContent, len(info.Partitions))
	if total.HasRareOutcomes() {
		contents = askContents(ctx, cl, topic, info.Spec.Name, info.Partitions)
	}
	for i, p := range info.Partitions {
		byPartition = append(byPartition, splitCounts(p.Counts, contents[i]))
	}
	return total, byPartition
}

func mayHideOutcomes(c protocol.QueueCounts) bool { return c.Expired > 0 || c.Filtered() > 0 }

// splitCounts moves the rare outcomes out of the counts that include them. rare may be nil. It was read at another
// moment than c, so no more is moved than c has, which keeps the sum.
func splitCounts(c protocol.QueueCounts, rare *settingrules.QueueContent) QueueCounts {
	out := QueueCounts{Accepted: c.Accepted, Ready: c.Ready, Leased: c.Leased, Retrying: c.Retrying,
		Acked: c.Acked, Dead: c.Dead, Expired: c.Expired, Filtered: c.Filtered()}
	if rare == nil {
		return out
	}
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
