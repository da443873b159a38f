package httpapi

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

const mediaBytes = "application/octet-stream"

type askInput struct {
	queuePath
	Wait        duration `query:"wait" doc:"How long to wait for the answer, at most 5m. The job does not start later. Default: 30s."`
	Key         *string  `query:"key" long:"yes"`
	Priority    string   `query:"priority" enum:"critical,high,normal,low,background"`
	MaxAttempts *uint16  `query:"max_attempts" doc:"Default: 1."`
	Headers     []string `query:"header" long:"yes" doc:"name:value; may be repeated."`
}

// ask publishes the body of the request as a call, and responds with the job's result.
func ask(x *exchange, s *session, in *askInput) (sent, error) {
	if err := cmp.Or(in.Wait.atMost("wait", maxWait), protocol.ValidGroup(in.Queue)); err != nil {
		return sent{}, err
	}
	wait := x.waitTime(cmp.Or(in.Wait, duration(jobwire.DefaultCallTimeout)))
	ctx, cancel := context.WithTimeout(x.r.Context(), wait)
	defer cancel()
	defer context.AfterFunc(x.stopping, cancel)()
	release, err := x.admitWaits(1)
	if err != nil {
		return sent{}, err
	}
	defer release()

	job, err := in.publish(x, s, wait)
	if err != nil {
		return sent{}, err
	}
	x.quota.ReleaseBody() // or long waits would take the memory that publishes and settles need
	x.quota.CountLargeStack()
	status, err := s.Jobs().WaitForCall(ctx, job)
	if err == nil {
		err = x.loadResult(s, &status)
	}
	if err != nil {
		return sent{}, unanswered(err)
	}
	if err := x.checkLogin(); err != nil { // it may have ended during the wait
		return sent{}, err
	}
	if reason, failed := status.Public().CallFailure(); failed {
		const code = http.StatusFailedDependency // not a 5xx, which proxies and clients would repeat
		return sent{}, &problem{Title: http.StatusText(code), Status: code, Code: "CALL_FAILED", Detail: reason}
	}
	x.send(http.StatusOK, []string{mediaBytes}, []byte(status.Result))
	return sent{}, nil
}

// publish stores the question, which expires after wait.
func (in *askInput) publish(x *exchange, s *session, wait time.Duration) (job jobtrack.Job, err error) {
	question := publishInput{topicPath: in.topicPath, Key: in.Key, Priority: in.Priority, MaxAttempts: in.MaxAttempts, TTL: duration(wait)}
	question.Headers = append([]string{jobwire.HeaderCall + ":" + in.Queue}, in.Headers...)
	p, err := question.check(x.r.Header, x.now())
	if err != nil {
		return job, err
	}
	if p.id != "" {
		return job, badRequest("a call takes no %s; publish a job with it, and wait for that", idempotencyKey)
	}
	const create = false // a new topic would have no queue to answer
	if _, err := s.Recent(x.publishContext(), in.Topic, create); err != nil {
		return job, err
	}
	p.id = jobwire.NewCallID(x.now())
	stored, err := p.storeBody(x, s)
	if err != nil {
		return job, err
	}
	job.Topic, job.Name = in.Topic, in.Queue
	job.Partition, job.TopicID = *stored.Partition, uint64(stored.TopicID)
	job.Selector = jobwire.Selector{Offset: *stored.Offset, ID: p.id}
	return job, nil
}

// unanswered converts the error that has ended the wait for a stored call. One that invites a repeat would promise that
// the handler has not run.
func unanswered(err error) error {
	if p := problemOf(err); !p.Retriable && p.Status < http.StatusInternalServerError {
		return err
	}
	return &protocol.Error{Code: protocol.UnknownOutcome, Detail: "the call got no answer: " + err.Error(),
		Hint: "check that the queue has workers; one may have started the job"}
}

func describeAsk(_ *generator, op *operation) {
	op.RequestBody = &requestBody{Content: map[string]media{"*/*": {}}}
	op.Responses["200"] = &response{Description: "The job's result.", Content: map[string]media{mediaBytes: {}}}
}
