package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/test/testenv"
)

// The new queue would refuse the old lease with the same error, so only the broker's count shows the difference.
func TestShareAcknowledgementIsNotResentToARecreatedQueue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(1)
		settlements := func() uint64 {
			stats, err := e.native.Stats(t.Context())
			require.NoError(t, err)
			return stats.Get("settles")
		}
		k := e.taker()
		require.Equal(t, "0-0#1", k.take(1))
		require.NoError(t, e.native.DeleteSubscription(t.Context(), "orders", "workers"))
		require.Equal(t, "UNKNOWN_TOPIC_OR_PARTITION", k.take(1))
		e.ensureWorkers()
		testenv.Sleep(time.Second)

		require.Equal(t, kerr.InvalidRecordState, k.settle(ackOf(0, 0, ackAccept)))
		require.Zero(t, settlements())
		require.Equal(t, "0-0#1", k.take(1))
		require.NoError(t, k.settle(ackOf(0, 0, ackAccept)))
		require.EqualValues(t, 1, settlements())
	})
}
