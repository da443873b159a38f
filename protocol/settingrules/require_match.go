package settingrules

import (
	"context"
	"fmt"
	"iter"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// A queue without a filter wants every message, so that its topic's require_match refuses none. This file has the
// warnings for the two changes that lead there. They are only advice, and so are empty if the broker does not answer.

// Describer is a *client.Client.
type Describer interface {
	DescribeTopic(ctx context.Context, name string) (protocol.TopicInfo, error)
	Subscriptions(ctx context.Context, topic string) iter.Seq2[protocol.SubscriptionInfo, error]
}

// RequireMatchWarning warns if a change turns require_match on, and the topic has a queue without a filter.
func RequireMatchWarning(ctx context.Context, broker Describer, topic string, changes protocol.TopicSettings) string {
	if on, _ := changes.Get(protocol.SettingRequireMatch); on == 0 {
		return ""
	}
	for queue, err := range broker.Subscriptions(ctx, topic) {
		if err == nil && queue.Spec.Match == "" {
			return requireMatchIsVoid(topic, queue.Spec.Name)
		}
	}
	return ""
}

// UnfilteredWarning warns if a queue, which is new or has had a filter, has none, and its topic has require_match.
func UnfilteredWarning(ctx context.Context, broker Describer, topic string, queue *protocol.SubscriptionSpec) string {
	if queue.Match != "" && queue.Match != protocol.NoFilter {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, backlogWait)
	defer cancel()
	info, err := broker.DescribeTopic(ctx, topic)
	if on, _ := info.Settings.Get(protocol.SettingRequireMatch); err != nil || on == 0 {
		return ""
	}
	return requireMatchIsVoid(topic, queue.Name)
}

func requireMatchIsVoid(topic, queue string) string {
	return fmt.Sprintf("require_match of topic %s refuses no message while the queue %s has no filter; "+
		"list the values that it wants with: millrace queues set %[1]s %[3]s --match HEADER=VALUE", topic, queue, display.ShellWord(queue))
}
