package jobs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// A job's work can continue at another offset in two ways. A replacement under latest is named in the job's last SETTLE
// record. The copy that a redrive made is named in the ack of the job's dead letter, so the leader of the dead-letter
// partition is asked. That works for the redrives of every release. The queue itself remembers the copies of steps.

const (
	// maxReplacements bounds the replacements and steps that one lookup follows. The client continues from the last one.
	maxReplacements = 1024
	// redriveTimeout bounds the wait for the dead-letter topic in one request.
	redriveTimeout = 3 * time.Second
)

// follower lets a lookup report on the job in which the work of the requested job has continued: its successor, its
// replacement under the setting latest, or its redriven copy. moves says which of those the client wants followed. One
// follower serves all jobs of a request.
type follower struct {
	moves       jobwire.Search
	unavailable error // why the dead-letter topic did not answer; the other jobs do not wait for it again

	// see followPart
	parts     bool
	lastDeath jobwire.Finding
}

// follow moves j from an ended job to the job that has continued its work, again and again, until it reaches one that
// has not continued. After mostReplacements moves it leaves the rest to the client, so that one request does a limited
// amount of work.
func (f *follower) follow(ctx context.Context, j *jobSearch) error {
	for hops := 0; ; {
		var next uint64
		var err error
		switch {
		// The job has ended with successors or a batch.
		case j.Continued && f.moves.Has(jobwire.WithDetails):
			if err := j.findNext(ctx); err != nil || !f.moves.Has(jobwire.Steps) {
				return err
			}
			hops++
			clientContinues := j.Next.Placed() && !f.parts // a list of parts must have the end of each chain
			if hops > j.mostReplacements() && clientContinues {
				return nil
			}
			if moved, err := j.followStep(ctx); !moved || err != nil {
				return err
			}
			continue
		case f.moves.Has(jobwire.Steps|jobwire.Redrives|jobwire.Replacements) && j.mayHaveLostLink():
			next, err = f.afterLostLink(ctx, j)
		// A newer job with the same key has replaced this one.
		case j.SupersededBy != 0 && f.moves.Has(jobwire.Replacements) && hops < j.mostReplacements():
			next, err = j.lastReplacement(ctx, &hops)
		// The job may have been redriven.
		default:
			next, err = f.afterRedrive(ctx, j)
		}
		if next == 0 || err != nil {
			return err
		}
		*j = j.movedTo(next)
		if err := j.describe(ctx); err != nil {
			return err
		}
	}
}

// mayHaveLostLink reports whether a lookup cannot tell if the job's work has continued in another job. That is so if
// the job has ended, no record of how it ended was found, and a rewrite of the log has removed such records after the
// job. The job must then not be reported as the end of its flow.
func (j *jobSearch) mayHaveLostLink() bool {
	if j.State != protocol.StateSettled || j.decided != 0 {
		return false
	}
	log := j.log.Storage
	return log.RemovedFrom(logread.IndexOfOffset(log, j.Offset)).Links
}

// afterLostLink handles a job for which mayHaveLostLink is true. It returns an error, unless the job is a withheld
// callback. Such a callback never had a record of its end, and the queue knows what has become of it.
func (f *follower) afterLostLink(ctx context.Context, j *jobSearch) (next uint64, err error) {
	fate, _, err := j.readFate()
	switch {
	case err != nil:
		return 0, err
	case fate.Withheld:
		return f.afterWithholding(ctx, j, fate)
	}
	return 0, j.finder.unknown("no longer has the record of how offset %d ended, so it is unknown whether its work has continued", j.Offset)
}

// mostReplacements is maxReplacements, unless a test has made all steps short.
func (j *jobSearch) mostReplacements() int { return cmp.Or(j.log.Node.ScanSteps, maxReplacements) }

// movedTo starts the lookup of the job at another offset of the same queue, such as a successor or a part. It keeps
// what was learned on the way there, including the index that must be committed before the answer is sent.
func (j *jobSearch) movedTo(offset uint64) jobSearch {
	next := j.finder.search(j.queue)
	next.Offset, next.Chained, next.relied = offset, j.Chained, j.relied
	next.resumable = j.resumable
	return next
}

// lastReplacement follows a job that was replaced under the setting latest to the newest job of that chain, and returns
// its offset. It adds the number of steps to count, and stops when that reaches mostReplacements. A job normally ends
// after the one that it replaced, so each search of the log starts where the previous one ended.
func (j *jobSearch) lastReplacement(ctx context.Context, count *int) (uint64, error) {
	for at := *j; ; {
		next := at.movedTo(at.SupersededBy)
		if next.Offset > at.Offset { // a redriven job can be replaced by one that has long ended
			next.notBefore = at.decided
		}
		*count++
		if err := next.describe(ctx); err != nil || next.SupersededBy == 0 || *count == j.mostReplacements() {
			return next.Offset, err
		}
		at = next
	}
}

