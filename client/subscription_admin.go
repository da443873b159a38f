package client

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/millrace-mq/millrace/internal/display"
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

// AlterSubscription changes the settings, filter and dead-letter topic that spec gives, and keeps the rest. It creates
// a missing subscription, and is idempotent. After protocol.UnknownOutcome, a new filter may not be in force in every
// partition yet, so repeat the call until it succeeds.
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

// DeleteSubscription removes a subscription and its backlog; the messages stay in the topic. A later subscription with
// the same name is a new one, and refuses settlements from the old one's consumers. After protocol.UnknownOutcome, a
// retry could remove such a new one.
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

// PurgeSubscription durably discards a subscription's ready, leased and retrying messages, and returns their number.
// They get no dead letter. If a partition fails, the number is that of the others. See docs/applications/queues.md.
func (c *Client) PurgeSubscription(ctx context.Context, topic, name string) (purged uint64, err error) {
	if err := protocol.ValidGroup(name); err != nil {
		return 0, err
	}
	items, err := c.cleanup(ctx, protocol.OpSubscriptionPurge, 0, topic, &protocol.SubscriptionPurge{Partition: protocol.AllPartitions, Name: name})
	for _, it := range items {
		purged += it.Records
	}
	partitions := len(items)
	if failed := rpc.FailedItems(items); len(failed) > 0 {
		reason := (&protocol.Error{Code: failed[0].Status}).Text()
		e := &protocol.Error{Code: failed[0].Status, Hint: "repeat it to purge the rest",
			Detail: fmt.Sprintf("the purge of %s of %s failed in %d of %s, first in partition %d (%s); %s purged",
				name, topic, len(failed), display.Count(partitions, "partition"), failed[0].Partition, reason, display.Count(purged, "message"))}
		if e.Code == protocol.UnknownSubscription && len(failed) == partitions {
			e.Detail, e.Hint = fmt.Sprintf("topic %s has no queue %q", topic, name), ""
		}
		err = e
	}
	return purged, err
}

// FilterBacklog discards the ready and retrying jobs that do not match a queue's filter, and returns their number. With
// dryRun it only counts them. See docs/applications/events.md for when it is needed.
func (c *Client) FilterBacklog(ctx context.Context, topic, name string, dryRun bool) (filtered uint64, err error) {
	if err := protocol.ValidGroup(name); err != nil {
		return 0, err
	}
	var flags uint16
	if dryRun {
		flags = protocol.CleanupPreview
	}
	items, err := c.cleanup(ctx, protocol.OpBacklogFilter, flags, topic, &protocol.SubscriptionPurge{Partition: protocol.AllPartitions, Name: name})
	for _, it := range items {
		filtered += it.Records
	}
	// Describe the first partition that failed.
	if failed := rpc.FailedItems(items); len(failed) > 0 {
		e := &protocol.Error{Code: failed[0].Status}
		switch e.Code {
		case protocol.UnknownSubscription:
			e.Detail = fmt.Sprintf("topic %s has no queue %q", topic, name)
		case protocol.BadRequest:
			e.Detail, e.Hint = fmt.Sprintf("queue %s of %s has no filter", name, topic), "give it one first"
		default:
			e.Detail = fmt.Sprintf("filtering the backlog of %s of %s failed in %d of %s, first in partition %d",
				name, topic, len(failed), display.Count(len(items), "partition"), failed[0].Partition)
			e.Hint = "repeat it to filter the rest"
		}
		err = e
	}
	return filtered, err
}

// Trace yields the events of messages in m.Partition, in order for each message. A search by key or header covers
// m.From up to m.To, whose zero value is the end. An error is yielded last.
func (c *Client) Trace(ctx context.Context, topic string, m protocol.Trace) iter.Seq2[protocol.TraceEvent, error] {
	return func(yield func(protocol.TraceEvent, error) bool) {
		search := m.Kind == protocol.TraceKey || m.Kind == protocol.TraceHeader
		ask := m // each loop over the iterator begins at m.From
		if ask.To == (protocol.Position{}) {
			ask.To = protocol.End
		}
		page, previousNext := protocol.TraceReply{More: true}, uint64(0)
		for first := true; page.More; first = false {
			err := c.askTopic(ctx, protocol.OpTrace, topic, &ask, &page)
			if err == nil && page.More && search && !first && page.Next <= previousNext {
				err = pagingStuck(protocol.OpTrace)
			}
			if err != nil {
				yield(protocol.TraceEvent{}, err)
				return
			}
			for i := range page.Events {
				if !yield(page.Events[i], nil) {
					return
				}
			}
			// Only a search can be continued with another request.
			if page.More && !search {
				left := protocol.Address{Topic: topic, Partition: m.Partition, Offset: page.Next}
				yield(protocol.TraceEvent{}, &protocol.Error{Code: protocol.TooLarge, Detail: "too many messages for one response; the next is " + left.String()})
				return
			}
			previousNext = page.Next
			ask.From = protocol.At(page.Next)
		}
	}
}
