package broker

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestOptionsOfAnOpenBrokerChangeWhatComesAfter(t *testing.T) {
	disk := vfs.NewMem()
	var opened, total atomic.Int64
	options := Options{FS: disk, Now: func() int64 { return 1 }, Progress: func(done, all int) {
		opened.Store(max(opened.Load(), int64(done)))
		total.Store(int64(all))
	}}
	b, err := Open(options)
	require.NoError(t, err)
	first, err := b.Obtain("first")
	require.NoError(t, err)
	require.Len(t, first.Partitions(), 1)

	b.Reconfigure(Live{
		Topic: protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}}, AutoCreate: func(name string) bool { return name != "second" }, Topics: 2,
	})
	_, err = b.Obtain("second")
	require.ErrorIs(t, err, code.ErrUnknownTopic)
	third, err := b.Obtain("third")
	require.NoError(t, err)
	require.Len(t, third.Partitions(), 3)
	require.Len(t, first.Partitions(), 1, "what there is stays as it is")
	_, err = b.Obtain("fourth")
	var refused *protocol.Error
	require.ErrorAs(t, err, &refused)
	require.Equal(t, protocol.Quota, refused.Code)
	require.Equal(t, uint64(2), refused.Limit)

	b.Reconfigure(Live{Partitions: 4})
	_, err = b.Obtain("fourth")
	require.ErrorIs(t, err, protocol.Quota)
	require.NoError(t, b.Close())

	b, err = Open(options)
	require.NoError(t, err)
	require.Equal(t, int64(4), opened.Load(), "progress comes to its end")
	require.Equal(t, int64(4), total.Load())
	require.NoError(t, b.Close())
}
