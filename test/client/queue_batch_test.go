package client_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestALoopThatFailsWholeBatchesLosesOnlyTheBadMessage(t *testing.T) {
	for _, prefetch := range []int{0, 100} {
		testenv.Run(t, func(t *testing.T) {
			c := open(t, testenv.Start(t).Addr())
			fill(t, c, 10)
			options := []client.QueueOption{client.RetryBackoff(0, 0), client.MaxAttempts(2), client.NoDeadLetters()}
			if prefetch > 0 {
				options = append(options, client.Prefetch(prefetch))
			}
			q, arrived := queue(t, c, options...), make(chan *client.Delivery, 100)
			go func() {
				defer close(arrived)
				for d, err := range q.Deliveries(t.Context()) {
					if err == nil {
						arrived <- d
					}
				}
			}()
			t.Cleanup(func() { <-arrived })
			for range 11 {
				testenv.Sleep(time.Second)
				var batch []*client.Delivery
				for len(arrived) > 0 {
					batch = append(batch, <-arrived)
				}
				bad := slices.ContainsFunc(batch, func(d *client.Delivery) bool { return d.Offset == 3 })
				for _, d := range batch {
					if bad {
						require.NoError(t, d.Nack(t.Context(), "the batch failed"))
					} else {
						require.NoError(t, d.Ack(t.Context()))
					}
				}
			}
			require.Equal(t, protocol.QueueCounts{Accepted: 10, Acked: 9, Dead: 1}, subscriptionOf(t, c, "t"))
		})
	}
}

func TestALoopThatWaitsForAFullBatchOfLastAttemptsGetsIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		fill(t, c, 10)
		var batch []*client.Delivery
		for d, err := range queue(t, c, client.RetryBackoff(0, 0), client.MaxAttempts(2)).Deliveries(within(t)) {
			require.NoError(t, err)
			if d.Attempt == 1 {
				require.NoError(t, d.Nack(t.Context(), "again"))
			} else if batch = append(batch, d); len(batch) == 10 {
				break
			}
		}
	})
}
