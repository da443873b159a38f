package lease

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/native"
)

// Nothing else would end a subscription that succeeds while its receive is ending.
func TestUnsubscribeWaitsForTheSubscriptionsThatAreStillStarting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := fetcher{queue: new(queueState), inbox: native.NewInbox()}
		f.picker.shared = &f.queue.scheduler
		f.subscribing.Go(func() {
			time.Sleep(time.Millisecond)
			f.started = append(f.started, &subscription{})
		})
		f.unsubscribe(t.Context())
		require.Len(t, f.started, 1)
	})
}
