package integration

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestRunningWorkerKeepsItsJobsWhenVisibilityIsLowered(t *testing.T) {
	onFlowSite(t, 1, client.MaxAttempts(1), func(s flowSite) {
		ctx, stop := context.WithCancel(s.Context())
		stopped := make(chan error)
		go func() {
			stopped <- s.queues["a"].Work(ctx, 1, func(context.Context, *client.Delivery) error {
				time.Sleep(time.Minute) // it needs several extensions
				return nil
			})
		}()
		testenv.Sleep(time.Second)
		lower := protocol.SubscriptionSettings{{ID: protocol.SettingVisibility, Value: 1000}}
		_, err := s.cl.AlterSubscription(ctx, "a", protocol.SubscriptionSpec{Name: "q", Settings: lower})
		require.NoError(s, err)
		job := s.enqueue("a", step("slow"))
		testenv.Sleep(2 * time.Minute)
		status, err := s.queues["a"].Status(ctx, job)
		stop()
		<-stopped
		require.NoError(s, err)
		require.Equal(s, protocol.StateAcked, status.State)
	})
}
