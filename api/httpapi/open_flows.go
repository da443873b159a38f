package httpapi

import (
	"fmt"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// flowCursorFormat is the text of a flow.Cursor.
const flowCursorFormat = "%d.%d.%d.%d"

type openFlowsInput struct {
	queuePath
	page
	partialChoice
}

type openFlowList struct {
	Flows []openFlow `json:"flows" doc:"Oldest first, and at most 100."`
	paged
	omissions
}

type openFlow struct {
	First     string  `json:"first" doc:"The address of its first job, which may be in another topic."`
	Started   instant `json:"started,omitzero" doc:"When that was published. Absent if release 0.6.0 stored its steps; first is then their parent."`
	Step      uint64  `json:"step" doc:"The length of its longest chain so far. The first job is step 1."`
	Job       string  `json:"job" doc:"The address or ticket of a current job in this queue: one whose batch is running, or an unfinished step."`
	Type      string  `json:"type,omitzero" doc:"The header x-job-type of that job."`
	Unsettled uint64  `json:"unsettled" doc:"Its ready, leased and retrying steps in this queue."`
	Delayed   uint64  `json:"delayed" doc:"Its steps that are not due yet."`
	Batches   uint64  `json:"batches" doc:"Its batches whose callbacks wait for parts."`
}

// listFlows returns a page of the flows that have unfinished steps in a queue.
func listFlows(a admin, in *openFlowsInput) (out openFlowList, err error) {
	var c flow.Cursor
	if _, err := fmt.Sscanf(in.After, flowCursorFormat, &c.At, &c.TopicID, &c.Partition, &c.Offset); err != nil && in.After != "" {
		return out, badRequest(`"after": %.100q is not the value of next in a page`, in.After)
	}
	flows, more, err := jobs.OpenFlows(a.ctx, a.Client, a.available, in.Topic, in.Queue, c, int(in.Limit))
	out.Flows = []openFlow{}
	for _, f := range flows {
		out.Flows = append(out.Flows, openFlow{First: f.First.String(), Started: instant(f.At), Step: f.Depth + 1,
			Job: f.Job(in.Topic), Type: f.Type, Unsettled: f.Jobs, Delayed: f.Delayed, Batches: f.Batches})
		c = f.Cursor()
	}
	if more {
		out.Next = fmt.Sprintf(flowCursorFormat, c.At, c.TopicID, c.Partition, c.Offset)
	}
	return out, err
}
