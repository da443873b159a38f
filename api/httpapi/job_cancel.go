package httpapi

import (
	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
)

type cancelJobInput struct {
	queuePath
	Partition *uint32 `json:"partition" doc:"Required with offset or ticket if the topic has several partitions."`
	Offset    *uint64 `json:"offset"`
	Ticket    *uint64 `json:"ticket"`
	ID        *string `json:"id"`
	TopicID   string  `json:"topic_id" doc:"From the publish or a status. With it, no job of a later topic of the same name is cancelled."`
}

// cancelJob cancels one job, which the request names by offset, ticket or ID, and returns its status.
func cancelJob(x *exchange, in *cancelJobInput) (jobStatus, error) {
	named := awaitedJob{in.Topic, in.Queue, in.Partition, in.Offset, in.Ticket, in.ID, in.TopicID}
	at, err := named.job(x)
	if err != nil {
		return jobStatus{}, err
	}
	job := client.JobWithID(at.ID).InPartition(at.Partition)
	if in.Offset != nil {
		job = client.JobAt(at.Partition, at.Offset)
	} else if in.Ticket != nil {
		job = client.JobWithTicket(at.Partition, at.Ticket).WithID(at.ID)
	}
	job = job.InTopic(at.TopicID)
	return withClient(func(a admin, _ *cancelJobInput) (jobStatus, error) {
		q, err := a.Queue(in.Topic, in.Queue)
		if err != nil {
			return jobStatus{}, err
		}
		// The ID of a Python task is no message ID, and must first be resolved to its job.
		if named.mayBeTask() {
			if job, err = jobs.TaskJob(a.ctx, a.Client, in.Topic, at.ID, at.TopicID); err != nil {
				return jobStatus{}, err
			}
		}
		status, err := q.Cancel(a.ctx, job)
		return jobStatusOf(in.Topic, in.Queue, status), err
	})(x, in)
}
