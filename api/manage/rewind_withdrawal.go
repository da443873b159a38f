package manage

import (
	"context"

	"github.com/millrace-mq/millrace/client"
)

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
