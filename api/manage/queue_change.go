package manage

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/match"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// CompleteQueue returns the change that a complete declaration makes to a described queue. A share group's queue has
// another default than others: it does not retain unless that is declared.
func CompleteQueue(ctx context.Context, cl *client.Client, topic string, queue, declared *protocol.SubscriptionSpec) (protocol.SubscriptionSpec, error) {
	change := settingrules.CompleteQueue(topic, queue, declared)
	isRetain := func(s protocol.Setting) bool { return s.ID == protocol.SettingRetain }
	mayBeDefault := queue.Settings.Get(protocol.SettingRetain) == 0 && !slices.ContainsFunc(declared.Settings, isRetain)
	if !mayBeDefault {
		return change, nil
	}
	var reply settingrules.LabelReply
	if err := raw.Of(cl).Ask(ctx, protocol.OpSubscriptionLabels, topic, &protocol.SubscriptionName{Name: queue.Name}, &reply); err != nil {
		return change, err
	}
	if !settingrules.Retains(reply.Labels[settingrules.ShareGroup], declared) {
		// The change names that default even if it resets nothing, so that the setting does not look like one that stays.
		change.Settings = append(slices.DeleteFunc(change.Settings, isRetain), protocol.Setting{ID: protocol.SettingRetain})
	}
	return change, nil
}

// PreviewQueueChange describes the unfinished jobs that a described queue would lose by a change of its definition. The
// list is empty if it loses none. It cannot fail: where it gets no answer, it counts all unfinished jobs.
func PreviewQueueChange(ctx context.Context, cl *client.Client, topic string, queue *protocol.SubscriptionInfo, change *protocol.SubscriptionSpec) (warnings []string) {
	before := queue.Spec.Settings
	if settingrules.CompareQueueRevision(change.Settings, before).Outdated() {
		return nil
	}
	after := settingrules.ApplyToQueue(before, change.Settings)
	queue = withUnreachedJobs(ctx, cl, topic, *queue)
	warn := func(jobs uint64, format string, args ...any) {
		if jobs > 0 {
			amount, which := display.Count(jobs, "unfinished job"), fmt.Sprintf(format, args...)
			warning := fmt.Sprintf("this change removes at most %s of %s: %s", amount, queue.Spec.Name, which)
			warnings = append(warnings, warning)
		}
	}
	narrows := match.Narrows(queue.Spec.Match, change.Match) && settingrules.CheckFilter(queue.Spec.Name) == nil
	if narrows && unfinished(&queue.Counts) > 0 {
		warnings = append(warnings, unmatchedWarning(queue, change))
	}
	if after.Get(protocol.SettingRetain) < before.Get(protocol.SettingRetain) {
		warn(pastRetention(ctx, cl, topic, queue), "those that are older than the retention of %s", topic)
	}
	if after.Get(protocol.SettingLatest) > before.Get(protocol.SettingLatest) {
		jobs := unfinished(&queue.Counts)
		warn(jobs-min(jobs, 1), "all but the newest of each key")
	}
	was, timeout := before.Get(protocol.SettingDisconnectTimeout), after.Get(protocol.SettingDisconnectTimeout)
	if shortens := timeout != 0 && (was == 0 || timeout < was); shortens && queue.Consumers == 0 {
		warn(unfinished(&queue.Counts), "the queue is deleted once it has had no consumer for %s", parse.FormatDuration(catalog.Millis(timeout)))
	}
	return warnings
}

// unmatchedWarning says what becomes of the unfinished jobs that a narrower filter excludes.
func unmatchedWarning(queue *protocol.SubscriptionInfo, change *protocol.SubscriptionSpec) string {
	jobs := display.Count(unfinished(&queue.Counts), "unfinished job")
	if cmp.Or(change.DeadLetter, queue.Spec.DeadLetter) == protocol.NoDeadLetter {
		return fmt.Sprintf("%s keeps no dead letters, so it still delivers at most %s although the new filter excludes them", queue.Spec.Name, jobs)
	}
	return fmt.Sprintf("this change makes dead letters of at most %s of %s: those that do not match the new filter", jobs, queue.Spec.Name)
}

// withUnreachedJobs returns a queue's description with an upper bound of its ready jobs. After a rewind, the counts of
// a queue with a filter lack the waiting jobs until the replay has reached them, although a change can remove them.
func withUnreachedJobs(ctx context.Context, cl *client.Client, topic string,
	queue protocol.SubscriptionInfo) *protocol.SubscriptionInfo {
	if queue.Spec.Match == "" {
		return &queue
	}
	queue.Partitions = slices.Clone(queue.Partitions)
	query := settingrules.QueueContentQuery{Name: queue.Spec.Name}
	contents, errs := askContents(ctx, cl, topic, query, queue.Partitions)
	for i, content := range contents {
		p := &queue.Partitions[i]
		counts := &p.Counts
		// The replay may have reached some since the description, so its ready jobs are read again.
		ready := content.Ready + content.Unreached
		if errs[i] != nil { // any message from the floor on may be a waiting job
			ready = p.End - min(p.End, p.Floor+counts.Leased+counts.Retrying)
		}
		ready = max(ready, counts.Ready)
		queue.Counts.Ready += ready - counts.Ready
		counts.Ready = ready
	}
	return &queue
}

func unfinished(c *protocol.QueueCounts) uint64 { return c.Ready + c.Leased + c.Retrying }

// pastRetention returns at most how many of a queue's jobs only its setting retain keeps.
func pastRetention(ctx context.Context, cl *client.Client, topic string, queue *protocol.SubscriptionInfo) uint64 {
	info, err := cl.DescribeTopic(ctx, topic)
	if err != nil {
		return unfinished(&queue.Counts)
	}
	retention, _ := info.Settings.Get(protocol.SettingRetention)
	cleanup, _ := info.Settings.Get(protocol.SettingCleanup)
	if retention == 0 || !settingrules.Applies(protocol.Cleanup(cleanup), protocol.SettingRetention) {
		return 0
	}
	return unfinishedOlderThan(ctx, cl, topic, queue, catalog.Millis(retention))
}

// unfinishedOlderThan returns at most how many of a queue's unfinished jobs have that age. Those of a partition that does
// not answer all count.
func unfinishedOlderThan(ctx context.Context, cl *client.Client, topic string, queue *protocol.SubscriptionInfo, age time.Duration) (jobs uint64) {
	offsets, err := cl.Offsets(ctx, topic, protocol.Since(time.Now().Add(-age)))
	if err != nil {
		return unfinished(&queue.Counts)
	}
	firstYounger := make(map[uint32]uint64)
	for _, o := range offsets {
		if o.Status == protocol.OK {
			firstYounger[o.Partition] = o.Offset
		}
	}
	for _, p := range queue.Partitions {
		older := unfinished(&p.Counts)
		if end, known := firstYounger[p.Partition]; known {
			older = min(older, end-min(end, p.Floor))
		}
		jobs += older
	}
	return jobs
}
