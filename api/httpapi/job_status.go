package httpapi

import (
	"cmp"
	"encoding/base64"
	"strings"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// jobQuery names a job in a query.
type jobQuery struct {
	queuePath
	Partition *uint32 `query:"partition" doc:"Required with offset or ticket if the topic has several partitions."`
	Offset    *uint64 `query:"offset"`
	Ticket    *uint64 `query:"ticket" doc:"Of a delayed message, before or after it is due."`
	ID        *string `query:"id" doc:"The message's ID or Idempotency-Key, within the topic's id_window, or longer if it is a UUID of version 7. With ticket, it chooses among the messages that share the ticket, at any time. Without a partition, it can also be the ID of a Python task's handle or of a Django result."`
	TopicID   string  `query:"topic_id" doc:"From the publish or an earlier status, or in hexadecimal from the command line. With it, a job from before the topic was deleted and created again is UNKNOWN_JOB."`
}

// job resolves the query to a job. The ID of a Python task or Django result is not a message ID, so an ID of that form
// is looked up first.
func (in *jobQuery) job(x *exchange) (jobtrack.Job, error) {
	named := awaitedJob{in.Topic, in.Queue, in.Partition, in.Offset, in.Ticket, in.ID, in.TopicID}
	if !named.mayBeTask() {
		return named.job(x)
	}
	task, err := withClient(findTask)(x, &named)
	if err != nil {
		return jobtrack.Job{}, err
	}
	job, err := named.job(x)
	if task != nil {
		job.TopicID, job.Partition = cmp.Or(job.TopicID, task.TopicID), task.Partition
		job.Selector = jobwire.Selector{Offset: task.Offset, Ticket: task.Ticket}
	}
	return job, err
}

// mayBeTask reports whether the request may name its job by the ID of a Python task or Django result: it gives no
// position, and the ID has that form. Such an ID is not a message ID, and must be resolved first.
func (in *awaitedJob) mayBeTask() bool {
	hasPosition := in.Partition != nil || in.Offset != nil || in.Ticket != nil
	return !hasPosition && jobs.IsTaskID(in.Topic, valueOr(in.ID, ""))
}

// findTask resolves the ID of a Python task or Django result to the job's position. It returns nil if the ID names no
// task, and is then treated as a message ID.
func findTask(a admin, in *awaitedJob) (*jobs.Task, error) {
	return jobs.FindTask(a.ctx, a.Client, in.Topic, *in.ID)
}

type jobInput struct {
	jobQuery
	Address string `query:"address" doc:"In place of partition with offset or ticket: topic/partition@offset or topic/partition#ticket. The topic may be left out."`

	Wait       duration `query:"wait" doc:"Wait this long for the job to end, and then answer with its status either way. At most 5m."`
	Follow     bool     `query:"follow" doc:"If the job has continued in a flow, was replaced under latest or was redriven, answer for the last job that this leads to. A wait always does."`
	OmitResult bool     `query:"omit_result" doc:"Leave out a result of more than 1,000 bytes."`

	RequireWorker bool `query:"require_worker" doc:"If the queue has no worker when the request arrives, do not wait, and set no_worker. Implies follow, and needs the right to describe the queue."`
}

// resolveAddress replaces the parameter address by the position that it names.
func (in *jobInput) resolveAddress() error {
	if in.Address == "" {
		return nil
	}
	if in.Partition != nil || in.Offset != nil || in.Ticket != nil {
		return badRequest(`give either "address", or "partition" with "offset" or "ticket"`)
	}
	text := strings.TrimSpace(in.Address)
	if !strings.Contains(text, "/") {
		text = in.Topic + "/" + text
	}
	if topic, _, _ := strings.Cut(text, "/"); topic != in.Topic {
		return badRequest(`"address": %.100q is not in topic %s`, text, in.Topic)
	}
	if strings.Contains(text, "#") {
		t, err := protocol.ParseTicket(text)
		in.Partition, in.Ticket = &t.Partition, &t.Index
		return err
	}
	a, err := protocol.ParseAddress(text)
	in.Partition, in.Offset = &a.Partition, &a.Offset
	return err
}

// errorSummary is part of every response that has a handler's error.
type errorSummary struct {
	ErrorSummary string `json:"error_summary,omitzero" doc:"If error has several lines: the one that says what went wrong, such as the exception of a traceback."`
}

func summarizeError(text string) errorSummary {
	if line := display.ErrorLine(text); line != text {
		return errorSummary{line}
	}
	return errorSummary{}
}

type jobStatus struct {
	Topic        string  `json:"topic"`
	TopicID      id      `json:"topic_id" doc:"Differs after the topic is deleted and created again."`
	Queue        string  `json:"queue"`
	Partition    uint32  `json:"partition"`
	Offset       *uint64 `json:"offset,omitzero" doc:"Absent while it is delayed, or if it was cancelled then."`
	Ticket       uint64  `json:"ticket,omitzero" doc:"If it was found by its ticket, or by the ID of a delayed message."`
	State        string  `json:"state" enum:"delayed,ready,leased,retrying,acked,dead,expired,cancelled,settled,waiting" doc:"A snoozed job is retrying. waiting: the flow that was followed waits for the parts of a batch. settled: it was filtered, or it has ended and compaction has removed the outcome."`
	Ended        bool    `json:"ended" doc:"The queue will not deliver it again."`
	Filtered     bool    `json:"filtered,omitzero" doc:"It is settled because it did not match the queue's filter, and has not run."`
	Attempts     uint16  `json:"attempts" doc:"Deliveries that counted, including a running one."`
	Error        string  `json:"error,omitzero" doc:"Of the last failed attempt, or why it is dead or expired; cut to 256 bytes."`
	NextAttempt  instant `json:"next_attempt,omitzero" doc:"While it is delayed or retrying."`
	Holder       string  `json:"holder,omitzero" doc:"The worker, while it is leased."`
	LeaseUntil   instant `json:"lease_until,omitzero"`
	EndedAt      instant `json:"ended_at,omitzero"`
	Result       string  `json:"result,omitzero" doc:"What its ack carried, if that is UTF-8."`
	ResultBase64 string  `json:"result_base64,omitzero" doc:"In place of result, if that is not UTF-8."`
	ResultError  string  `json:"result_error,omitzero" doc:"Why its result is missing, such as that it was too large."`
	RedrivenTo   string  `json:"redriven_to,omitzero" doc:"Of a dead job, in getJob without wait: the address of the job that a redrive made of it."`

	SupersededBy uint64 `json:"superseded_by,omitzero" doc:"Of an expired job in a queue with latest: the offset of the job that replaced it. A wait answers for that job."`

	Progress    string     `json:"progress,omitzero" doc:"What the running attempt has reported, which limit has delayed the job, or how many parts of a waiting batch have ended."`
	ResultBytes int        `json:"result_bytes,omitzero" doc:"The length of its result."`
	Continued   bool       `json:"continued,omitzero" doc:"It was acked with then or batch."`
	ContinuedBy *nextJob   `json:"continued_by,omitzero" doc:"Its last successor or its callback, once that is stored."`
	Parts       *partCount `json:"parts,omitzero" doc:"Of the batch that it returned."`
	Chained     bool       `json:"chained,omitzero" doc:"This is a later step of the flow that was followed."`
	Type        string     `json:"type,omitzero" doc:"Of a part, and in getFlow: its header x-job-type. A part that has continued keeps its own."`

	errorSummary

	NoWorker bool `json:"no_worker,omitzero" doc:"With require_worker: the job has not ended, and its queue has no worker."`
}

type nextJob struct {
	Topic     string  `json:"topic"`
	Queue     string  `json:"queue"`
	Partition uint32  `json:"partition"`
	Offset    *uint64 `json:"offset,omitzero"`
	Ticket    uint64  `json:"ticket,omitzero" doc:"If it was delayed."`
}

type partCount struct {
	Total int `json:"total"`
	Ended int `json:"ended"`

	Cancelled bool `json:"cancelled,omitzero" doc:"The batch was cancelled, so it has no callback."`
}

// jobStatusOf converts a job's status to JSON. topic and queue are those of the request; a status that has followed a
// flow elsewhere has its own.
func jobStatusOf(topic, queue string, s client.JobStatus) jobStatus {
	out := jobStatus{Topic: cmp.Or(s.Topic, topic), Queue: cmp.Or(s.Queue, queue), Partition: s.Partition, Offset: known(s.Offset), Ticket: s.Ticket, State: s.State.String(),
		Ended: s.Ended(), Attempts: uint16(s.Attempts), Error: s.Error, NextAttempt: instantOf(s.NextAttempt), Holder: s.Holder,
		LeaseUntil: instantOf(s.LeaseUntil), EndedAt: instantOf(s.EndedAt), Result: s.Result, ResultError: s.ResultError, TopicID: id(s.TopicID), SupersededBy: s.SupersededBy,
		Progress: s.Progress, ResultBytes: max(s.ResultBytes, len(s.Result)), Continued: s.Continued, Chained: s.Chained, Type: s.Type, Filtered: s.Filtered}
	out.errorSummary = summarizeError(s.Error)
	if !utf8.ValidString(s.Result) {
		out.Result, out.ResultBase64 = "", base64.StdEncoding.EncodeToString([]byte(s.Result))
	}
	if next := s.ContinuedBy; next.Topic != "" {
		out.ContinuedBy = &nextJob{Topic: next.Topic, Queue: s.ContinuedIn, Partition: next.Partition, Offset: known(next.Offset), Ticket: s.ContinuedTicket}
	}
	if s.Batch {
		out.Parts = &partCount{s.Parts, s.PartsEnded, s.BatchCancelled}
	}
	return out
}

func trackedStatus(s jobtrack.Status) jobStatus {
	return jobStatusOf(s.Topic, s.Queue, client.JobStatus(s.Public()))
}

// job validates how a request names a job (by offset, ticket or ID) and converts that for the tracker. topic_id may be
// decimal, from the API, or hexadecimal, from the command line. If it could be either, the topic's current ID decides.
func (in *awaitedJob) job(x *exchange) (job jobtrack.Job, err error) {
	if (in.Offset != nil) == (in.Ticket != nil || in.ID != nil) {
		return job, badRequest(`give exactly one of "offset", "ticket" and "id", or "ticket" with "id"`)
	}
	job.Topic, job.Name = in.Topic, in.Queue
	job.Partition = valueOr(in.Partition, protocol.AllPartitions)
	job.Selector = jobwire.Selector{Offset: valueOr(in.Offset, protocol.NoStop), Ticket: valueOr(in.Ticket, 0), ID: valueOr(in.ID, "")}
	if in.TopicID == "" {
		return job, nil
	}
	job.TopicID, err = jobs.ParseTopicID(in.TopicID, jobs.Decimal, func(id uint64) bool {
		host, err := x.currentHost()
		return err == nil && host.Topic(in.Topic).ID == id
	})
	if err != nil {
		return job, badRequest(`"topic_id": %.100q is not from a publish or a status`, in.TopicID)
	}
	return job, nil
}

func valueOr[T any](p *T, otherwise T) T {
	if p == nil {
		return otherwise
	}
	return *p
}

// getJob returns the status of a job, after waiting for its end if the request asks for that. For a dead job it also
// looks for the copy that a redrive has made.
func getJob(x *exchange, s *session, in *jobInput) (jobStatus, error) {
	if err := in.resolveAddress(); err != nil {
		return jobStatus{}, err
	}
	job, err := in.job(x)
	if err := cmp.Or(in.Wait.atMost("wait", maxWait), err); err != nil {
		return jobStatus{}, err
	}
	// A wait implies following the job. That is set here, because the wait may be too short to follow it by itself.
	if in.Follow || in.Wait != 0 || in.RequireWorker {
		job.Follow = jobwire.AllMoves
	}
	x.quota.CountLargeStack()
	if in.RequireWorker {
		if status, err := statusWithoutWorker(x, s, &in.queuePath, job); err != nil || status.NoWorker {
			return status, cmp.Or(err, x.checkLogin())
		}
	}
	status, err := jobs.Await(x.r.Context(), x.stopping, s.Jobs(), job, x.waitTime(in.Wait))
	if err == nil && !in.OmitResult {
		err = x.loadResult(s, &status)
	}
	if err != nil {
		return jobStatus{}, err
	}
	out := trackedStatus(status)
	if status.State == protocol.StateDead && in.Wait == 0 {
		// An error is ignored, because the status is of use without the copy.
		out.RedrivenTo, _ = withClient(func(a admin, _ *jobInput) (string, error) {
			return jobs.RedrivenTo(a.ctx, a.Client, status.Topic, status.Queue, client.JobStatus(status.Public()), a.mayRead), nil
		})(x, in)
	}
	// The login may have ended during the wait.
	return out, x.checkLogin()
}
