package httpapi

import (
	"cmp"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/client/jobtrack"
)

type leaveInput struct {
	queuePath
	Consumer string `query:"consumer" json:"consumer" doc:"The name that the worker gave to receive. Default: its address."`
}

func leave(x *exchange, s *session, in *leaveInput) (noContent, error) {
	return noContent{}, lease.Leave(x.r.Context(), s, in.name(), x.workerName(in.Consumer))
}

// workerName returns the name of the worker that has sent the request: the given one, or else its address.
func (x *exchange) workerName(given string) string {
	return cmp.Or(given, "http "+x.peer.addr.Addr().String())
}

// statusWithoutWorker returns a status with NoWorker if a job waits in a queue that has no worker. The rule is that of
// client.Job.RequireWorker.
func statusWithoutWorker(x *exchange, s *session, queue *queuePath, job jobtrack.Job) (jobStatus, error) {
	if present, err := withClient(hasWorker)(x, queue); present || err != nil {
		return jobStatus{}, err
	}
	status, err := s.Jobs().Status(x.r.Context(), job)
	if err != nil {
		return jobStatus{}, err
	}
	out := trackedStatus(status)
	out.NoWorker = !out.Ended && !out.Chained
	return out, nil
}

func hasWorker(a admin, in *queuePath) (bool, error) {
	q, err := a.Queue(in.Topic, in.Queue)
	if err != nil {
		return false, err
	}
	return q.HasWorker(a.ctx)
}
