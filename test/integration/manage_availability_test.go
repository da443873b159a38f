package integration

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestLookingEndsWithoutABroker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		_, err := manage.AvailabilityOf(t.Context(), c, "")
		require.NoError(t, err)

		b.Stop()
		testenv.Sleep(time.Second)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		defer time.AfterFunc(time.Hour, cancel).Stop()
		_, err = manage.AvailabilityOf(ctx, c, "")
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}
