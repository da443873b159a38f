package httpapi

import (
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/protocol"
)

type compactInput struct {
	cleanupInput
	Wait bool `query:"wait" json:"wait" doc:"Answer when the compaction has ended, with its result. It continues if the request is given up."`
}

// compactTopic starts, previews or awaits the compaction of a topic, and reports the result for each partition.
// Partitions that failed make the status 207, except in a preview.
func compactTopic(a admin, in *compactInput) (cleanup, error) {
	mode := manage.StartCompaction
	switch {
	case in.Wait && in.Preview:
		return cleanup{}, badRequest(`"preview" cannot be combined with "wait"`)
	case in.Wait:
		mode = manage.WaitForCompaction
	case in.Preview:
		mode = manage.PreviewCompaction
	}
	result, err := manage.Compact(a.ctx, a.Client, in.Topic, in.orAll(), mode)
	if err != nil {
		return cleanup{}, err
	}
	var out cleanup
	for _, p := range result.Partitions {
		// If nothing in the whole topic could be compacted, the blocked partitions count as failed.
		if result.Blocked && p.Blocked && !p.Failed {
			p.Failed, p.Status, p.Reason = true, manage.CompactionBlockedCode, p.HeldBack
		}
		one := cleanedPartition{Partition: p.Partition, Detail: p.Reason, State: p.State.String(), Start: p.Start, Messages: p.Records, Bytes: p.Freed,
			HeldBack: p.HeldBack, Previous: p.Earlier}
		if p.Status != protocol.OK {
			one.Code = p.Status.Name()
		}
		if p.Failed && !in.Preview {
			out.failed++
		}
		out.Partitions = append(out.Partitions, one)
	}
	return out, nil
}
