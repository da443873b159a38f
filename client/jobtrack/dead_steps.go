package jobtrack

import (
	"context"

	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// BeforeDeadSteps finds the jobs that must also be cancelled so that a redrive cannot resume a flow. It follows the
// flow from job, one partition at a time. Wherever the lookup passes a batch that has dead steps, it returns the job at
// which that lookup began, since cancelling that job cancels those steps.
func (t *Tracker) BeforeDeadSteps(ctx context.Context, job Job) (jobs []Status, err error) {
	job.Follow = jobwire.Redrives | jobwire.Steps
	for moved := true; moved; {
		a := t.lookUpOne(ctx, job)
		if a.Err != nil {
			return jobs, a.Err
		}
		if a.Status.PassedDeadSteps {
			first := job
			first.Follow = 0
			s, err := t.Status(ctx, first)
			if err != nil {
				return jobs, err
			}
			jobs = append(jobs, s)
		}
		job, moved = job.next(a)
	}
	return jobs, nil
}
