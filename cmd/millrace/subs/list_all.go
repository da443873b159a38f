package subs

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/internal/status"
	"github.com/millrace-mq/millrace/internal/api/partial"
	"github.com/millrace-mq/millrace/protocol"
)

// listAllQueues is queues ls without a topic.
func listAllQueues(ctx context.Context, c *cli.Call, cl *client.Client) error {
	view, err := partial.Look(ctx, cl, "")
	if err != nil {
		return err
	}
	columns := []string{"topic", "queue", "state", "backlog", "ready", "leased", "retrying", "workers"}
	if c.Output == cli.OutputJSON {
		columns = append(columns, "behind_transaction", "match", "unexamined")
	}
	out := c.Rows(columns...)
	var notes listNotes
	addQueues := func(topic string) error {
		for s, err := range view.Subscriptions(ctx, cl, topic) {
			if err != nil {
				return err
			}
			f, err := figuresOf(ctx, cl, topic, &s)
			if errors.Is(err, protocol.UnknownSubscription) { // deleted meanwhile
				continue
			}
			if err != nil {
				return err
			}
			n := s.Counts
			backlog := n.Ready + n.Leased + n.Retrying + f.BehindTransaction
			row := []any{topic, s.Spec.Name, string(f.State), backlog, n.Ready, n.Leased, n.Retrying, f.WorkerCount, f.BehindTransaction, s.Spec.Match, f.Unexamined}
			out.Add(row[:len(columns)]...)
			notes.add(topic, s.Spec.Name, f.Held())
			notes.addFilter(c, topic, &s.Spec, f.Unexamined)
		}
		return nil
	}
	for t, err := range cl.Topics(ctx) {
		if err != nil {
			return errors.Join(err, out.Flush())
		}
		err := addQueues(t.Name)
		outOfSight := errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.Denied)
		if err != nil && !outOfSight {
			return errors.Join(err, out.Flush())
		}
	}
	if err := out.Flush(); err != nil {
		return err
	}
	notes.print(c)
	status.WarnIfStale(c, view)
	return status.Omitted(view)
}
