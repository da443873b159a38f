package meter

import (
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// typicalError keeps one failed job as an example. By the majority vote of Boyer and Moore, it has the error of most
// recent failures if there is such an error.
type typicalError struct {
	reason string
	offset uint64
	votes  uint64 // halved in each interval
}

// add counts an item's failures as votes for their reason. Another reason takes votes away, until it replaces the
// current one.
func (t *typicalError) add(it *protocol.Settled) {
	n := uint64(it.Records)
	switch {
	case it.Reason == t.reason:
		t.offset, t.votes = it.Base, t.votes+n
	case n > t.votes:
		*t = typicalError{it.Reason, it.Base, n - t.votes}
	default:
		t.votes -= n
	}
}

// job returns the failed job that the diagnosis shows as an example, or nil if no failure had a reason. The error is
// cut down to the worker's own text, without the broker's prefix and without a stack.
func (t *typicalError) job(partition uint32) *activity.Job {
	if t.reason == "" {
		return nil
	}
	text := strings.TrimPrefix(strings.TrimPrefix(t.reason, queue.ReasonMaxAttempts), queue.ReasonRejected)
	text = strings.TrimPrefix(text, jobwire.NoResultPrefix)
	return &activity.Job{Partition: partition, Offset: t.offset, Votes: t.votes, Error: activity.Quote(display.ErrorLine(text))}
}

// slowestMemory is how long the slowest job remains the measure for others.
const slowestMemory = time.Hour

// slowestJob is the longest time from lease to ack in the last two periods that had an ack.
type slowestJob struct {
	current, previous time.Duration
	since             int64 // when the current period began
}

// add records how long an acked job has run, and starts a new period if the current one is over.
func (s *slowestJob) add(took time.Duration, now int64) {
	if env.Age(s.since, now) > slowestMemory {
		*s = slowestJob{previous: s.current, since: now}
	}
	s.current = max(s.current, took, 1)
}

// maxUnwritten bounds the dying messages that a sample counts.
const maxUnwritten = 100

// noteDying detects dead letters that cannot be written. A message is normally dying only for a moment, so if the same
// one is first in two samples in a row, the dying messages count as unwritten.
func (q *Queue) noteDying() {
	m, dying := q.Meter, q.Machine.Dying(maxUnwritten, nil)
	before := m.firstDying
	m.firstDying, m.unwritten = 0, 0
	if len(dying) > 0 {
		m.firstDying = dying[0].Offset + 1
	}
	if m.firstDying == before {
		m.unwritten = uint64(len(dying))
	}
}

// longestChain is the longest chain that has continued in a queue within activity.Window.
type longestChain struct {
	step uint64
	job  uint64 // the offset of the job that returned that step
	at   int64  // ns since 1970
}

// Note is called when a job has ended with successors or a batch. It remembers the chain if that is the longest recent
// one, so that the diagnosis can point to a flow that never ends.
func (c *longestChain) Note(job uint64, r *txn.Record, e *flow.Ending, now int64) {
	next := protocol.Frame(e.Callback)
	if e.Kind == flow.KindThen {
		next, _ = txn.CutFrame(r.Outputs[e.Output].Frames)
	}
	records := protocol.Records(next)
	if !records.Next() {
		return
	}
	origin, _ := flow.OriginOf(records.Record.Headers)
	if step := origin.Depth + 1; step >= c.step || !c.isRecent(now) {
		*c = longestChain{step: step, job: job, at: now}
	}
}

func (c *longestChain) isRecent(now int64) bool { return env.Age(c.at, now) < activity.Window }

func (c *longestChain) IsLong(now int64) bool { return c.step >= activity.LongChain && c.isRecent(now) }

// read returns the longest recent chain of steps for the diagnosis, or nil unless it is long enough to suggest a flow
// that never ends.
func (c *longestChain) read(partition uint32, now int64) *activity.Chain {
	if !c.IsLong(now) {
		return nil
	}
	return &activity.Chain{Step: c.step, Job: activity.Job{Partition: partition, Offset: c.job}}
}
