package meta

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestAChangeOfSettingsThatRacesWithAPauseKeepsIt(t *testing.T) {
	s := threeNodes()
	require.NoError(t, apply(t, s, create(s, "a", 1, 1)))
	require.NoError(t, apply(t, s, Command{CreateSubscription: &CreateSubscription{Topic: 1, Spec: protocol.SubscriptionSpec{Name: "work"}}}))
	for _, paused := range []bool{true, false} {
		stale := s.Topic("a").Subscription("work").Spec
		require.NoError(t, apply(t, s, Command{PauseSubscription: &PauseSubscription{Topic: 1, Generation: 1, Paused: paused}}))
		require.NoError(t, apply(t, s, Command{AlterSubscription: &AlterSubscription{Topic: 1, Generation: 1, Spec: stale}}))
		require.Equal(t, paused, s.Topic("a").Subscription("work").Spec.Settings.Paused())
	}
}
