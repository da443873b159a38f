package verb

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// advised is an error whose text says what to do about it.
type advised struct {
	text string
	err  error // the cause, for its code
}

// Error returns the text.
func (a *advised) Error() string { return a.text }

// Unwrap returns the cause.
func (a *advised) Unwrap() error { return a.err }

// Advised returns an error whose text says what to do about err.
func Advised(text string, err error) error { return &advised{text, err} }

// Advise adds advice to an error about a topic: for a missing topic, the likely name and how to create it; for an
// oversized message, the setting to raise. It also rewords the errors for a topic that requires a queue, an unknown
// partition and an offset out of range. Other errors are unchanged, as are those that have advice already or that
// report a producer's failed delivery.
func Advise(ctx context.Context, c *cli.Call, cl *client.Client, topic string, err error) error {
	var before *advised
	var wire *protocol.Error
	var delivery *client.DeliveryError
	if errors.As(err, &before) || errors.As(err, &delivery) || !errors.As(err, &wire) {
		return err
	}
	switch {
	case wire.Code == protocol.UnknownTopic:
		// If the topic exists now, err is about another topic, or about a deleted one of this name.
		if _, missing := cl.DescribeTopic(ctx, topic); missing == nil {
			return err
		}
		return Advised(UnknownTopicText(ctx, c, cl, topic), wire)
	case wire.Code == protocol.TooLarge && wire.Setting == "max_message_bytes" && wire.Limit < protocol.MaxMessageBytes:
		text := fmt.Sprintf("TOO_LARGE: a message of %d bytes is more than %s takes (max_message_bytes = %s)",
			wire.Actual, topic, config.FormatSize(int64(wire.Limit)))
		if wire.Actual <= protocol.MaxMessageBytes {
			text += fmt.Sprintf("; raise it with: millrace topics set %s max_message_bytes=%s", topic, config.FormatSize(roundedUp(wire.Actual)))
		}
		return Advised(text, wire)
	case wire.Code == protocol.NoDestination && wire.Hint == "":
		// A refusal by require_match has the same code, but comes with its own hint.
		return Advised(fmt.Sprintf("NO_DESTINATION: %s requires a queue and has none; to create one: millrace queues create %s QUEUE", topic, topic), wire)
	case wire.Code == protocol.UnknownPartition && wire.Detail != "":
		return Advised(fmt.Sprintf("UNKNOWN_PARTITION: %s; millrace topics show %s lists them", wire.Detail, topic), wire)
	case wire.Code == protocol.OffsetOutOfRange && wire.Detail != "":
		return Advised(fmt.Sprintf("OFFSET_OUT_OF_RANGE: %s [%d, %d)", wire.Detail, wire.From, wire.To), wire)
	}
	return err
}

// roundedUp rounds the size of a refused message up to whole KiB, or to whole MiB from 1 MiB on, as the
// max_message_bytes to suggest. The result never exceeds the protocol's limit.
func roundedUp(n uint64) int64 {
	unit := uint64(1 << 10)
	if n >= 1<<20 {
		unit = 1 << 20
	}
	return int64(min((n+unit-1)/unit*unit, protocol.MaxMessageBytes))
}

// UnknownTopicText describes a missing topic, with advice.
func UnknownTopicText(ctx context.Context, c *cli.Call, cl *client.Client, topic string) string {
	text := fmt.Sprintf("UNKNOWN_TOPIC: there is no topic %q", topic)
	ctx, cancel := c.Deadline(ctx)
	defer cancel()
	text += cli.Suggestion(topic, topicNames(ctx, cl), "")
	if protocol.ValidClientTopic(topic) == nil {
		text += "; to create it: millrace topics create " + topic
	}
	return text
}

// adviseIfSwapped explains the error for an unknown topic if the topic and the queue exist under each other's names.
func adviseIfSwapped(ctx context.Context, c *cli.Call, cl *client.Client, topic, queue string, err error) error {
	ctx, cancel := c.Deadline(ctx)
	defer cancel()
	// In some commands the second argument is a message, which must not reach the broker's log as a name.
	if names := topicNames(ctx, cl); slices.Contains(names, topic) || !slices.Contains(names, queue) {
		return err
	}
	if _, missing := cl.DescribeSubscription(ctx, queue, topic); missing != nil {
		return err
	}
	return Advised(fmt.Sprintf("UNKNOWN_TOPIC: the arguments are swapped: %q is a queue of the topic %q", topic, queue), err)
}

// topicNames lists the topics for a suggestion, so an error only shortens the list.
func topicNames(ctx context.Context, cl *client.Client) (names []string) {
	for t, err := range cl.Topics(ctx) {
		if err != nil {
			break
		}
		names = append(names, t.Name)
	}
	return names
}

// suggestSubscription adds a similar name to the error for an unknown subscription.
func suggestSubscription(ctx context.Context, c *cli.Call, cl *client.Client, topic, group string, err error) error {
	ctx, cancel := c.Deadline(ctx)
	defer cancel()
	var names []string
	for s, err := range cl.Subscriptions(ctx, topic) {
		if err != nil {
			break // without a suggestion
		}
		names = append(names, s.Spec.Name)
	}
	if near := cli.Suggestion(group, names, ""); near != "" {
		return Advised(err.Error()+near, err)
	}
	return err
}

// AdviseSubscription rewords the error for an unknown queue, which the protocol calls a subscription, so that it says
// how to list and create queues. group is the queue's name. Other errors, and those that have advice already, are
// unchanged.
func AdviseSubscription(topic, group string, err error) error {
	var before *advised
	var wire *protocol.Error
	if errors.As(err, &before) || !errors.As(err, &wire) {
		return err
	}
	if wire.Code == protocol.UnknownSubscription {
		return Advised(fmt.Sprintf("UNKNOWN_SUBSCRIPTION: %s has no queue %q; millrace queues ls %s lists them, millrace queues create %s %s creates it",
			topic, group, topic, topic, display.ShellWord(group)), err)
	}
	return err
}
