package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// The second job is prefetched, and must lose no attempt while it waits for the first.
func TestLongJobsKeepTheirFirstAttempt(t *testing.T) {
	const takes = 25 * time.Minute
	for name, work := range map[string]func(context.Context, *client.Queue){
		"Work": func(ctx context.Context, q *client.Queue) {
			_ = q.Work(ctx, 1, func(ctx context.Context, _ *client.Delivery) error { return concurrent.Sleep(ctx, takes) })
		},
		"WorkMany": func(ctx context.Context, q *client.Queue) {
			_ = q.WorkMany(ctx, client.SetOptions{}, func(ctx context.Context, _ []*client.Delivery) error { return concurrent.Sleep(ctx, takes) })
		},
		"Deliveries": func(ctx context.Context, q *client.Queue) {
			for d, err := range q.Deliveries(ctx) {
				if err == nil && concurrent.Sleep(ctx, takes) == nil {
					_ = d.Ack(ctx) // the job's state shows a failure
				}
			}
		},
	} {
		runSubtest(t, name, func(t *testing.T) {
			c := testenv.Start(t).Client()
			p, q := producer(t, c), queue(t, c, client.MaxAttempts(2), client.Prefetch(2))
			var jobs []client.Job
			for range 2 {
				ack, err := p.Send(t.Context(), message("long"))
				require.NoError(t, err)
				jobs = append(jobs, ack.Job())
			}
			go work(t.Context(), q)
			testenv.Sleep(2*takes + time.Minute)
			for _, job := range jobs {
				status, err := q.Status(t.Context(), job)
				require.NoError(t, err)
				require.Equal(t, protocol.StateAcked, status.State)
				require.EqualValues(t, 1, status.Attempts)
			}
		})
	}
}

func TestHungHandlerKeepsItsJobUntilThatIsCancelled(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		w := startOneWorker(t, testenv.Start(t).Client())
		defer w.stop()
		hung, next := w.send("obey"), w.send("quick")
		w.requireAfter(15*time.Minute, hung, protocol.StateLeased, "")
		_, err := w.queue.Cancel(t.Context(), hung)
		require.NoError(t, err)
		w.requireAfter(time.Minute, next, protocol.StateAcked, "")
	})
}
