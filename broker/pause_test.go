package broker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestAnInterruptedPauseIsCompletedAtTheNextStart(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, options(disk))
	topic, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}})
	require.NoError(t, err)
	info, err := b.CreateSubscription(t.Context(), "t", &protocol.SubscriptionSpec{Name: "q"}, 0)
	require.NoError(t, err)
	info.Spec.Settings = info.Spec.Settings.WithPaused(true)
	_, err = topic.Partitions()[1].ApplySubscription(&protocol.SubscriptionRecord{Action: protocol.SubscriptionAltered, Generation: info.Generation, Spec: info.Spec})
	require.NoError(t, err)
	require.NoError(t, b.Close())

	topic, err = open(t, options(disk)).Topic("t")
	require.NoError(t, err)
	info, err = topic.Subscription(&protocol.SubscriptionName{Name: "q"})
	require.NoError(t, err)
	require.True(t, info.Spec.Settings.Paused())
	for _, p := range topic.Partitions() {
		live, _, _ := p.Subscriptions()
		require.True(t, live[info.Generation].Spec.Settings.Paused())
	}
}
