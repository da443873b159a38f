package integration

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestKeysAreReadWhileTheWorkerIsBusy(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const flood = 1000
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.ScanSteps = 2 }})
		c := b.Client()
		q := jobQueue(t, c, 0, client.Fair(), client.Prefetch(1))
		publishEach(t, c, flood, keyedBy(1))
		publishEach(t, c, 1, func(int) client.Message { return client.Message{Key: []byte("small")} })
		offsets := make(chan uint64)
		startWorkers(t, q, 1, func(_ context.Context, d *client.Delivery) error {
			select {
			case offsets <- d.Offset:
			case <-t.Context().Done():
			}
			return nil
		})

		testenv.Sleep(200 * time.Millisecond)
		reading := diagnose(t, c)
		require.Equal(t, activity.Measuring, reading.State, reading.Diagnosis)
		require.Regexp(t, `has read the keys of [1-9]\d?% of its 1,?000 ready jobs`, reading.Diagnosis)
		require.Nil(t, reading.Drain)

		testenv.Sleep(10 * time.Second)
		require.NotContains(t, diagnose(t, c).Diagnosis, "has read")
		require.Zero(t, <-offsets)
		require.EqualValues(t, flood, <-offsets)
	})
}
