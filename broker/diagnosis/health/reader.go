package health

import (
	"fmt"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/internal/display"
)

// Reader says which names the reader of notices may see.
type Reader struct {
	Topic, Queue, ID func(name string) bool  // ID is a transactional ID
	Content          func(topic string) bool // it may see the errors of the topic's messages, which can quote them
	Whole            bool                    // it may know about the whole broker, and so that something is hidden
}

// notices words up to MaxNamed of the items that are visible. It appends others if there are more, for which hidden
// items count only if the reader may know about the whole broker.
func notices[T any](r Reader, items []T, visible func(T) bool, describe func(T) string, others string) (list []string) {
	more := false
	for _, item := range items {
		switch {
		case !visible(item):
			more = more || r.Whole
		case len(list) == MaxNamed:
			more = true
		default:
			list = append(list, describe(item))
		}
	}
	if more {
		list = append(list, others)
	}
	return list
}

// Stalls words the notices that a queue makes no progress because its workers' requests are refused.
func (r Reader) Stalls(stalls []activity.NamedQueue) []string {
	visible := func(q activity.NamedQueue) bool { return r.Topic(q.Topic) && r.Queue(q.Name) }
	describe := func(q activity.NamedQueue) string {
		return fmt.Sprintf("queue %q of topic %s is stalled: no job has finished since a %s was refused with %s; see millrace queues show %s %s",
			q.Name, q.Topic, q.Refusal.Of, q.Refusal.Cause(), q.Topic, display.ShellWord(q.Name))
	}
	return notices(r, stalls, visible, describe, "refusals have stalled queues that are not shown")
}

// Holds words the notices that a queue or transaction keeps retention or compaction from working.
func (r Reader) Holds(holds []Hold) []string {
	visible := func(h Hold) bool { return r.Topic(h.Topic) }
	return notices(r, holds, visible, r.describeHold, "queues or transactions that are not shown hold back compaction or retention")
}

// Transactions words the notices that an open transaction delays readers.
func (r Reader) Transactions(open []activity.OpenTransaction) []string {
	visible := func(t activity.OpenTransaction) bool { return r.Topic(t.Topic) }
	describe := func(t activity.OpenTransaction) string {
		t.HideID(r.ID)
		return t.String() + "; see millrace transactions ls --topic " + t.Topic
	}
	return notices(r, open, visible, describe, "open transactions that are not shown delay the readers of their partitions")
}

// FailingGroup is a consumer group that failing records hold up in one topic.
type FailingGroup struct {
	Group  []byte                 // it need not be UTF-8
	Record activity.FailingRecord // the one that has failed the longest
	Others int                    // further partitions of the topic that are held up
}

// Failing words the notices that a group's handler fails on a record.
func (r Reader) Failing(groups []FailingGroup) []string {
	visible := func(g FailingGroup) bool { return r.Topic(g.Record.Topic) && r.Queue(string(g.Group)) }
	describe := func(g FailingGroup) string {
		if !r.Content(g.Record.Topic) {
			g.Record.Error = ""
		}
		return fmt.Sprintf("group %q %s", g.Group, g.Record.Describe(string(g.Group), g.Others))
	}
	return notices(r, groups, visible, describe, "failing records hold up groups that are not shown")
}

// BlockedSchedule says that a recurring schedule of a topic cannot publish.
func BlockedSchedule(topic string) string {
	return fmt.Sprintf("a schedule of topic %s is blocked and does not publish; see millrace cron ls %[1]s", topic)
}

// Schedules words the notices that topics have blocked schedules.
func (r Reader) Schedules(topics []string) []string {
	return notices(r, topics, r.Topic, BlockedSchedule, "schedules of topics that are not shown are blocked")
}
