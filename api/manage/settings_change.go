package manage

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// CheckSettingsChange validates a change of a topic's settings as the broker would, for a preview that sends no change.
// have is the topic's current settings, and asked the changes.
func CheckSettingsChange(name string, have, asked protocol.TopicSettings) error {
	if err := protocol.ValidClientTopic(name); err != nil {
		return err
	}
	was, _ := have.Get(protocol.SettingPartitions)
	if n, ok := asked.Get(protocol.SettingPartitions); ok && n < was {
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("topic %s: the partition count cannot be lowered: %d to %d", name, was, n),
			Hint: "to have fewer partitions, delete the topic and create it again"}
	}
	after, err := catalog.SettingsOf(asked, have)
	if err != nil {
		return err
	}
	return cmp.Or(settingrules.CheckLags(after.List()), settingrules.CheckLimits(have, asked))
}

// Removal is what a change of settings removes from all partitions of a topic.
type Removal struct {
	settingrules.Removal
	Compacts  bool // the topic becomes compacted
	Uncounted int  // partitions whose figures are missing

	ExpiredJobs uint64 // at most this many unfinished jobs are older than a lower ttl
	Losses      Losses // by the Messages that leave the log
	OldLetters  uint64 // at most this many are older than the retention that TOPIC.dlq gets

	topic  string
	stored uint64 // the offsets that the topic has now
}

// PreviewSettingsChange asks what some changes remove from a described topic. It cannot fail: a partition that gives no answer
// is Uncounted.
func PreviewSettingsChange(ctx context.Context, cl *client.Client, info *protocol.TopicInfo, changes protocol.TopicSettings) Removal {
	stricter := settingrules.StricterAfter(info.Settings, changes)
	total := Removal{Compacts: stricter.Compaction, topic: info.Name}
	for _, p := range info.Partitions {
		total.stored += p.End - p.Start
	}
	if stricter.TTL {
		ttl, _ := changes.Get(protocol.SettingTTL)
		total.countExpiredJobs(ctx, cl, info, catalog.Millis(ttl))
	}
	if !stricter.Retention && !stricter.Archive {
		return total
	}
	total.OldLetters = countOldLetters(ctx, cl, info, changes)
	answers := make([]*settingrules.Removal, len(info.Partitions))
	askEach(ctx, len(answers), func(ctx context.Context, i int) {
		p := &info.Partitions[i]
		if lacksLeader := p.State == protocol.PartitionFailed && p.End == 0; lacksLeader {
			return
		}
		var answer settingrules.Removal
		request := settingrules.RemovalQuery{Partition: uint32(i), Settings: changes}
		if raw.Of(cl).Ask(ctx, protocol.OpRemovalPreview, info.Name, &request, &answer) == nil {
			answers[i] = &answer
		}
	})
	var affected []settingrules.LossQuery
	for i, answer := range answers {
		total.add(answer)
		if answer != nil && answer.Messages > 0 {
			affected = append(affected, settingrules.LossQuery{Partition: uint32(i), Settings: changes})
		}
	}
	total.Losses = askLosses(ctx, cl, info.Name, affected)
	total.Uncounted = min(total.Uncounted, len(info.Partitions)) // both counts may have missed a partition
	return total
}

// countOldLetters counts what TOPIC.dlq may lose when its retention follows the changes of the described topic.
func countOldLetters(ctx context.Context, cl *client.Client, info *protocol.TopicInfo, changes protocol.TopicSettings) uint64 {
	after, changed := changes.Get(protocol.SettingRetention)
	if !changed {
		return 0
	}
	letters, err := cl.DescribeTopic(ctx, info.Name+protocol.DeadLetterSuffix)
	if err != nil { // most topics have none
		return 0
	}
	before, _ := info.Settings.Get(protocol.SettingRetention)
	present, _ := letters.Settings.Get(protocol.SettingRetention)
	next, falls := catalog.FollowedRetention(catalog.Millis(present), catalog.Millis(before), catalog.Millis(after))
	if !falls {
		return 0
	}
	followed := protocol.TopicSettings{{ID: protocol.SettingRetention, Value: uint64(next.Milliseconds())}}
	return PreviewSettingsChange(ctx, cl, &letters, followed).Messages
}

