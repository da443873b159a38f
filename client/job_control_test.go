package client_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/protocol"
)

func controlledQueue(t testing.TB, c *client.Client, topic string, options ...client.QueueOption) *client.Queue {
	q, err := c.Queue(topic, "q", options...)
	require.NoError(t, err)
	return q
}

// publishForTenants publishes n jobs for each of the keys from to to-1, one key after the other.
func publishForTenants(t testing.TB, c *client.Client, topic string, from, to, n int) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	for i := from * n; i < to*n; i++ {
		require.NoError(t, p.Async(client.Message{Topic: topic, Key: fmt.Append(nil, i/n), Value: make([]byte, 100)}, nil))
	}
	require.NoError(t, p.Close(t.Context()))
}

func TestSmallTenantKeepsItsTurnAfterAFailover(t *testing.T) {
	for _, partitions := range []int{1, 12} {
		if testing.Short() && partitions > 1 {
			continue
		}
		testenv.Run(t, func(t *testing.T) {
			cluster := clustertest.Start(t)
			c := cluster.Client()
			_, err := c.EnsureTopic(t.Context(), "t", client.TopicPartitions(partitions))
			require.NoError(t, err)
			publishForTenants(t, c, "t", 0, 25, 40)
			publishForTenants(t, c, "t", 25, 26, 4)
			since, small, all := map[uint32]int{}, 0, 0
			for d, err := range controlledQueue(t, c, "t", client.Fair(), client.Prefetch(1)).Deliveries(t.Context()) {
				require.NoError(t, err)
				since[d.Partition]++
				all++
				if string(d.Key) == "25" {
					t.Logf("%d partitions: delivery %d", partitions, all)
					require.LessOrEqual(t, since[d.Partition], 26)
					clear(since)
					small++
					if small == 2 {
						cluster.Settle()
						cluster.Leader("t", d.Partition).Kill()
					}
				}
				require.NoError(t, d.Ack(t.Context()))
				if small == 4 {
					break
				}
			}
		})
	}
}

func TestCancelTellsOneHandlerOfASharedLease(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		publishForTenants(t, c, "t", 0, 1, 3)
		q := controlledQueue(t, c, "t")
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		told, stopped := make(chan uint64, 3), make(chan error, 1)
		go func() {
			stopped <- q.Work(ctx, 3, func(ctx context.Context, d *client.Delivery) error {
				select {
				case <-ctx.Done():
					told <- d.Offset
				case <-time.After(time.Minute):
				}
				return nil
			})
		}()
		testenv.Sleep(time.Second)
		time.AfterFunc(time.Second, func() {
			if _, err := q.Cancel(ctx, client.JobAt(0, 1)); err != nil {
				t.Error(err)
			}
		})
		for _, offset := range []uint64{1, 0, 2} {
			s, err := q.Wait(ctx, client.JobAt(0, offset))
			require.NoError(t, err)
			require.Equal(t, []string{"acked 1", "cancelled 1", "acked 1"}[offset], fmt.Sprint(s.State, s.Attempts))
		}
		require.Len(t, told, 1)
		require.EqualValues(t, 1, <-told)
		stop()
		require.NoError(t, <-stopped)
	})
}

func TestCancelSparesTheOtherJobsOfATicket(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		_, err := c.CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q", From: protocol.Start}, false)
		require.NoError(t, err)
		p, err := c.NewProducer(client.ShareTickets(), client.Linger(time.Second))
		require.NoError(t, err)
		due := time.Now().Add(time.Hour)
		for _, id := range []string{"a", "b"} {
			require.NoError(t, p.Async(client.Message{Topic: "t", ID: id, Value: []byte(id), DeliverAt: due}, nil))
		}
		require.NoError(t, p.Close(t.Context()))
		_, err = controlledQueue(t, c, "t").Cancel(t.Context(), client.JobWithID("b"))
		require.ErrorContains(t, err, "2 delayed messages share")
	})
}

func TestKeySettingsThatCannotWorkAreRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		_, err := c.EnsureTopic(t.Context(), "t", client.TopicTTL(time.Minute))
		require.NoError(t, err)
		for reason, options := range map[string][]client.QueueOption{
			"cannot be above 1":       {client.Ordered(), client.KeyInFlight(2)},
			"quiet needs latest":      {client.Quiet(time.Second), client.Retain()},
			"would expire first":      {client.Latest(), client.Quiet(time.Minute)},
			"needs every dead letter": {client.Latest()},
		} {
			q, err := c.Queue("t", client.DeadLetterSubscription, options...)
			require.NoError(t, err)
			ctx, stop := context.WithTimeout(t.Context(), time.Minute)
			err = q.Work(ctx, 1, func(context.Context, *client.Delivery) error { return errors.ErrUnsupported })
			stop()
			require.ErrorContains(t, err, reason)
		}
	})
}

// BenchmarkFairQueue drains equal backlogs of 25 tenants from a plain and a fair queue, in turns.
func BenchmarkFairQueue(b *testing.B) {
	const tenants, each = 25, 2000
	_, c := openTCP(b)
	drain := func(topic string, options ...client.QueueOption) time.Duration {
		publishForTenants(b, c, topic, 0, tenants, each)
		ctx, stop := context.WithCancel(b.Context())
		defer stop()
		var n atomic.Int64
		began := time.Now()
		require.NoError(b, controlledQueue(b, c, topic, options...).Work(ctx, 20, func(context.Context, *client.Delivery) error {
			if n.Add(1) == tenants*each {
				stop()
			}
			return nil
		}))
		return time.Since(began)
	}
	var plain, fair time.Duration
	for b.Loop() {
		plain += drain("plain")
		fair += drain("fair", client.Fair())
	}
	b.ReportMetric(float64(b.N*tenants*each)/plain.Seconds(), "plain-jobs/s")
	b.ReportMetric(plain.Seconds()/fair.Seconds(), "fair/plain")
}
