package client

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// CreateSubscription creates a subscription of a topic before any consumer starts. Omitted settings take
// their defaults. It starts at spec.From, whose zero value is protocol.Start, and stands for the end of a deleted
// subscription of that name if there was one. With ifMissing, an existing
// subscription is returned unchanged. The result is as durable as the topic.
func (c *Client) CreateSubscription(ctx context.Context, topic string, spec protocol.SubscriptionSpec, ifMissing bool) (protocol.SubscriptionInfo, error) {
	var flags uint16
	if ifMissing {
		flags = protocol.SubscriptionIfMissing
	}
	return c.makeSubscription(ctx, topic, &spec, flags)
}

// AlterSubscription changes the settings, filter and dead-letter topic that spec gives, and keeps the rest. It
// creates a missing subscription, and is idempotent.
func (c *Client) AlterSubscription(ctx context.Context, topic string, spec protocol.SubscriptionSpec) (protocol.SubscriptionInfo, error) {
	return c.makeSubscription(ctx, topic, &spec, protocol.SubscriptionAlter)
}

// makeSubscription sends SUBSCRIPTION_CREATE, whose flags say whether an existing subscription is refused, accepted or
// changed. It returns the subscription with all of its partitions.
func (c *Client) makeSubscription(ctx context.Context, topic string, spec *protocol.SubscriptionSpec, flags uint16) (info protocol.SubscriptionInfo, err error) {
	if err := errors.Join(protocol.ValidTopic(topic), checkSpec(spec)); err != nil {
		return info, err
	}
	tagged := settingrules.WithTaggedFilter(*spec)
	reply, err := c.link.Request(ctx, protocol.OpSubscriptionCreate, flags, topic, tagged.AppendTo(nil))
	if err == nil {
		err = info.Decode(reply)
	}
	if err != nil {
		return info, err
	}
	c.warnIfOutdated(settingrules.CompareQueueRevision(spec.Settings, info.Spec.Settings), "topic", topic, "subscription", spec.Name)
	if info.More { // the response has only the first partitions
		info, err = c.DescribeSubscription(ctx, topic, spec.Name)
	}
	return info, rpc.UnknownOutcome(err) // a refusal would deny the change
}

// DeleteSubscription removes a subscription and its backlog; the messages stay in the topic. A later
// subscription with the same name is a new one, and refuses settlements from the old one's consumers.
func (c *Client) DeleteSubscription(ctx context.Context, topic, name string) error {
	if err := errors.Join(protocol.ValidTopic(topic), protocol.ValidGroup(name)); err != nil {
		return err
	}
	m := protocol.SubscriptionName{Name: name}
	return c.link.Ask(ctx, protocol.OpSubscriptionDelete, topic, &m, nil)
}

// Subscriptions lists a topic's subscriptions by name, with totals but no per-partition counts. An error
// is yielded last.
func (c *Client) Subscriptions(ctx context.Context, topic string) iter.Seq2[protocol.SubscriptionInfo, error] {
	name := func(s protocol.SubscriptionInfo) string { return s.Spec.Name }
	return listAfter(protocol.OpSubscriptionList, "", name, func(after string) ([]protocol.SubscriptionInfo, bool, error) {
		var page protocol.SubscriptionListReply
		err := c.askTopic(ctx, protocol.OpSubscriptionList, topic, &protocol.SubscriptionList{After: after}, &page)
		return page.Items, page.More, err
	})
}

// DescribeSubscription returns a subscription with all of its partitions.
func (c *Client) DescribeSubscription(ctx context.Context, topic, name string) (info protocol.SubscriptionInfo, err error) {
	ask, page := protocol.SubscriptionName{Name: name}, protocol.SubscriptionInfo{More: true}
	for page.More {
		if err := c.askTopic(ctx, protocol.OpSubscriptionShow, topic, &ask, &page); err != nil {
			return protocol.SubscriptionInfo{}, err
		}
		for i := range page.Partitions {
			if n := page.Partitions[i].Partition; n < ask.Partition || n >= protocol.MaxPartitions {
				return protocol.SubscriptionInfo{}, &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("SUBSCRIPTION_SHOW: got partition %d, requested from %d", n, ask.Partition)}
			}
			ask.Partition = page.Partitions[i].Partition + 1
		}
		switch {
		case page.More && len(page.Partitions) == 0:
			return protocol.SubscriptionInfo{}, pagingStuck(protocol.OpSubscriptionShow)
		case len(info.Partitions) == 0:
			info = page
		case page.Generation != info.Generation:
			return protocol.SubscriptionInfo{}, &protocol.Error{Code: protocol.UnknownSubscription, Detail: fmt.Sprintf("%s of %s was removed and recreated during the request", name, topic)}
		default:
			info.Partitions = append(info.Partitions, page.Partitions...)
		}
	}
	info.More = false
	return info, nil
}

// Peek yields the state of a partition's messages in a subscription, in offset order starting at from,
// without leasing them. protocol.StateAny selects all unsettled messages. Changes during the loop may or
// may not appear. An error is yielded last.
func (c *Client) Peek(ctx context.Context, topic string, partition uint32, name string, state protocol.MessageState, from uint64) iter.Seq2[protocol.PeekItem, error] {
	return func(yield func(protocol.PeekItem, error) bool) {
		ask := protocol.Peek{Partition: partition, Name: name, State: state, From: from}
		for ask.From != protocol.NoStop {
			var page protocol.PeekReply
			err := c.askTopic(ctx, protocol.OpPeek, topic, &ask, &page)
			if err == nil && page.Next <= ask.From {
				err = pagingStuck(protocol.OpPeek)
			}
			if err != nil {
				yield(protocol.PeekItem{}, err)
				return
			}
			for _, it := range page.Items {
				if !yield(it, nil) {
					return
				}
			}
			ask.From = page.Next
		}
	}
}

// askTopic validates a topic's name and sends the request.
func (c *Client) askTopic(ctx context.Context, op protocol.Opcode, topic string, ask interface{ AppendTo([]byte) []byte }, answer interface{ Decode([]byte) error }) error {
	if err := protocol.ValidTopic(topic); err != nil {
		return err
	}
	return c.link.Ask(ctx, op, topic, ask, answer)
}

// PauseSubscription stops the leasing of a subscription's messages until ResumeSubscription. DescribeSubscription
// reports it in Spec.Settings.Paused.
func (c *Client) PauseSubscription(ctx context.Context, topic, name string) error {
	return c.setPaused(ctx, protocol.OpSubscriptionPause, topic, name)
}

// ResumeSubscription ends a pause. It does nothing if the subscription is not paused.
func (c *Client) ResumeSubscription(ctx context.Context, topic, name string) error {
	return c.setPaused(ctx, protocol.OpSubscriptionResume, topic, name)
}

// setPaused implements PauseSubscription and ResumeSubscription; op says which.
func (c *Client) setPaused(ctx context.Context, op protocol.Opcode, topic, name string) error {
	if err := errors.Join(protocol.ValidTopic(topic), protocol.ValidGroup(name)); err != nil {
		return err
	}
	return c.link.Ask(ctx, op, topic, &protocol.SubscriptionName{Name: name}, nil)
}
