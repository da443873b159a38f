package letters

import (
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/broker/auth/permission"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/storage"
)

// refusalPause separates the attempts of a queue whose letters are refused.
const refusalPause = 10 * time.Second

// isRefusal reports whether err is a refusal of admit. That concerns one queue, and is no failure of the broker.
func isRefusal(err error) bool {
	return rpc.DeadLettersMustWait.Matches(err)
}

// admit refuses the letters of a restricted queue (see permission.RestrictedReaders) if they could fill the disk, or
// make retention remove the letters of other queues. The messages then wait in their queue. The limits apply only to a
// topic's default dead-letter topic, because any other was named by a user who may write to it.
func (r *Receiver) admit(ctx context.Context, source *LetterSource, bytes int64) error {
	log, err := r.log.Ready()
	topic := r.log.Topic.Name()
	if err != nil || topic != source.Topic+protocol.DeadLetterSuffix || !r.log.Node.Restricted.Has(source.Topic, source.reader()) {
		return err
	}
	settings, stored := r.log.Topic.Settings(), log.Usage().Published
	// Any batch fits into an empty partition, so that none waits forever.
	if isEmpty := log.Start() == log.Written().Offset; isEmpty {
		return nil
	}
	refuse := func(cause, remedy string) error {
		return &protocol.Error{Code: protocol.Quota,
			Detail: fmt.Sprintf("the dead letters of the restricted queue %s wait, because %s %s", source.reader(), topic, cause),
			Hint:   remedy + "; " + permission.RestrictedAdvice}
	}
	if r.log.Node.Store.PressureOf(stored*int64(settings.Partitions)) != storage.PressureNone {
		return refuse("takes most of the disk", "trim that topic or give it more room")
	}
	if limit := settings.RetentionBytes; limit == 0 || stored <= limit/2 && stored+bytes <= limit {
		// Far from the size limit, the letters cannot push out others.
		return nil
	}
	if hasOthersLetters, err := r.hasLettersOfOthers(ctx, source); err != nil || !hasOthersLetters {
		return err
	}
	return refuse("has letters of other queues, and would exceed half of its retention_bytes", "redrive or drop its letters, or raise that limit")
}

// newestLetters is the last run of consecutive letters from one queue, as far as the partition has been read.
type newestLetters struct {
	topic, queue string
	base, end    uint64
}

// add is given the partition's letters in order, and keeps track of where the latest unbroken sequence of letters from
// one queue begins.
func (n *newestLetters) add(letter *protocol.Record) {
	facts, _ := jobwire.SplitDeadLetterHeaders(letter.Headers)
	topic, _ := facts.Get(jobwire.HeaderOriginTopic)
	queue, ofQueue := facts.Get(jobwire.HeaderSubscription)
	if !ofQueue {
		queue, _ = facts.Get(jobwire.HeaderOriginGroup)
	}
	if string(topic) != n.topic || string(queue) != n.queue {
		n.topic, n.queue, n.base = string(topic), string(queue), n.end
	}
	n.end = letter.Offset + 1
}

// hasLettersOfOthers reports whether the partition has a letter from another queue than source, at or after the oldest
// letter that is still waiting. For that it is enough to know where the newest sequence of letters from one queue
// begins. It keeps that in r.newest between calls, so each letter is read only once.
func (r *Receiver) hasLettersOfOthers(ctx context.Context, source *LetterSource) (bool, error) {
	const step = 256 // offsets that are read while appends wait
	log, first := r.log.Storage, max(r.host.FirstOpen(), r.log.Start())
	visible := log.Visible().Offset
	for ctx.Err() == nil {
		r.turn.Lock()
		from := max(first, r.newest.end)
		to := max(from, min(from+step, visible))
		err := logread.ScanRecords(log, from, to, r.log.HandOverUnlessLost, r.newest.add)
		if err == nil {
			r.newest.end = max(r.newest.end, to)
		}
		newest := r.newest
		r.turn.Unlock()
		if err != nil {
			return false, err
		}
		if to < visible {
			continue
		}
		if newest.topic == source.Topic && newest.queue == source.reader() {
			return newest.base > first, nil
		}
		return newest.end > first, nil
	}
	return false, ctx.Err()
}
