package broker

import (
	"bytes"
	"encoding/json"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/partition/backlog"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestJobsAreSettledAtTheLimitOfConsumers(t *testing.T) {
	const maxConsumers = 10_000
	topic, err := open(t, Options{FS: vfs.NewMem(), Now: func() int64 { return 1 }}).Create("t", nil)
	require.NoError(t, err)
	p := topic.Partitions()[0]
	join := func(number uint64) (*Consumer, error) {
		c, _, err := p.Consume(t.Context(), group("q"), ConsumerOptions{Create: true, Detached: true, Consumer: number, Wake: func() {}})
		return c, err
	}
	fill := func(number uint64) (joined []*Consumer) {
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

func TestAQueueIsDeletedAtTheLimitOfItsTopic(t *testing.T) {
	b := open(t, Options{FS: vfs.NewMem(), Now: func() int64 { return 1 }})
	_, err := b.Create("t", nil)
	require.NoError(t, err)
	create := func(name string) error {
		_, err := b.CreateSubscription(t.Context(), "t", group(name), 0)
		return err
	}
	for i := range meta.MaxSubscriptions {
		require.NoError(t, create(strconv.Itoa(i)))
	}
	require.ErrorIs(t, create("more"), protocol.Quota)
	require.NoError(t, b.DeleteSubscription(t.Context(), "t", "0"))
	require.NoError(t, create("more"))
}

func TestAFullLeaderOfRelease060DoesNotStopTheJobsOfItsTopic(t *testing.T) {
	scripted(t, func(t *testing.T, c *scriptedCluster) {
		source := c.create("t", setting(protocol.SettingPartitions, 2), setting(protocol.SettingMaxBacklog, 2)).leader()
		publish(t, source, "job")
		publish(t, c.group("t", 1).leader(), "fills it")
		w, _ := consume(t, source, group("q"), 1)
		job := leaseAll(t, w)[0]
		c.intercept(func(request []byte, serve func() ([]byte, error)) ([]byte, error) {
			var r leaderRequest
			if json.NewDecoder(bytes.NewReader(request)).Decode(&r) == nil && r.Op == opAdmit {
				return nil, c.group("t", 1).leader().core.BacklogLimiter().CheckShare(backlog.ShareSource{}, 0) // it ignores the source
			}
			return serve()
		})
		sendDelayed := func(in txn.Input) error { // the target is asked only about delayed messages
			var b txn.Builder
			delayed := protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(time.Now().Add(time.Hour).UnixNano())}
			require.NoError(t, b.Add(txn.Target{Topic: "t", Partition: 1}, delayed, nil, []byte("next"), nil))
			return source.transact(t.Context(), &txn.Request{Input: in, Shares: b.Shares()})
		}
		require.ErrorIs(t, sendDelayed(txn.Input{}), protocol.Throttled)
		ack := protocol.SettleItem{Verb: protocol.SettleAck, Lease: job.Lease, Base: job.Base, Records: 1}
		require.NoError(t, sendDelayed(txn.Input{Name: "q", Consumer: 1, Acks: []protocol.SettleItem{ack}}))
	})
}