// countExpiredJobs counts the unfinished jobs of all queues that are older than ttl.
func (r *Removal) countExpiredJobs(ctx context.Context, cl *client.Client, info *protocol.TopicInfo, ttl time.Duration) {
	for listed, err := range cl.Subscriptions(ctx, info.Name) {
		var queue protocol.SubscriptionInfo
		if err == nil {
			queue, err = cl.DescribeSubscription(ctx, info.Name, listed.Spec.Name) // a list lacks the partitions
		}
		if err != nil {
			r.Uncounted = len(info.Partitions)
			return
		}
		r.ExpiredJobs += unfinishedOlderThan(ctx, cl, info.Name, withUnreachedJobs(ctx, cl, info.Name, queue), ttl)
	}
}

// add adds what a change of settings would remove from one partition to the totals. p is nil if the partition gave no
// answer, which counts as Uncounted.
func (r *Removal) add(p *settingrules.Removal) {
	if p == nil {
		r.Uncounted++
		return
	}
	r.Messages += p.Messages
	r.Bytes += p.Bytes
	r.ArchiveMessages += p.ArchiveMessages
	r.ArchiveBytes += p.ArchiveBytes
	r.Archives = r.Archives || p.Archives
	r.Held = r.Held || p.Held
	r.Gaps = r.Gaps || p.Gaps && p.Messages+p.ArchiveMessages > 0
}

// NeedsConsent reports whether the change may remove something that the topic has now.
func (r *Removal) NeedsConsent() bool {
	counted := r.Messages + r.ArchiveMessages + r.ExpiredJobs + r.OldLetters
	return counted > 0 || r.Uncounted > 0 || r.Compacts && r.stored > 0
}

// AtMost reports whether fewer messages may be removed than are counted.
func (r *Removal) AtMost() bool { return r.Held || r.Gaps }

// Warnings describes the removal. There are none if the change removes nothing.
func (r *Removal) Warnings() (list []string) {
	if r.Messages > 0 {
		format := "this change removes %s from %s"
		if r.Archives {
			format = "this change moves %s of %s to its archive"
		}
		text := fmt.Sprintf(format, r.amount(r.Messages, r.Bytes), r.topic)
		if r.Held {
			text += "; queues, transactions or delayed messages may hold some back"
		}
		list = append(list, text)
		list = append(list, r.Losses.Warnings()...)
	}
	if r.ArchiveMessages > 0 {
		list = append(list, fmt.Sprintf("this change removes %s from the archive of %s", r.amount(r.ArchiveMessages, r.ArchiveBytes), r.topic))
	}
	if r.OldLetters > 0 {
		list = append(list, fmt.Sprintf("the retention of %s falls too, which removes at most %s; waiting ones stay",
			r.topic+protocol.DeadLetterSuffix, display.Count(r.OldLetters, "dead letter")))
	}
	if r.ExpiredJobs > 0 {
		jobs := display.Count(r.ExpiredJobs, "unfinished job")
		list = append(list, fmt.Sprintf("this change expires at most %s of %s", jobs, r.topic))
	}
	if r.Uncounted > 0 {
		list = append(list, fmt.Sprintf("this change may remove messages from %s of %s in which they could not be counted",
			display.Count(r.Uncounted, "partition"), r.topic))
	}
	if r.Compacts {
		text := fmt.Sprintf("after this change, %s keeps only the latest message of each key", r.topic)
		if r.stored > 0 {
			text += "; it has at most " + display.Count(r.stored, "message")
		}
		list = append(list, text)
	}
	return list
}

// amount formats a number of messages with their size, preceded by "at most" if the count is only an upper bound.
func (r *Removal) amount(messages, bytes uint64) string {
	text := fmt.Sprintf("%s (%s)", display.Count(messages, "message"), display.Size(int64(bytes)))
	if r.AtMost() {
		return "at most " + text
	}
	return text
}
