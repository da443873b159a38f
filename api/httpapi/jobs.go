package httpapi

import (
	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/protocol"
)

func jobRoutes() []*route {
	const (
		messages = "POST /v1/topics/{topic}/queues/{queue}/messages/"
		rule     = " Leased and settled messages are left alone, so repeating the request loses and duplicates nothing."
	)
	return tagged("queues",
		newRoute("POST /v1/topics/{topic}/queues/{queue}/ask", "ask", queueAsker,
			"Ask a worker, and wait for its answer\nThe body becomes a job, and the response is its result. A failure gets 424 with the code CALL_FAILED, and leaves no dead letter. "+
				"Without an answer in time, the status is 504.", withSession(ask), rawBody, describedBy(describeAsk)),
		newRoute("GET /v1/topics/{topic}/queues/{queue}/job", "getJob", jobReader,
			"Show the status and result of one job, or wait for its end\nGive one of offset, ticket and id, or ticket with id.", withSession(getJob)),
		newRoute("POST /v1/topics/{topic}/queues/{queue}/job/cancel", "cancelJob", onQueue(protocol.OpMessageCancel, protocol.RightDelete),
			"Cancel one job in any state\nName it as for getJob. Answers its status: cancelled, or the state in which it had already ended. "+
				"A worker's next extension fails with LEASE_LOST. A delayed job also needs the rights write and describe. Other queues and groups still get it; cancelDelayed cancels it for all. Like getJob, it needs the right read.", cancelJob),
		newRoute("GET /v1/topics/{topic}/queues/{queue}/job/parts", "listParts", onTopic(protocol.OpJobParts),
			"List the parts of a batch, with their states and results\nName its callback as for getJob, or the job that returned it. A page ends after about 4 MiB of results.", withSession(listParts)),
		newRoute("GET /v1/topics/{topic}/queues/{queue}/job/flow", "getFlow", onTopic(protocol.OpJobLookup),
			"Show the steps of a flow from one job on\nName the job as for getJob.", withSession(getFlow)),
		newRoute("GET /v1/topics/{topic}/queues/{queue}/flows", "listFlows", onTopic(protocol.OpJobFlows),
			"List the flows that have unfinished steps in a queue\nEach page reads the queue's backlog. It also needs the right describe.", withPartial(listFlows)),
		newRoute("GET /v1/topics/{topic}/queues/{queue}/finished", "listFinishedJobs", onQueue(protocol.OpPeek, protocol.RightRead),
			"List finished jobs with their results\nThe partitions share the limit. A page ends after 100,000 messages, 64 MiB or 2 s, so it can be empty and still have next. "+
				"While a long backlog is being worked off, the newest jobs may be missing. It also needs the right describe.", withPartial(listFinishedJobs)),
		newRoute("POST /v1/jobs/wait", "waitForJobs", someJobReader,
			"Wait for many jobs on one connection\nAnswers JSON Lines as the jobs end. Each job is named as for getJob, but id is always a message ID.",
			withSession(waitForJobs), bodyLimit(maxBatchBytes), describedBy(describeWaits)),
		newRoute(messages+"retry", "retryMessages", onQueue(protocol.OpMessageRetry, protocol.RightCreate),
			"End the retry delay of some messages\nThey become ready, and keep their count of attempts."+rule, actOn(protocol.OpMessageRetry)),
		newRoute(messages+"dead-letter", "deadLetterMessages", onQueue(protocol.OpMessageDead, protocol.RightDelete),
			"Move some ready or retrying messages to the dead letters\nA queue without a dead-letter topic refuses it."+rule, actOn(protocol.OpMessageDead)),
		newRoute(messages+"cancel", "cancelMessages", onQueue(protocol.OpMessageCancel, protocol.RightDelete),
			"Cancel some ready, leased or retrying messages\nThey count as cancelled, which is also their status. It is safe to repeat.", actOn(protocol.OpMessageCancel)),
		newRoute(messages+"purge", "purgeMessages", onQueue(protocol.OpMessagePurge, protocol.RightDelete),
			"Discard some ready or retrying messages\nThey count as purged, and stay in the topic and in other queues."+rule, actOn(protocol.OpMessagePurge)))
}

type selectionInput struct {
	queuePath
	Messages []string `json:"messages" required:"yes" range:"1-1000" doc:"Addresses, such as emails/0@17."`
}

type messageOutcomes struct {
	Done     int              `json:"done" doc:"Messages that were changed."`
	Messages []messageOutcome `json:"messages" doc:"One for each distinct address, by partition and offset."`
}

type messageOutcome struct {
	Message string `json:"message"`
	Outcome string `json:"outcome" enum:"done,ready,leased,settled,missing,failed" doc:"done, or the state that prevented it."`
	Code    string `json:"code,omitzero" doc:"Why it failed. With UNKNOWN_OUTCOME it may have taken effect."`
	Detail  string `json:"detail,omitzero"`
}

func (o messageOutcomes) failures() (n int) {
	for _, m := range o.Messages {
		if m.Code != "" {
			n++
		}
	}
	return n
}

// actOn returns the handler that applies op, such as retry or purge, to a list of messages, and reports the outcome for
// each.
func actOn(op protocol.Opcode) func(*exchange, *selectionInput) (messageOutcomes, error) {
	return withClient(func(a admin, in *selectionInput) (out messageOutcomes, err error) {
		addresses := make([]protocol.Address, len(in.Messages))
		for i, text := range in.Messages {
			if addresses[i], err = protocol.ParseAddress(text); err != nil {
				return out, err
			}
		}
		results, err := jobs.Act(a.ctx, a.Client, op, in.Topic, in.Queue, addresses)
		for _, r := range results {
			m := messageOutcome{Message: r.Address.String(), Outcome: string(r.Outcome), Detail: r.Reason}
			if r.Outcome == jobs.Done {
				out.Done++
			} else if r.Err != nil {
				p := problemOf(r.Err)
				m.Code, m.Detail = p.Code, p.Detail
			}
			out.Messages = append(out.Messages, m)
		}
		return out, err
	})
}
