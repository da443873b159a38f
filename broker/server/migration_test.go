package server_test

import (
	"fmt"
	"hash/crc32"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestUnderscoreTopicsNeedARuleThatNamesTheUnderscore(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		s.as("root").create("_schemas")
		s.user("app", access.RoleProducer|access.RoleConsumer)
		s.user("registry", 0, on(access.ResourceTopic, "_schemas", protocol.RightWrite))
		app, registry := s.as("app"), s.as("registry")
		for _, name := range []string{"_schemas", "_new"} {
			require.ErrorIs(t, app.refused(app.call(protocol.OpOpen, 0, 0, name, &protocol.Open{})), protocol.Denied)
		}
		registry.publish(registry.open("_schemas", 0).Handle, protocol.LevelDurable, "v")
	})
}

func TestANewTopicHashesAsKafkaAndAnOldOneKeepsItsHash(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{})
		xxh64 := protocol.Setting{ID: protocol.SettingKeyHash, Value: uint64(protocol.KeyHashXXH64)} // stored as no hash, as up to release 0.4.0
		connect(t, b).create("old", protocol.Setting{ID: protocol.SettingPartitions, Value: 7}, xxh64)
		b.Restart(true)

		c := b.Client()
		p, err := c.NewProducer()
		require.NoError(t, err)
		defer p.Close(t.Context())
		for topic, hash := range map[string]protocol.KeyHash{"old": protocol.KeyHashXXH64, "new": protocol.KeyHashMurmur2} {
			_, err := c.EnsureTopic(t.Context(), topic, client.TopicPartitions(7), client.TopicTTL(time.Hour))
			require.NoError(t, err)
			for i := range byte(20) {
				ack, err := p.Send(t.Context(), client.Message{Topic: topic, Key: []byte{i}})
				require.NoError(t, err)
				require.Equal(t, hash.Partition([]byte{i}, 7), ack.Partition, topic)
			}
		}
	})
}

func TestProducersObeyTheKeyHash(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		ctx, c := t.Context(), clustertest.Start(t).Client()
		p, err := c.NewProducer()
		require.NoError(t, err)
		for hash, sum := range map[protocol.KeyHash]func([]byte) uint32{protocol.KeyHashMurmur2: client.Murmur2, protocol.KeyHashCRC32: crc32.ChecksumIEEE} {
			topic := "_" + hash.String()
			_, err := c.EnsureTopic(ctx, topic, client.TopicPartitions(3), client.TopicKeyHash(hash))
			require.NoError(t, err)
			for i := range 6 {
				m := client.Message{Topic: topic, Key: fmt.Append(nil, i)}
				require.NoError(t, p.SendAtomic(ctx, m))
				m.ID = fmt.Sprint(i)
				_, err = p.Send(ctx, m)
				require.NoError(t, err)
				_, err = c.PutCron(ctx, client.Cron{Topic: topic, Name: "n", Expression: "0 0 1 6 *", Key: m.Key})
				require.NoError(t, err)
				info, err := c.DescribeCron(ctx, topic, "n", 1)
				require.NoError(t, err)
				require.Equal(t, sum(m.Key)%3, info.Partition)
			}
			read := 0
			for r, err := range c.Read(ctx, topic, client.From(protocol.Start), client.Until(protocol.End)) {
				require.NoError(t, err)
				require.Equal(t, sum(r.Key)%3, r.Partition)
				read++
			}
			require.Equal(t, 12, read)
			_, err = c.AlterTopic(ctx, topic, protocol.TopicSettings{{ID: protocol.SettingKeyHash}})
			require.ErrorContains(t, err, "remembers message IDs")
		}
		require.NoError(t, p.Close(ctx))
	})
}

func TestHealthNamesTopicsThatSurviveNoLostNode(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t)
		c := cluster.Client()
		for name, replicas := range map[string]int{"one": 1, "two": 2, "three": 3} {
			_, err := c.EnsureTopic(t.Context(), name, client.TopicReplicas(replicas))
			require.NoError(t, err)
		}
		cluster.Settle()
		ask := func(key, topic string) string {
			var reply adminwire.HealthReply
			require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpHealth, key,
				&adminwire.Health{Topic: topic}, &reply))
			return fmt.Sprint(health.TakeWarnings(&reply))
		}
		require.Contains(t, ask(health.NoticeCheck, ""), "fewer than 3 replicas: one, two;")
		require.Contains(t, ask(health.NoticeCheck, "two"), "replicas: two;")
		require.Equal(t, "[]", ask("", ""), "older clients would take it for a problem")
	})
}

func TestGroupsExpireInACluster(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.Options{Broker: func(o *broker.Options) { o.GroupExpiry = 5 * time.Second }}).Client()
		_, err := c.EnsureTopic(t.Context(), "t", client.TopicPartitions(3))
		require.NoError(t, err)
		for _, name := range []string{"used", "unused"} {
			require.NoError(t, c.CommitGroup(t.Context(), name, "t", map[uint32]uint64{0: 0, 1: 0, 2: 0}))
		}
		for range 4 {
			time.Sleep(2 * time.Second)
			require.NoError(t, c.CommitGroup(t.Context(), "used", "t", map[uint32]uint64{1: 0}))
		}
		for name, want := range map[string]int{"used": 3, "unused": 0} {
			partitions, err := c.DeleteGroup(t.Context(), name)
			require.NoError(t, err)
			require.Equal(t, want, partitions, name)
		}
	})
}

func TestATransactionForOneSubscriptionNeedsIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{})
		p := connect(t, b)
		p.create("t")
		info, err := b.Client().CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q"}, false)
		require.NoError(t, err)
		var outputs txn.Builder
		var prelude protocol.Prelude
		prelude.RedriveTo(info.Generation + 1)
		require.NoError(t, outputs.Add(txn.Target{Topic: "t"}, prelude, nil, nil, nil))
		request, err := (&txn.Request{Outputs: outputs.Outputs()}).Encode()
		require.NoError(t, err)
		require.ErrorIs(t, p.refused(p.call(protocol.OpTransact, 0, 0, "t", &txn.Part{Total: uint32(len(request)), Data: request})), protocol.UnknownSubscription)
	})
}

func TestAWaitingHermitConsumerKeepsItsGroupFromExpiring(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.GroupExpiry = 5 * time.Second }})
		connect(t, b).create("t")
		for group, want := range map[string]int{"waits": 1, "left": 0} {
			require.NoError(t, commitHermit(t, b.Addr(), group, "t", 0))
			c := dialHermit(t, b.Addr(), consumeHello(group, "t"))
			if want == 0 {
				require.NoError(t, c.nc.Close())
				p := connect(t, b)
				p.publish(p.open("t", 0).Handle, protocol.LevelDurable, "v") // the failed write ends the consumer
			}
			time.Sleep(10 * time.Second)
			partitions, err := b.Client().DeleteGroup(t.Context(), group)
			require.NoError(t, err)
			require.Equal(t, want, partitions, group)
		}
	})
}
