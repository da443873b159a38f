package queues

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
)

// listAllQueues prints the state and backlog of the queues of all topics, for queues ls without a topic. It skips
// topics that were deleted meanwhile or that the user may not describe, and reports unavailable partitions as an error
// at the end.
func listAllQueues(ctx context.Context, c *cli.Call, cl *client.Client) error {
	view, err := manage.AvailabilityOf(ctx, cl, "")
	if err != nil {
		return err
	}
	columns := []string{"topic", "queue", "state", "backlog", "ready", "leased", "retrying", "workers"}
	if c.Output == cli.OutputJSON {
		columns = append(columns, "behind_transaction", "match", "unexamined", "filtered")
	}
	out := c.Rows(columns...)
	var notes listNotes
	for t, err := range cl.Topics(ctx) {
		if err != nil {
			return errors.Join(err, out.Flush())
		}
		err := notes.eachQueue(ctx, c, cl, view, t.Name, func(s *protocol.SubscriptionInfo, _ *manage.QueueCounts, f *activity.Figures) {
			n := s.Counts
			backlog := n.Ready + n.Leased + n.Retrying + f.BehindTransaction
			row := []any{t.Name, s.Spec.Name, string(f.State), backlog, n.Ready, n.Leased, n.Retrying, f.WorkerCount, f.BehindTransaction, s.Spec.Match, f.Unexamined, f.KeptOut}
			out.Add(row[:len(columns)]...)
		})
		outOfSight := errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.Denied)
		if err != nil && !outOfSight {
			return errors.Join(err, out.Flush())
		}
	}
	if err := out.Flush(); err != nil {
		return err
	}
	notes.print(c)
	verb.WarnIfStale(c, view)
	return verb.Omitted(view)
}
