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
	out := c.Rows("topic", "queue", "state", "backlog", "ready", "leased", "retrying", "workers")
	var notes heldNotes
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
			out.Add(topic, s.Spec.Name, string(f.State), n.Ready+n.Leased+n.Retrying+f.BehindTransaction, n.Ready, n.Leased, n.Retrying, f.WorkerCount)
			notes.add(topic, s.Spec.Name, f.Held())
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
