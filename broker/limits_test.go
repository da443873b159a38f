package broker

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Guarantee: this limit holds, and does not block the work that frees it.
func TestJobsAreSettledAtTheLimitOfConsumers(t *testing.T) {
	const maxConsumers = 10_000
	topic, err := open(t, Options{FS: vfs.NewMem(), Now: func() int64 { return 1 }}).Create("t", nil)
	require.NoError(t, err)
	p := topic.Partitions()[0]
	join := func(number uint64) (*partition.Consumer, error) {
		c, _, err := p.Consume(t.Context(), group("q"), partition.ConsumerOptions{Create: true, Detached: true, Consumer: number, Wake: func() {}})
		return c, err
	}
	fill := func(number uint64) (joined []*partition.Consumer) {
		for range maxConsumers {
			c, err := join(number)
			require.NoError(t, err)
			joined = append(joined, c)
		}
		_, err := join(number)
		require.ErrorIs(t, err, protocol.Quota)
		return joined
	}
	publish(t, p, "job")
	receiving, err := join(1) // as over HTTP, where each request joins and leaves
	require.NoError(t, err)
	grants := leaseAll(t, receiving)
	receiving.Close()

	fill(2)[0].Close()
	_, err = join(3)
	require.NoError(t, err)
	require.Empty(t, settleAll(t, fill(1)[0], protocol.SettleAck, grants))
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestAQueueIsDeletedAtTheLimitOfItsTopic(t *testing.T) {
	b := open(t, Options{FS: vfs.NewMem(), Now: func() int64 { return 1 }})
	_, err := b.Create("t", nil)
	require.NoError(t, err)
	create := func(name string) error {
		_, err := b.CreateSubscription(t.Context(), "t", group(name), 0)
		return err
	}
	for i := range settingrules.MaxQueues {
		require.NoError(t, create(strconv.Itoa(i)))
	}
	require.ErrorIs(t, create("more"), protocol.Quota)
	require.NoError(t, b.DeleteSubscription(t.Context(), "t", "0"))
	require.NoError(t, create("more"))
}
