package monitor

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// unreadMemory is how long after its last message a topic is listed as having no reader.
const unreadMemory = time.Hour

// topicUse is what the samples of one node have seen of a topic without a queue. Times are by Broker.Steady.
type topicUse struct {
	appended, sent     uint64 // the counters of its partitions
	appendedAt, sentAt int64  // when they last rose
	everSent           bool
	unread             uint64 // messages appended since then
	grouped            bool   // a consumer group has a position in it
}

// advanced returns the use of a topic without queues after another sample. It counts the messages appended since
// anything was last sent to a reader, and notes when each last happened. grouped says whether a consumer group has a
// position in the topic.
func (u topicUse) advanced(t *broker.Topic, grouped bool, now int64) topicUse {
	var appended, sent uint64
	for _, p := range t.Partitions() {
		flow := p.Flow()
		appended += flow.Records.Load()
		sent += flow.SentRecords.Load()
	}
	if appended > u.appended {
		u.unread += appended - u.appended
		u.appendedAt = now
	}
	if sent > u.sent {
		u.unread, u.sentAt, u.everSent = 0, now, true
	}
	u.appended, u.sent, u.grouped = appended, sent, grouped
	return u
}

// hasReader reports whether something was reading the topic at the time at: it has a consumer group, or it sent
// messages at most activity.Window before that time, or later.
func (u topicUse) hasReader(at int64) bool {
	return u.grouped || u.everSent && time.Duration(at-u.sentAt) <= activity.Window
}

// lacksReader reports whether messages have recently arrived that nothing on this node reads.
func (u topicUse) lacksReader(now int64) bool {
	return u.unread > 0 && !u.hasReader(u.appendedAt) && time.Duration(now-u.appendedAt) < unreadMemory
}

// noteUse records whether a topic without queues is being read, and lists it in the sample as unread if messages have
// recently arrived that nothing reads. The overview warns of such topics.
func (t *topicSampler) noteUse(topic *broker.Topic) {
	if topic.Name() == kafkawire.ConfigTopic { // the broker reads it itself
		return
	}
	use := t.usesBefore[topic.ID()].advanced(topic, len(t.groups) > 0, t.now)
	t.uses[topic.ID()] = use
	if use.lacksReader(t.now) {
		last := lastMessage{ID: topic.ID(), Age: time.Duration(t.now - use.appendedAt)}
		t.unread = append(t.unread, unreadTopic{last, activity.UnreadTopic{Topic: topic.Name(), Messages: use.unread}})
	}
}

// lastMessage says when a topic received its last message. It has an age, because the clocks of nodes differ.
type lastMessage struct {
	ID  uint64 // of the topic
	Age time.Duration
}

// unreadTopic is a topic that has no reader on one node.
type unreadTopic struct {
	lastMessage
	activity.UnreadTopic
}

func mostMessagesFirst(a, b unreadTopic) int {
	return cmp.Or(cmp.Compare(b.Messages, a.Messages), cmp.Compare(a.Topic, b.Topic))
}

// offerUnread returns this node's candidates for the overview's list of topics that nothing reads: the fullest ones
// that the user may describe, up to offered.
func (s *sample) offerUnread(visible Visible) (first []unreadTopic) {
	for _, t := range s.unread {
		if len(first) == offered {
			break
		}
		if visible(access.ResourceTopic, t.Topic) {
			first = append(first, t)
		}
	}
	return first
}

// withReader returns the IDs of the topics that had a reader on this node when their last message arrived, or since.
func (s *sample) withReader(topics []lastMessage) (read []uint64) {
	for _, last := range topics {
		if s.uses[last.ID].hasReader(s.at - int64(last.Age)) {
			read = append(read, last.ID)
		}
	}
	return read
}

// listUnread adds up what the nodes offer. It leaves out a topic that any node knows a reader of, because a reader may
// use a follower, or only some partitions.
func (m *Monitor) listUnread(ctx context.Context, offers []unreadTopic) []activity.UnreadTopic {
	sums := map[uint64]unreadTopic{}
	for _, t := range offers {
		if other, found := sums[t.ID]; found {
			t.Messages += other.Messages
			t.Age = min(t.Age, other.Age)
		}
		sums[t.ID] = t
	}
	if len(sums) > 0 && m.options.Cluster != nil {
		var q query
		for _, id := range slices.Sorted(maps.Keys(sums)) {
			q.Read = append(q.Read, sums[id].lastMessage)
		}
		_, replies := m.askAll(ctx, &q)
		for _, r := range replies {
			for _, id := range r.Read {
				delete(sums, id)
			}
		}
	}
	var list []activity.UnreadTopic
	for _, t := range slices.SortedFunc(maps.Values(sums), mostMessagesFirst) {
		list = append(list, t.UnreadTopic)
	}
	return list[:min(len(list), listed)]
}
