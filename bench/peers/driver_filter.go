package main

import (
	"cmp"
	"context"
	"fmt"
	"iter"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// typeHeader is the header that filters match.
const typeHeader = "type"

func (m native) publishEvents(ctx context.Context, topic string, events iter.Seq2[string, []byte]) error {
	return m.with(ctx, func(c *client.Client) error {
		sender, err := c.NewProducer()
		if err != nil {
			return err
		}
		var failed firstError
		done := func(_ client.Ack, err error) { failed.set(err) }
		sent := 0
		for name, value := range events {
			headers := []client.Header{{Name: typeHeader, Value: []byte(name)}}
			failed.set(sender.Async(client.Message{Topic: topic, Headers: headers, Value: value}, done))
			sent++
			if sent%m.workload.batch == 0 {
				failed.set(sender.Flush(ctx))
			}
			if failed.get() != nil {
				break
			}
		}
		return cmp.Or(sender.Flush(ctx), failed.get())
	})
}

func (m native) createFilter(ctx context.Context, topic, eventType string) error {
	spec := protocol.SubscriptionSpec{Name: eventType, From: protocol.Start}
	if !m.workload.selection.ownTopic {
		spec.Match = typeHeader + "=" + eventType
	}
	return m.with(ctx, func(c *client.Client) error {
		_, err := c.CreateSubscription(ctx, topic, spec, false)
		return err
	})
}

func (m native) workFilter(ctx context.Context, topic, eventType string, n int) error {
	return m.with(ctx, func(c *client.Client) error {
		q, err := c.Queue(topic, eventType, client.NoCreate())
		if err != nil {
			return err
		}
		running, stop := context.WithCancel(ctx)
		defer stop()
		var failed firstError
		err = q.Work(running, 1, func(_ context.Context, d *client.Delivery) error {
			if got, _ := d.Headers.Get(typeHeader); string(got) != eventType {
				failed.set(fmt.Errorf("queue %s has delivered an event of the type %q", eventType, got))
			}
			n--
			if n == 0 {
				stop()
			}
			return nil
		})
		if err = cmp.Or(err, failed.get(), ctx.Err()); err != nil {
			return err
		}
		info, err := c.DescribeSubscription(ctx, topic, eventType)
		if err == nil && info.Counts.Acked+info.Counts.Filtered() != info.Counts.Accepted {
			return fmt.Errorf("queue %s is not empty: %+v", eventType, info.Counts)
		}
		return err
	})
}
