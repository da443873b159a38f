package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// ErrNoWorker means that a job with RequireWorker has not ended, and that its queue has no worker.
var ErrNoWorker = errors.New("the queue has no worker")

// RequireWorker makes Status, Wait and Watch fail at once with ErrNoWorker if the job has not ended and Queue.HasWorker
// is false. The job stays in the queue.
func (j Job) RequireWorker() Job {
	j.requireWorker = true
	return j
}

// HasWorker reports whether the queue has a worker, busy or idle. It is also true while a partition does not answer,
// because a worker may be connected there.
func (q *Queue) HasWorker(ctx context.Context) (bool, error) {
	var reply adminwire.StatusReply
	if err := q.c.link.Ask(ctx, protocol.OpSubscriptionActivity, q.cfg.Topic, &protocol.SubscriptionName{Name: q.cfg.Spec.Name}, &reply); err != nil {
		return false, err
	}
	var figures struct { // a part of activity.Queue, which applications should not have to link
		Workers    int `json:"worker_count"`
		Partitions int `json:"partitions"`
		Measured   int `json:"partitions_measured"`
	}
	if err := json.Unmarshal([]byte(reply.JSON), &figures); err != nil {
		return false, err
	}
	return figures.Workers > 0 || figures.Measured < figures.Partitions, nil
}

// checkWorker implements Job.RequireWorker. It asks for the workers before the status, so that a worker which finishes
// the job and then exits causes no error.
func (q *Queue) checkWorker(ctx context.Context, job Job) (JobStatus, error) {
	if !job.requireWorker {
		return JobStatus{}, nil
	}
	if present, err := q.HasWorker(ctx); present || err != nil {
		return JobStatus{}, err
	}
	job.requireWorker = false
	status, err := q.Status(ctx, job.Follow().OmitResult())
	if err != nil || status.Ended() || status.Chained {
		return status, err
	}
	return status, fmt.Errorf("%s of %s: %w", q.cfg.Spec.Name, q.cfg.Topic, ErrNoWorker)
}
