package jobtrack

import (
	"context"

	"github.com/millrace-mq/millrace/internal/message/jobwire"
)

// BeforeDeadSteps follows the flow of a job. For each stay in a partition during which it passes a batch with dead steps, it
// returns the first job. Cancelling that job cancels those steps.
func (t *Tracker) BeforeDeadSteps(ctx context.Context, job Job) (jobs []Status, err error) {
	job.Follow = jobwire.Redrives | jobwire.Steps
	for moved := true; moved; {
		a := t.lookUp(ctx, job.Queue, []jobwire.Selector{job.Selector}, job.Follow)[0]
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
