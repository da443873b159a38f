package manage

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Discard is what a purge or the deletion of a queue removes from all partitions.
type Discard struct {
	Ready    uint64 `json:"ready"`
	Leased   uint64 `json:"leased"`
	Retrying uint64 `json:"retrying"`

	Held       uint64 `json:"behind_transaction,omitzero" doc:"Jobs in and behind open transactions. A purge keeps them."`
	Unexamined uint64 `json:"unexamined,omitzero" doc:"Messages that the queue has not examined yet. The jobs among them are removed too."`
	Batches    uint64 `json:"batches,omitzero" doc:"Batches whose callbacks will not run."`
	Consumers  uint32 `json:"consumers"`
	Uncounted  int    `json:"uncounted_partitions,omitzero" doc:"Partitions whose figures are incomplete or missing."`

	Total     uint64 `json:"total" doc:"At most this many jobs are removed. For a deletion, pass it as at_most."`
	HadDeaths bool   `json:"-"` // so the queue may have dead letters

	Summary  string   `json:"summary" doc:"The action in one sentence."`
	Warnings []string `json:"warnings" doc:"One sentence for each further thing that it removes or keeps."`
}

// Jobs is the number of jobs that are ready, leased or retrying.
func (d *Discard) Jobs() uint64 { return d.Ready + d.Leased + d.Retrying }

// PreviewPurge asks what a purge of a queue removes.
func PreviewPurge(ctx context.Context, cl *client.Client, topic, queue string) (Discard, error) {
	d, sum, err := askDiscard(ctx, cl, topic, queue)
	d.Batches = sum.PurgedBatches
	d.Total = d.Jobs() + d.Unexamined
	d.Summary = fmt.Sprintf("This discards %s of the queue %s of %s (%s).",
		display.Count(d.Jobs(), "unsettled message"), queue, topic, d.states())
	d.Warnings = d.furtherRemovals()
	if d.Held > 0 {
		d.Warnings = append(d.Warnings, NotPurged(heldIn(&sum)))
	}
	return d, err
}

// NotPurged is the sentence about the jobs that a purge keeps.
func NotPurged(held activity.Held) string { return fmt.Sprintf("Not purged: %s.", held) }

// PreviewQueueDeletion asks what the deletion of a queue removes.
func PreviewQueueDeletion(ctx context.Context, cl *client.Client, topic, queue string) (Discard, error) {
	d, sum, err := askDiscard(ctx, cl, topic, queue)
	d.Batches = sum.Batches
	d.Total = d.Jobs() + d.Unexamined + d.Held
	d.Warnings = d.furtherRemovals()
	states := d.states()
	if d.Held > 0 {
		states += fmt.Sprintf(", %d behind a transaction", d.Held)
	}
	d.Summary = fmt.Sprintf("This removes the queue %s of %s with %s (%s); it has %s.",
		queue, topic, display.Count(d.Jobs()+d.Held, "unsettled message"), states,
		display.Count(d.Consumers, "consumer"))
	return d, err
}

// askDiscard returns the figures that a purge and a deletion share, and the sum of the partitions' contents.
func askDiscard(ctx context.Context, cl *client.Client, topic, queue string,
) (d Discard, sum settingrules.QueueContent, err error) {
	info, err := cl.DescribeSubscription(ctx, topic, queue) // which also records the expiries that are due
	if err != nil {
		return d, sum, err
	}
	described, err := cl.DescribeTopic(ctx, topic)
	if err != nil {
		return d, sum, err
	}
	d.Uncounted = max(0, len(described.Partitions)-len(info.Partitions))
	query := settingrules.QueueContentQuery{Name: queue, Batches: true}
	contents, errs := askContents(ctx, cl, topic, query, info.Partitions)
	if err := cmp.Or(errs...); err != nil {
		return d, sum, err
	}
	for _, c := range contents {
		d.Ready += c.Ready
		d.Leased += c.Leased
		d.Retrying += c.Retrying
		d.Unexamined += c.Unexamined
		sum.Held += c.Held
		sum.HeldMillis = max(sum.HeldMillis, c.HeldMillis)
		sum.Batches += c.Batches
		sum.PurgedBatches += c.PurgedBatches
	}
	d.Held, d.Consumers = sum.Held, info.Consumers
	d.HadDeaths = info.Counts.Dead > 0
	return d, sum, nil
}

// askContents sends the query to each of the partitions, and returns the answer or the error of each.
func askContents(ctx context.Context, cl *client.Client, topic string, query settingrules.QueueContentQuery,
	partitions []protocol.SubscriptionPartition) ([]settingrules.QueueContent, []error) {
	contents, errs := make([]settingrules.QueueContent, len(partitions)), make([]error, len(partitions))
	askEach(ctx, len(partitions), func(ctx context.Context, i int) {
		own := query
		own.Partition = partitions[i].Partition
		errs[i] = raw.Of(cl).Ask(ctx, protocol.OpQueueContent, topic, &own, &contents[i])
	})
	return contents, errs
}

func heldIn(c *settingrules.QueueContent) activity.Held {
	return activity.Held{Messages: c.Held, Age: time.Duration(c.HeldMillis) * time.Millisecond}
}

func (d *Discard) states() string {
	return fmt.Sprintf("%d ready, %d leased, %d retrying", d.Ready, d.Leased, d.Retrying)
}

// furtherRemovals describes what is removed besides the counted jobs.
func (d *Discard) furtherRemovals() []string {
	list := []string{}
	if d.Unexamined > 0 {
		list = append(list, fmt.Sprintf("The queue has %s left to examine. The jobs among them are discarded too.",
			display.Count(d.Unexamined, "message")))
	}
	if d.Batches > 0 {
		list = append(list, fmt.Sprintf("%d %s cancelled, so %s not run.", d.Batches,
			display.Plural(d.Batches, "batch is", "batches are"),
			display.Plural(d.Batches, "its callback does", "their callbacks do")))
	}
	if d.Uncounted > 0 {
		list = append(list, fmt.Sprintf("More may be discarded in %s that could not be counted in full.",
			display.Count(d.Uncounted, "partition")))
	}
	return list
}
