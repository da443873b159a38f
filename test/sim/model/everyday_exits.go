package model

import (
	"slices"
	"time"
)

// An unfinished job ends only by a verdict, a dead letter, its own queue's limit or a confirmed removal.

// checkExits states exit/lost: a job that a queue has taken is finished in the end, unless someone chose otherwise.
func (h *Everyday) checkExits(v *Verdict, q *EverydayQueue) {
	finished := q.firstSuccesses()
	for _, j := range h.Jobs {
		if _, done := finished[j]; done || !h.reaches(j, q) {
			continue
		}
		v.Require(q.mayHaveRemoved(j) || h.mayBeCancelled(j, q) || h.mayBeReplaced(j, q), "exit/lost",
			"%v has lost %v, which no worker has finished and nobody has removed", q, j)
	}
}

// reaches reports whether a job has certainly entered a queue.
func (h *Everyday) reaches(j *EverydayJob, q *EverydayQueue) bool {
	switch {
	case j.Topic != q.Topic || j.Publish.Outcome != Done:
		return false
	case j.isForOneQueue():
		return j.From == q
	case j.IsEvent && j.From == q:
		return false
	}
	// A filter examines a message a little after it has become due.
	examined := j.Publish.End + settlingTime
	if j.Delayed || h.isDisrupted(Period{j.Publish.Start, examined}) {
		examined = Never
	}
	takes := false
	for _, d := range q.Deployments {
		wanted := !d.Deleted && (d.Match == "" || d.Match == j.Type)
		if d.End < j.Publish.Start {
			takes = wanted
		} else if d.Start <= examined {
			takes = takes && wanted
		}
	}
	return takes
}

func (q *EverydayQueue) mayHaveRemoved(j *EverydayJob) bool {
	return slices.ContainsFunc(q.Removals, func(c Call) bool { return c.End >= j.Publish.Start })
}

// mayBeCancelled reports whether someone has asked to cancel a job in a queue, or to cancel the flow of a step.
func (h *Everyday) mayBeCancelled(j *EverydayJob, in *EverydayQueue) bool {
	for ; j.root() != j; j = j.Parent {
		in = j.From
	}
	return slices.ContainsFunc(in.Cancellations, func(c EverydayCancellation) bool { return c.Job == j && c.Outcome != Refused })
}

func (h *Everyday) mayBeReplaced(j *EverydayJob, q *EverydayQueue) bool {
	return q.Latest && j.Tenant != "" && slices.ContainsFunc(h.Jobs, func(other *EverydayJob) bool {
		isRival := other != j && other.Topic == j.Topic && other.Tenant == j.Tenant
		return isRival && other.Publish.End >= j.root().Publish.Start
	})
}

// checkCallbacks states exit/callback: a callback that does not look at its parts runs only after all have succeeded.
func (q *EverydayQueue) checkCallbacks(v *Verdict) {
	finished := q.firstSuccesses()
	for _, run := range q.Runs {
		for _, part := range run.Job.Parts {
			at, done := finished[part]
			// A part has succeeded when its handler returns, which is before the broker learns of it.
			v.Require(done && at <= run.From, "exit/callback", "%v runs the callback %v, although its part %v has not succeeded", q, run.Job, part)
		}
	}
}

// letterTime is how soon a rejected job becomes a dead letter, and so frees its key. It allows for a slow disk.
const letterTime = 15 * time.Second

// EverydayLetter is a dead letter.
type EverydayLetter struct {
	Queue  *EverydayQueue
	Job    *EverydayJob
	Stored time.Duration
}

// CheckLetters states exit/letter: a rejected job soon has its dead letter, whatever other queues do. The letters are all
// that were stored in the period.
func (h *Everyday) CheckLetters(p Period, letters []EverydayLetter) (v Verdict) {
	for _, q := range h.Queues {
		for _, run := range q.Runs {
			due := run.Until + letterTime
			isWatched := run.Result == RunRejected && run.From >= p.From && due <= p.Until
			// A rewind may run the job again in place of its letter.
			if !isWatched || h.isDisrupted(run.Period) || len(q.Rewinds) > 0 {
				continue
			}
			stored := slices.ContainsFunc(letters, func(l EverydayLetter) bool { return l.Queue == q && l.Job == run.Job && l.Stored <= due })
			v.Require(stored, "exit/letter", "%v has no dead letter %v after %v rejected it", run.Job, letterTime, q)
		}
	}
	return v
}
