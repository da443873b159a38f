package sqs

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// A queue's topic may have other users, whose messages no action may remove or repeat.

// keptLog describes the readers that the broker cannot know, because they replay a log without a group.
const keptLog = "a log that was set up outside SQS"

// madeForQueue reports whether a topic still has settings that makeTopic could have given it. They identify the queues
// of every release, and an operator who changes them takes the topic over.
func madeForQueue(settings protocol.TopicSettings) bool {
	size, _ := settings.Get(protocol.SettingMaxMessageBytes)
	ttl, _ := settings.Get(protocol.SettingTTL)
	retention, _ := settings.Get(protocol.SettingRetention)
	isPeriod := retention != 0 && retention <= maxRetentionSeconds*1000
	return size == jobwire.SQSMaxMessageBytes && isPeriod && (ttl == 0 || ttl == retention)
}

// sharedTTL returns the ttl that applies to all queues of a topic, in milliseconds, or 0. Gateways up to release 0.10.0
// stored a copy of MessageRetentionPeriod in that setting, which the broker ignores.
func sharedTTL(settings protocol.TopicSettings) uint64 {
	if madeForQueue(settings) {
		return 0
	}
	ttl, _ := settings.Get(protocol.SettingTTL)
	return ttl
}

// otherUse describes what uses a topic besides its SQS queue, for an error message. It returns "" if nothing does.
func (x *exchange) otherUse(topic string, settings protocol.TopicSettings) (string, error) {
	other, err := x.otherReader(topic)
	if other == "" && err == nil && !madeForQueue(settings) {
		return keptLog, nil
	}
	return other, err
}

// otherReader names one other queue or consumer group that reads an SQS queue's topic, as text for an error message, or
// returns "" if there is none. Actions that would remove such a reader's messages are refused.
func (x *exchange) otherReader(topic string) (string, error) {
	readers, err := x.readersOf(topic)
	switch {
	case readers.Subscription != "":
		return fmt.Sprintf("the queue %q", readers.Subscription), nil
	case readers.Group != "":
		return fmt.Sprintf("the consumer group %q", readers.Group), nil
	}
	return "", err
}

// readersOf returns one other subscription and one group of a topic, even if the user may not describe them.
func (x *exchange) readersOf(topic string) (all jobwire.Readers, err error) {
	facts, err := x.session.Inspect(x.context(), topic, false)
	for p := uint32(0); err == nil && p < facts.Partitions; p++ {
		var one jobwire.Readers
		err = x.ask(protocol.OpOtherReaders, 0, topic, &jobwire.OtherReaders{Partition: p, Name: subscription}, &one)
		all.Subscription, all.Group = cmp.Or(all.Subscription, one.Subscription), cmp.Or(all.Group, one.Group)
	}
	return all, err
}

// retentionCommand is how an operator gives a topic with the settings current the period in given, a result of
// retentionSettings.
func retentionCommand(topic string, current, given protocol.TopicSettings) string {
	seconds := given[0].Value / 1000
	command := fmt.Sprintf("millrace topics set %s retention=%ds", topic, seconds)
	switch ttl, _ := current.Get(protocol.SettingTTL); {
	case ttl == 0:
		return command
	case madeForQueue(current):
		return command + " ttl=0"
	}
	return fmt.Sprintf("%s ttl=%ds", command, seconds)
}

// checkDeletion refuses to delete a queue whose topic has other readers, who would lose their messages. A topic that
// was set up outside SQS but has no known reader may be deleted if it is empty.
func (x *exchange) checkDeletion(name string) error {
	var topic protocol.TopicInfo
	if err := x.ask(protocol.OpTopicDescribe, 0, name, nil, &topic); err != nil {
		return err
	}
	other, err := x.otherUse(name, topic.Settings)
	if other == "" {
		return err
	}
	stores := topic.Archived > 0 || slices.ContainsFunc(topic.Partitions, func(p protocol.PartitionInfo) bool { return p.Start < p.End })
	// The log is empty, but delayed messages are stored apart from it.
	if other == keptLog && !stores {
		if delayed, err := x.countDelayed(name, len(topic.Partitions)); delayed == 0 {
			return err
		}
	}
	return unsupportedOperation.errorf("The topic also has %s. Empty the queue with PurgeQueue, remove only the queue with \"millrace queues rm %s %s\", or delete everything with \"millrace topics rm %[2]s\".",
		other, name, subscription)
}

// maxTracedBytes is how much of a topic hadQueue examines. A trace reads all of the log after its message.
const maxTracedBytes = 256 << 20

// startOfLast estimates the offset at which the last given number of bytes of a partition begin, assuming that its
// messages are of equal size. The partition must not be empty, and the result is always the offset of a message.
// hadQueue uses it to limit how much of the log a trace reads.
func startOfLast(p protocol.PartitionInfo, bytes uint64) uint64 {
	if p.Bytes <= bytes {
		return p.Start
	}
	return p.End - max(1, uint64(float64(p.End-p.Start)*float64(bytes)/float64(p.Bytes)))
}

// hadQueue reports whether an existing topic has had a queue that was removed: it was made for one, or an SQS worker
// has received the oldest examined message of a partition. The next queue must not deliver finished jobs again.
func (x *exchange) hadQueue(name string) (bool, error) {
	// The topic holds dead letters, and the broker knows which of them remain, so none is delivered again.
	if _, err := lease.Labels(x.context(), x.session, lease.Queue{Topic: name, Name: deadLetterSubscription}); !isMissing(err) {
		return false, err
	}
	var topic protocol.TopicInfo
	if err := x.ask(protocol.OpTopicDescribe, 0, name, nil, &topic); err != nil {
		return false, err
	}
	for n, p := range topic.Partitions {
		if p.Start == p.End {
			continue
		}
		if madeForQueue(topic.Settings) {
			return true, nil
		}
		var life protocol.TraceReply
		err := x.ask(protocol.OpTrace, 0, name, &protocol.Trace{Partition: uint32(n), Offset: startOfLast(p, maxTracedBytes/uint64(len(topic.Partitions))), To: protocol.End}, &life)
		// A message that was just removed or is damaged gives no evidence, and must not prevent creating the queue.
		if err != nil && !errors.Is(err, protocol.OffsetOutOfRange) && !errors.Is(err, protocol.Corrupt) {
			return false, err
		}
		if slices.ContainsFunc(life.Events, func(e protocol.TraceEvent) bool {
			return e.Kind == protocol.TraceDelivered && strings.HasPrefix(e.Actor, holderPrefix)
		}) {
			return true, nil
		}
	}
	return false, nil
}
