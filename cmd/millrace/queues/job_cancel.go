package queues

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// countedSteps bounds the steps of a flow that are read before it is cancelled.
const countedSteps = 1000

// cancellation is one run of jobs cancel.
type cancellation struct{ agree *verb.Consent }

// run cancels a job and prints its status. It fails if the job had already ended in another way.
func (x cancellation) run(ctx context.Context, c *cli.Call, t target) error {
	q, err := t.client.Queue(t.topic, t.queue)
	if err != nil {
		return err
	}
	if !x.agree.Given() {
		if ok, err := x.confirm(ctx, c, q, t); !ok {
			return err
		}
	}
	s, err := q.Cancel(ctx, t.job)
	if err == nil {
		err = show(c, t.of(s), s, "")
	}
	if err == nil && s.State != protocol.StateCancelled {
		return fmt.Errorf("the job was already %s", stateText(s))
	}
	return err
}

// confirm asks before several jobs end. In a dry run it prints their number and the job's status instead.
func (x cancellation) confirm(ctx context.Context, c *cli.Call, q *client.Queue, t target) (ok bool, err error) {
	f, err := q.Flow(ctx, t.job, countedSteps, 0)
	if err != nil {
		return false, err
	}
	jobs := cancellableJobs(f)
	switch {
	case x.agree.Dry:
		c.Notice("would cancel %s", cli.Plural(jobs, "job"))
		return false, show(c, t.queueRef, f.Steps[0].Status, "")
	case jobs <= 1:
		return true, nil
	}
	return x.agree.Ask(c, t.queue, fmt.Sprintf("This cancels a flow with %d unfinished jobs, and those that they start meanwhile.", jobs))
}

// cancellableJobs counts the jobs that cancelling a flow ends: its current step or callback, and the parts and
// additional successors that can still run. The jobs that those have started are not counted.
func cancellableJobs(f client.Flow) int {
	last := f.Steps[len(f.Steps)-1]
	continues := f.More || last.Status.Continued && !last.Status.BatchCancelled
	if !continues && (!canRun(last.Status.State) || last.FlowCancelled) {
		return 0
	}
	jobs := 1
	for _, step := range f.Steps {
		if step.Batch != nil {
			for state, parts := range step.Batch.States {
				if canRun(state) {
					jobs += parts
				}
			}
		}
		if step.Also != nil {
			for _, also := range step.Also.Jobs {
				if canRun(also.State) {
					jobs++
				}
			}
		}
	}
	return jobs
}

// canRun reports whether a job in that state can still run, if only after a redrive.
func canRun(state protocol.MessageState) bool {
	return !jobwire.Ended(state) || state == protocol.StateDead
}
