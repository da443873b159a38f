package monitoring

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestFilteredMessagesAreCountedForEachQueue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f, b := launch(t, Options{Detail: true})
		c := b.Client()
		_, err := c.CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q", Match: "type=a"}, false)
		require.NoError(t, err)
		send(t, c, "t", 3, nil)
		testenv.Sleep(time.Minute)
		f.requireValue(f.numbers("/metrics"), 3, "millrace_queue_filtered_records", "topic", "t", "subscription", "q")
	})
}
