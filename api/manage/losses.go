package manage

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// shownLosses bounds each list of Losses.
const shownLosses = 20

// Losses is what queues and groups lose with the messages that a trim or a lower limit removes from a topic.
type Losses struct {
	Queues    []Loss `json:"queues,omitzero" doc:"Unfinished jobs. At most 20 entries, the largest first."`
	Groups    []Loss `json:"groups,omitzero" doc:"Messages after the committed offsets. At most 20 entries, the largest first."`
	Uncounted int    `json:"uncounted_partitions,omitzero" doc:"Partitions that the lists lack."`
}

// Loss is what one queue or group loses.
type Loss struct {
	Name   string `json:"name,omitzero" doc:"Absent for the sum of the others, including those that the caller may not describe."`
	Count  uint64 `json:"count"`
	AtMost bool   `json:"at_most,omitzero" doc:"The count is an upper bound."`
}

// PreviewTrimLosses asks what queues and groups lose by the trim whose preview has returned items.
func PreviewTrimLosses(ctx context.Context, cl *client.Client, topic string, items []protocol.CleanupItem) Losses {
	var queries []settingrules.LossQuery
	for _, it := range items {
		if it.Status == protocol.OK && it.Records > 0 {
			queries = append(queries, settingrules.LossQuery{Partition: it.Partition, Before: it.Start})
		}
	}
	return askLosses(ctx, cl, topic, queries)
}

// askLosses adds up the answers to the queries. It cannot fail: a partition that gives no answer is Uncounted.
func askLosses(ctx context.Context, cl *client.Client, topic string, queries []settingrules.LossQuery) (total Losses) {
	answers, errs := make([]settingrules.Losses, len(queries)), make([]error, len(queries))
	askEach(ctx, len(queries), func(ctx context.Context, i int) {
		errs[i] = raw.Of(cl).Ask(ctx, protocol.OpLossPreview, topic, &queries[i], &answers[i])
	})
	var queues, groups []settingrules.Loss
	for i, answer := range answers {
		if errs[i] != nil {
			total.Uncounted++
			continue
		}
		queues, groups = append(queues, answer.Queues...), append(groups, answer.Groups...)
	}
	total.Queues, total.Groups = sumLosses(queues), sumLosses(groups)
	return total
}

func sumLosses(ofPartitions []settingrules.Loss) (list []Loss) {
	for _, l := range settingrules.FoldLosses(ofPartitions, shownLosses) {
		list = append(list, Loss(l))
	}
	return list
}

// Warnings describes the losses. There are none if nothing is lost.
func (l *Losses) Warnings() (list []string) {
	for _, q := range l.Queues {
		noun := "unfinished job"
		if q.Name == settingrules.DeadLetterQueue {
			noun = "waiting dead letter"
		}
		list = append(list, q.text("queue", noun))
	}
	for _, g := range l.Groups {
		list = append(list, g.text("group", "unread message"))
	}
	if l.Uncounted > 0 {
		list = append(list, fmt.Sprintf("unfinished jobs and unread messages could not be counted in %s",
			display.Count(l.Uncounted, "partition")))
	}
	return list
}

// text says what the queue or group, as kind says, loses.
func (l Loss) text(kind, noun string) string {
	amount := display.Count(l.Count, noun)
	if l.AtMost {
		amount = display.AtMost(l.Count, amount)
	}
	if l.Name == "" {
		return fmt.Sprintf("other %ss lose %s", kind, amount)
	}
	return fmt.Sprintf("the %s %s loses %s", kind, display.Escape(l.Name), amount)
}
