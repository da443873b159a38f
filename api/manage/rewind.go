package manage

import (
	"context"

	"github.com/millrace-mq/millrace/client"
)

// This file rewinds a queue, and withdraws that, for the command line and the HTTP API.

// RewindResult is the result or the preview of a rewind.
type RewindResult struct {
	Messages   uint64             `json:"messages" doc:"At most this many finished messages run again."`
	Waiting    uint64             `json:"waiting" doc:"The ready and retrying jobs, which start over with all their attempts."`
	Match      string             `json:"match,omitzero" doc:"The queue's filter."`
	Running    uint64             `json:"running,omitzero" doc:"The queue's leased jobs. A partition begins its replay when its own have ended, and replays them too."`
	Total      uint64             `json:"total" doc:"At most this many jobs run again: messages and running. Pass that of a preview as at_most."`
	Time       string             `json:"time,omitzero" doc:"The time that the position was understood as, in UTC. Absent if the position is no time."`
	Partitions []RewoundPartition `json:"partitions"`
}

// RewoundPartition is the part of one partition in a RewindResult.
type RewoundPartition struct {
	Partition uint32 `json:"partition"`
	From      uint64 `json:"from" doc:"The first offset of the replay."`
	Messages  uint64 `json:"messages"`
	Waiting   uint64 `json:"waiting"`
	Truncated bool   `json:"truncated,omitzero" doc:"The replay begins at the oldest retained message, and earlier ones were removed."`
}

// Rewind rewinds a queue, or previews that. After an error, the result has the partitions that were rewound.
func Rewind(ctx context.Context, c *client.Client, r client.Rewind) (result RewindResult, err error) {
	result.Time = TimeOf(r.To)
	// This comes first, because replayed jobs would count as running. A user who may not describe the queue can still rewind it.
	if info, err := c.DescribeSubscription(ctx, r.Topic, r.Queue); err == nil {
		result.Match = info.Spec.Match
		for _, p := range info.Partitions {
			if r.Partition == nil || *r.Partition == p.Partition {
				result.Running += p.Counts.Leased
			}
		}
	}
	done, err := c.RewindQueue(ctx, r)
	for _, p := range done {
		result.Messages += p.Messages
		result.Waiting += p.Waiting
		result.Partitions = append(result.Partitions, RewoundPartition(p))
	}
	result.Total = result.Messages + result.Running
	return result, err
}

// WithdrawalResult is the result or the preview of withdrawing a rewind.
type WithdrawalResult struct {
	Waiting  int    `json:"waiting" doc:"The partitions in which a rewind was still waiting for running jobs."`
	Messages uint64 `json:"messages" doc:"The finished jobs that were waiting for their replay, and will not run again."`
}

// WithdrawRewind withdraws the rewinds of a queue, or previews that. After an error, the result covers the partitions that succeeded.
func WithdrawRewind(ctx context.Context, c *client.Client, w client.RewindWithdrawal) (result WithdrawalResult, err error) {
	done, err := c.WithdrawRewind(ctx, w)
	for _, p := range done {
		result.Messages += p.Messages
		if p.Waiting {
			result.Waiting++
		}
	}
	return result, err
}
