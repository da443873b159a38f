package model

import (
	"fmt"
	"slices"
	"time"
)

// Everyday is the history of some services that use their brokers in ordinary ways for months. Its rules are promises
// as a user would state them, without the exceptions of the manual. They say nothing about how a broker keeps them: it
// may refuse an action, or make a dead letter.
type Everyday struct {
	Jobs    []*EverydayJob // by number
	Queues  []*EverydayQueue
	Readers []*EverydayReader

	// Disruptions are the times in which a node or a worker failed, or in which the clocks skipped days. A lease can
	// end then without its handler's knowledge.
	Disruptions []Period
}

// EverydayJob is a message. A handler's steps and events are new jobs in each of its runs.
type EverydayJob struct {
	Number  int
	Topic   string
	Tenant  string // the key of the first job of its flow
	Type    string // what filters examine
	Delayed bool
	Publish Call
	Address *Address // nil unless its publisher was told

	Parent  *EverydayJob   // whose handler returned it; nil = a publisher sent it
	From    *EverydayQueue // of that handler
	IsEvent bool           // that handler has emitted it
	Parts   []*EverydayJob // if it is the callback of a batch
}

// String names the job in a violation.
func (j *EverydayJob) String() string { return fmt.Sprint("job ", j.Number) }

// isForOneQueue reports whether the job is meant for one queue of its topic.
func (j *EverydayJob) isForOneQueue() bool {
	return j.Parent != nil && !j.IsEvent && j.Parent.Topic == j.Topic
}

// isInOrder reports whether the job has a place in the order of its key: one publisher has sent all of these.
func (j *EverydayJob) isInOrder() bool {
	return j.Parent == nil && j.Tenant != "" && !j.Delayed && j.Publish.Outcome == Done
}

// root returns the first job of its flow.
func (j *EverydayJob) root() *EverydayJob {
	if j.Parent == nil || j.IsEvent {
		return j
	}
	return j.Parent.root()
}

// EverydayQueue is what a service has declared of its queue, and what its workers and operators did.
type EverydayQueue struct {
	Topic, Name string

	Ordered, Latest bool
	MaxAttempts     int // 0 = it names none
	KeyRate         int // per second; 0 = none

	Deployments   []EverydayDeployment // those that the broker has accepted
	Runs          []*EverydayRun       // by their start
	Cancellations []EverydayCancellation
	Removals      []Call // purges and deletions, which an operator has confirmed
	Rewinds       []Call
}

// String names the queue in a violation.
func (q *EverydayQueue) String() string { return q.Topic + "/" + q.Name }

// EverydayDeployment is the filter of a queue from some time on.
type EverydayDeployment struct {
	Call
	Match   string // the one type that it takes; empty = all
	Deleted bool   // there is no queue
}

// EverydayCancellation is a request to cancel a job, with its flow.
type EverydayCancellation struct {
	Call
	Job       *EverydayJob
	Confirmed bool   // the answer was that this very job is cancelled
	Objection string // why the broker will not do it, if it says so
}

// RunResult is how the run of a handler has ended.
type RunResult uint8

// The results.
const (
	RunAbandoned RunResult = iota // it is still running, or its context has ended
	RunSucceeded
	RunFailed
	RunRejected // it asked for a dead letter
)

// String names the result.
func (r RunResult) String() string {
	return [...]string{"abandons", "finishes", "fails", "rejects"}[r]
}

// EverydayRun is one call of a queue's handler. It lasts until the handler returns, which is when its context ends at the
// latest.
type EverydayRun struct {
	Period
	Job     *EverydayJob
	Key     string
	Address Address
	Result  RunResult
}

// Check judges a history in which all handlers were repaired in the end, and all dead letters redriven.
func (h *Everyday) Check() (v Verdict) {
	for _, r := range h.Readers {
		h.checkGaps(&v, r)
		r.checkOrder(&v)
	}
	for _, q := range h.Queues {
		h.checkExits(&v, q)
		q.checkCallbacks(&v)
		h.checkRepeats(&v, q)
		q.checkCancellations(&v)
		q.checkOwnEvents(&v)
		h.checkExclusiveKeys(&v, q)
		q.checkNewestWins(&v)
		q.checkAttempts(&v)
		h.checkKeyRate(&v, q)
	}
	return v
}

// settlingTime is how long a verdict or a cancellation may be on its way, also on a slow disk.
const settlingTime = 3 * time.Second

// isDisrupted reports whether a disruption may have affected what happened in a period.
func (h *Everyday) isDisrupted(p Period) bool {
	return slices.ContainsFunc(h.Disruptions, func(d Period) bool {
		return d.From <= p.Until+settlingTime && p.From <= d.Until+recoveryTime
	})
}

// rewindsBy counts the rewinds that may have begun by t.
func (q *EverydayQueue) rewindsBy(t time.Duration) (n int) {
	for _, rewind := range q.Rewinds {
		if rewind.PossibleBy(t) {
			n++
		}
	}
	return n
}

// firstSuccesses returns when a handler of the queue first finished each job.
func (q *EverydayQueue) firstSuccesses() map[*EverydayJob]time.Duration {
	first := map[*EverydayJob]time.Duration{}
	for _, run := range q.Runs {
		if _, found := first[run.Job]; !found && run.Result == RunSucceeded {
			first[run.Job] = run.Until
		}
	}
	return first
}
