package sqs

import (
	"fmt"
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// A queue's topic may have other users, whose messages no action may remove or repeat.

// keptLog describes the readers that the broker cannot know, because they replay a log without a group.
const keptLog = "a log that was set up outside SQS"

// madeForQueue reports whether a topic still has the settings with which makeTopic creates one. They identify the
// queues of every release, and an operator who changes them takes the topic over.
func madeForQueue(settings protocol.TopicSettings) bool {
	size, _ := settings.Get(protocol.SettingMaxMessageBytes)
	ttl, _ := settings.Get(protocol.SettingTTL)
	retention, _ := settings.Get(protocol.SettingRetention)
	return size == topicMessageBytes && ttl != 0 && ttl == retention
}

// otherUse describes what a topic has besides its queue, or returns "".
func (x *exchange) otherUse(topic string, settings protocol.TopicSettings) (string, error) {
	other, err := x.otherReader(topic)
	if other == "" && err == nil && !madeForQueue(settings) {
		return keptLog, nil
	}
	return other, err
}

// otherReader describes a subscription or a consumer group that shares a topic with its queue, or returns "".
func (x *exchange) otherReader(topic string) (string, error) {
	if other, err := x.otherSubscription(topic); other != "" || err != nil {
		return other, err
	}
	return x.consumerGroup(topic)
}

// otherSubscription describes a subscription of a topic that is no part of its queue, or returns "".
func (x *exchange) otherSubscription(topic string) (string, error) {
	var page protocol.SubscriptionListReply
	err := x.ask(protocol.OpSubscriptionList, 0, topic, &protocol.SubscriptionList{Limit: 3}, &page)
	for _, s := range page.Items {
		if name := s.Spec.Name; name != subscription && name != deadLetterSubscription {
			return fmt.Sprintf("the subscription %q", name), nil
		}
	}
	return "", err
}

// consumerGroup describes a group that reads a topic or has a position in it, or returns "".
func (x *exchange) consumerGroup(topic string) (string, error) {
	var ask protocol.TopicList
	for page := (protocol.GroupListReply{More: true}); page.More; page.More = page.More && len(page.Items) > 0 {
		if err := x.ask(protocol.OpGroupList, protocol.GroupsComplete, "", &ask, &page); err != nil {
			return "", err
		}
		for _, g := range page.Items {
			var info protocol.GroupInfo
			if err := x.ask(protocol.OpGroupDescribe, protocol.GroupsComplete, g.Name, &protocol.GroupDescribe{Member: math.MaxUint64, Topic: topic, Limit: 1}, &info); err != nil {
				return "", err
			}
			ask.After = g.Name
			if len(info.Partitions) > 0 && info.Partitions[0].Topic == topic {
				return fmt.Sprintf("the consumer group %q", g.Name), nil
			}
		}
	}
	return "", nil
}

// retentionCommand is how an operator gives a topic the result of retentionSettings.
func retentionCommand(topic string, settings protocol.TopicSettings) string {
	return fmt.Sprintf("millrace topics set %s ttl=%[2]ds retention=%[2]ds", topic, settings[0].Value/1000)
}
