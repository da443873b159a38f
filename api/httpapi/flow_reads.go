package httpapi

import (
	"cmp"
	"context"
	"slices"
	"strconv"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// partsPageBytes is the size of the results after which a page of parts ends.
const partsPageBytes = 4 << 20

type partsInput struct {
	jobQuery
	After      string `query:"after" doc:"The value of next in the previous page."`
	Limit      uint32 `query:"limit" default:"1000" range:"1-10000"`
	State      string `query:"state" enum:"ready,leased,retrying,acked,dead,expired,cancelled,settled,waiting" doc:"List only the parts in this state. total still counts all."`
	Returned   bool   `query:"returned" doc:"For a callback that has returned another batch: list that one."`
	OmitResult bool   `query:"omit_result" doc:"Leave out results of more than 1,000 bytes."`

	UnfinishedFirst bool `query:"unfinished_first" doc:"List the parts that have not ended, then those that failed, and then the others. A part that ends between two pages can be in both."`
}

type partList struct {
	Total int         `json:"total"`
	Parts []jobStatus `json:"parts" doc:"By default in the order of the batch. A part that has continued is shown as the current job of its chain."`
	paged
}

// listParts returns a page of the parts of a batch. The page ends at the limit or when its results have become large.
// The cursor is the sort key of the next part.
func listParts(x *exchange, s *session, in *partsInput) (out partList, err error) {
	ctx, tracker := x.r.Context(), s.Jobs()
	from, err := strconv.ParseUint(in.After, 10, 16)
	if in.After != "" && (err != nil || from > in.sortKeys()) {
		return out, badRequest(`"after": %.40q is not from an earlier page`, in.After)
	}
	job, err := in.job(x)
	if err == nil {
		job, err = tracker.Locate(ctx, job)
	}
	if err != nil {
		return out, err
	}
	parts, total, err := in.selectParts(ctx, tracker, job, int(from))
	if err != nil {
		return out, err
	}
	out.Total, out.Parts = total, []jobStatus{}
	size := 0
	for i, part := range parts {
		if len(out.Parts) == int(in.Limit) || size >= partsPageBytes {
			out.Next = strconv.Itoa(parts[i-1].sortKey + 1)
			break
		}
		if !in.OmitResult {
			if err := x.loadResult(s, &part.status); err != nil {
				return out, err
			}
		}
		out.Parts = append(out.Parts, trackedStatus(part.status))
		size += len(part.status.Result)
	}
	return out, nil
}

// sortedPart is a part with its sort key. The key is the part's index in the batch. With unfinished_first, it also has
// the rank of the part's state, as the more significant digit.
type sortedPart struct {
	status  jobtrack.Status
	sortKey int
}

// sortKeys returns the number of possible sort keys, which bounds a valid cursor. A sort key is a part's index, and
// with unfinished_first also the rank of its state.
func (in *partsInput) sortKeys() uint64 {
	if in.UnfinishedFirst {
		return jobs.PartRanks * flow.MaxSteps
	}
	return flow.MaxSteps
}

// selectParts returns the parts of a page whose sort keys are at least from, followed by the first part of the next
// page. The broker lists parts by index, so a filter or another order can require reading the whole batch.
func (in *partsInput) selectParts(ctx context.Context, tracker *jobtrack.Tracker, job jobtrack.Job, from int) (parts []sortedPart, total int, err error) {
	index, wanted := from, int(in.Limit)+1
	if in.UnfinishedFirst {
		index = 0
	}
	for complete := false; !complete; {
		limit := wanted - len(parts)
		// A filter or another order may select few of the parts, so as many as possible are read.
		if in.State != "" || in.UnfinishedFirst {
			limit = flow.MaxSteps
		}
		var page []jobtrack.Status
		if page, total, err = tracker.Parts(ctx, job, in.Returned, index, limit); err != nil {
			return nil, 0, err
		}
		for _, status := range page {
			sortKey := index
			if in.UnfinishedFirst {
				sortKey += jobs.PartRank(status.State) * flow.MaxSteps
			}
			if sortKey >= from && (in.State == "" || status.State.String() == in.State) {
				parts = append(parts, sortedPart{status, sortKey})
			}
			index++
		}
		slices.SortFunc(parts, func(a, b sortedPart) int { return cmp.Compare(a.sortKey, b.sortKey) })
		parts = parts[:min(len(parts), wanted)]
		// No unread part has a sort key below its index.
		complete = index >= total || len(parts) == wanted && parts[wanted-1].sortKey < index
	}
	return parts, total, nil
}

// loadResult fetches a job's result if it is too large to be part of the status, and first reserves memory for it and
// its JSON.
func (x *exchange) loadResult(s *session, status *jobtrack.Status) error {
	if status.ResultIndex == 0 {
		return nil
	}
	if err := x.quota.Reserve(2 * int(status.ResultBytes)); err != nil {
		return err
	}
	return s.Jobs().LoadResult(x.r.Context(), status)
}

type flowInput struct {
	jobQuery
	Limit uint32 `query:"limit" default:"100" range:"1-1000" doc:"Steps."`
	Parts uint32 `query:"parts" default:"100" range:"0-1000" doc:"Parts to list of each batch. All are counted."`
}

type jobFlow struct {
	Steps []flowStep `json:"steps" doc:"The job, and those that continue, repeat or replace it, in order."`
	More  bool       `json:"more,omitzero" doc:"The flow goes on. Ask again for the last step."`
}

type flowStep struct {
	Status jobStatus  `json:"status" doc:"Without a result of more than 1,000 bytes."`
	Type   string     `json:"type,omitzero" doc:"Its header x-job-type."`
	Parent string     `json:"parent,omitzero" doc:"The address of the job that returned it."`
	Batch  *flowBatch `json:"batch,omitzero" doc:"The batch that it returned. The next step is the callback, once that is stored."`

	Also      []jobStatus `json:"also,omitzero" doc:"Up to 100 of its successors other than the next step. One in another topic is listed for each queue there that the user may read."`
	AlsoTotal int         `json:"also_total,omitzero" doc:"The number of those successors."`

	FlowCancelled bool `json:"flow_cancelled,omitzero" doc:"The job is dead and was cancelled, alone or with its flow, so a redrive skips it."`
}

type flowBatch struct {
	Total     uint32         `json:"total"`
	States    map[string]int `json:"states" doc:"The number of parts in each state."`
	Parts     []jobStatus    `json:"parts" doc:"The first ones."`
	Cancelled bool           `json:"cancelled,omitzero"`
}

// getFlow returns the steps of a flow from one job on, each with its batch and its other successors.
func getFlow(x *exchange, s *session, in *flowInput) (out jobFlow, err error) {
	job, err := in.job(x)
	if err != nil {
		return out, err
	}
	steps, more, err := s.Jobs().Flow(x.r.Context(), job, int(in.Limit), int(in.Parts))
	out.More = more
	for _, step := range steps {
		shown := flowStep{Status: trackedStatus(step.Status), Type: step.Status.Type, Parent: step.Status.Parent, FlowCancelled: step.FlowCancelled}
		shown.AlsoTotal = step.AlsoTotal
		for _, also := range step.Also {
			shown.Also = append(shown.Also, trackedStatus(also))
		}
		if step.Status.Batch {
			shown.Batch = flowBatchOf(&step)
		}
		out.Steps = append(out.Steps, shown)
	}
	return out, err
}

func flowBatchOf(step *jobtrack.Step) *flowBatch {
	b := &flowBatch{Total: step.Status.Parts, States: map[string]int{}, Parts: []jobStatus{}, Cancelled: step.Status.Cancelled}
	for state, n := range step.States {
		b.States[state.String()] = n
	}
	for _, part := range step.Parts {
		b.Parts = append(b.Parts, trackedStatus(part))
	}
	return b
}