// copyOf returns the offset of the copy that a redrive has made of a dead job, or 0 if there is none in this partition.
// Only the ack of the job's dead letter names the copy, so it asks the dead-letter topic, and then checks the answer
// against the content of both messages.
func (f *follower) copyOf(ctx context.Context, j *jobSearch) (uint64, error) {
	death, holder, err := j.death(ctx)
	if err != nil || death.At == 0 {
		return 0, err
	}
	// The dead-letter topic has already failed in this request, so do not wait for it again.
	if f.unavailable != nil {
		return 0, f.unavailable
	}
	brief, cancel := context.WithTimeout(ctx, redriveTimeout)
	defer cancel()
	fate, err := j.finder.host.LetterFate(brief, holder, death)
	// After any error but an outage, the letter counts as gone, since no wait would bring it back.
	if err != nil && !IsOutage(err) {
		return 0, nil
	}
	if err != nil {
		f.unavailable = fmt.Errorf("the job is dead, and %s cannot tell now whether it was redriven: %w", holder, err)
		return 0, f.unavailable
	}
	j.letterWaits = fate.Waits // the job can still be redriven
	// A deleted topic of the same name may have left a letter with this address.
	if fate.RedrivenTo == "" || !j.mayHold(j.Offset, fate.Content) {
		return 0, nil
	}
	topic := j.log.Topic.Name()
	// A redrive in a transaction names only the topic, so the copy's offset must be searched for.
	if fate.RedrivenTo == topic {
		return j.searchCopy(ctx, fate)
	}
	to, err := protocol.ParseAddress(fate.RedrivenTo)
	inPartition := err == nil && to.Topic == topic && to.Partition == j.log.Number
	if !inPartition || to.Offset <= j.Offset || to.Offset >= j.log.Storage.Written().Offset || !j.mayHold(to.Offset, fate.Content) {
		return 0, nil
	}
	return to.Offset, nil
}

// IsOutage reports whether a request that failed with err may succeed later without an operator.
func IsOutage(err error) bool {
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return true
	}
	failed := code.Of(err).Code
	return failed.Retriable() || failed == protocol.UnknownOutcome
}

// death returns what is needed to find a dead job's letter, and the name of the dead-letter topic (holder). The letter
// is searched for by time, so it reads from the log when the job was marked as dead. d.At is 0 if there is no letter:
// it is not stored yet, or the queue keeps none.
func (j *jobSearch) death(ctx context.Context) (d Death, holder string, err error) {
	q, err := j.queue.Lock()
	if err != nil {
		return d, "", err
	}
	d, holder = Death{Source: q.Source, Offset: j.Offset}, q.DeadLetter
	// A job that died before the last rewind has not been replayed since, so its older letter still counts.
	if j.decided < q.Rewound {
		d.Source.Since = 0
	}
	dying := q.Machine.State(j.Offset) == protocol.StateDead
	ranges := q.OutcomeIndex.Find(j.Offset)
	q.Unlock()
	if dying || holder == protocol.NoDeadLetter {
		return d, holder, nil
	}
	var record protocol.SettleRecord
	_, err = j.scan(ctx, ranges, logindex.Range{First: max(j.decided, 1), Last: math.MaxUint64}, func(f protocol.Frame) (bool, error) {
		if f.Opcode() != protocol.ControlSettle {
			return false, nil
		}
		if err := record.Decode(f.Body()); err != nil || record.Generation != j.generation {
			return false, err
		}
		for _, it := range record.Items {
			if it.Verb == protocol.SettledDead && it.Base <= j.Offset && j.Offset < it.End() {
				d.At = int64(f.Header().Timestamp())
			}
		}
		return d.At != 0, nil
	})
	return d, holder, err
}

// mayHold checks a supposed link between a dead job and its redriven copy: it reports whether the message at an offset
// has the key and value of c. A message that cannot be read gets the benefit of the doubt, because compaction may have
// removed it.
func (j *jobSearch) mayHold(offset uint64, c Content) bool {
	frames := j.log.Storage.FrameReader()
	defer frames.Close()
	r, _, err := logread.Record(frames, offset)
	return err != nil || contentOf(&r, nil).Body == c.Body
}

// searchCopy finds the copy of a dead job that was redriven in a transaction. The letter's ack then names only the
// topic, so it searches around the time of the redrive for a message with the same content and one more redrive. It
// returns 0 if there is none, or if the transaction may have had two such messages.
func (j *jobSearch) searchCopy(ctx context.Context, fate LetterFate) (found uint64, err error) {
	want := fate.Content
	want.Redrives++
	isCopy := func(r *protocol.Record) bool { return r.Offset > j.Offset && contentOf(r, r.Headers) == want }
	err = logread.ScanRecordsNear(ctx, j.log.Storage, fate.At, func(r *protocol.Record) bool {
		if isCopy(r) {
			found = r.Offset
		}
		return found != 0
	})
	if found == 0 || err != nil {
		return 0, err
	}
	if ambiguous, err := j.anyInOutput(found, isCopy); ambiguous || err != nil {
		return 0, err
	}
	return found, nil
}

// anyInOutput reports whether another message that satisfies match lies so close to the one at an offset that the same
// transaction may have stored both. searchCopy uses it to notice that it cannot tell which is the right copy.
//
// Bounds: txn.MaxRedriven messages and about txn.MaxBytes in each direction.
func (j *jobSearch) anyInOutput(offset uint64, match func(*protocol.Record) bool) (found bool, err error) {
	var size int
	inOutput := func(r *protocol.Record) bool {
		found = match(r)
		size += protocol.RecordSize(r.Key, r.Value, r.Headers)
		return !found && size < txn.MaxBytes
	}
	// The earlier side is read backwards, so that the limit cuts off its far end.
	for at := offset; at > 0 && offset-at < txn.MaxRedriven && size < txn.MaxBytes; at-- {
		if err := logread.ScanRecordsWhile(j.log.Storage, logread.Range{From: at - 1, To: at}, inOutput); found || err != nil {
			return found, err
		}
	}
	size = 0
	err = logread.ScanRecordsWhile(j.log.Storage, logread.Range{From: offset + 1, To: min(offset+txn.MaxRedriven, j.log.Storage.Visible().Offset)}, inOutput)
	return found, err
}
