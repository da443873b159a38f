package client_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestADeliveryOutsideASetHasTheBackgroundContext(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		q := newSetWorker(t, testenv.Start(t).Client(), 1, "").queue
		running, stop := context.WithCancel(t.Context())
		var got context.Context
		require.NoError(t, q.Work(running, 1, func(_ context.Context, d *client.Delivery) error {
			got = d.Context()
			stop()
			return nil
		}))
		require.Equal(t, context.Background(), got)
	})
}
