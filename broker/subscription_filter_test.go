package broker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestAFilterIsNotChangedWhileAPartitionIsNotServed(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, options(disk))
	declare := func(filter string) error {
		_, err := b.CreateSubscription(t.Context(), "t", &protocol.SubscriptionSpec{Name: "q", Match: filter}, protocol.SubscriptionAlter)
		return err
	}
	topic, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
	require.NoError(t, err)
	require.NoError(t, declare("type=a,b"))
	dir := topic.Partitions()[1].dir
	require.NoError(t, b.Close())
	spoil(t, disk, dir)
	b = open(t, options(disk))

	for _, changed := range []string{"type=a,b,c", protocol.NoFilter} {
		require.ErrorContains(t, declare(changed), "was not changed, because partition 1 is not served")
	}
	for _, unchanged := range []string{"type=a,b", "type=b,a"} {
		require.NoError(t, declare(unchanged))
	}
}
