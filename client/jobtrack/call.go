package jobtrack

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// isCall reports whether the job is a call. It is not once it has continued in a flow.
func (j Job) isCall() bool { return jobwire.IsCallID(j.ID) }

// callsByID drops the positions of calls, because a caller may have no right to look up a job by its position.
func callsByID(jobs []jobwire.Selector) []jobwire.Selector {
	named := make([]jobwire.Selector, len(jobs))
	for i, job := range jobs {
		if jobwire.IsCallID(job.ID) {
			job.Offset, job.Ticket = protocol.NoStop, 0
		}
		named[i] = job
	}
	return named
}

// WaitForCall is Wait for a call that expires at the deadline of ctx. That expiry is reported as the caller's timeout,
// whichever of the two is noticed first.
func (t *Tracker) WaitForCall(ctx context.Context, job Job) (Status, error) {
	status, err := t.Wait(ctx, job)
	deadline, _ := ctx.Deadline()
	if err == nil && status.State != protocol.StateAcked && time.Until(deadline) <= 0 {
		return status, context.DeadlineExceeded
	}
	return status, err
}

// CallFailure tells a caller why its call, which has ended, has no answer.
func (s PublicStatus) CallFailure() (reason string, failed bool) {
	switch {
	case s.State == protocol.StateAcked:
		return s.ResultError, s.ResultError != ""
	case s.Filtered:
		return "it does not match the filter of the queue", true
	}
	// The queue's prefix says why a job is dead, which for a call is always its failure.
	for _, prefix := range []string{"max-attempts: ", "rejected: "} {
		if text, found := strings.CutPrefix(s.Error, prefix); found {
			return text, true
		}
	}
	return cmp.Or(s.Error, s.State.String()), true
}
