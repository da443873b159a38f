package kafka

import (
	"cmp"
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	core "github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

func configsOf(t *testing.T, admin *kadm.Client, topic string) map[string]string {
	described, err := admin.DescribeTopicConfigs(t.Context(), topic)
	require.NoError(t, err)
	require.NoError(t, described[0].Err)
	configs := map[string]string{}
	for _, c := range described[0].Configs {
		configs[c.Key] = *c.Value
	}
	return configs
}

func (e *env) setting(topic string, id protocol.SettingID) uint64 {
	info, err := e.native.DescribeTopic(e.t.Context(), topic)
	require.NoError(e.t, err)
	return settingOf(info.Settings, id)
}

func TestAdminCreatesGrowsAndDeletesTopics(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 2)
		ctx, admin := t.Context(), kadm.NewClient(e.franz())
		given := map[string]string{"retention.ms": "-1", "retention.bytes": "1048576", "segment.bytes": "65536", "segment.ms": "60000", "max.message.bytes": "2048",
			"cleanup.policy": "compact,delete", "delete.retention.ms": "0", "min.cleanable.dirty.ratio": "0.29", "min.insync.replicas": "2", "message.timestamp.type": "LogAppendTime"}
		configs := map[string]*string{}
		for name, value := range given {
			configs[name] = &value
		}
		checked, err := admin.ValidateCreateTopics(ctx, 4, 3, configs, "orders")
		require.NoError(t, err)
		require.NoError(t, checked.Error())
		created, err := admin.CreateTopic(ctx, 4, 3, configs, "orders")
		require.NoError(t, err)
		require.EqualValues(t, []int{4, 3}, []int{int(created.NumPartitions), int(created.ReplicationFactor)})
		require.Subset(t, configsOf(t, admin, "orders"), given)
		require.Zero(t, e.setting("orders", protocol.SettingRetention))
		require.EqualValues(t, 29, e.setting("orders", protocol.SettingMinDirty))
		_, err = admin.CreateTopic(ctx, -1, -1, nil, "orders")
		require.ErrorIs(t, err, kerr.TopicAlreadyExists)
		checked, err = admin.ValidateCreateTopics(ctx, -1, -1, nil, "orders")
		require.NoError(t, err)
		require.ErrorIs(t, checked.Error(), kerr.TopicAlreadyExists)

		outcome := func(r kadm.CreatePartitionsResponses, err error) error {
			require.NoError(t, err)
			return r.Error()
		}
		require.NoError(t, outcome(admin.ValidateUpdatePartitions(ctx, 8, "orders")))
		require.NoError(t, outcome(admin.UpdatePartitions(ctx, 6, "orders")))
		require.ErrorIs(t, outcome(admin.UpdatePartitions(ctx, 6, "orders")), kerr.InvalidPartitions)
		require.ErrorIs(t, outcome(admin.UpdatePartitions(ctx, 6, "missing")), kerr.UnknownTopicOrPartition)
		require.EqualValues(t, 6, e.setting("orders", protocol.SettingPartitions))

		_, err = admin.DeleteTopic(ctx, "orders")
		require.NoError(t, err)
		_, err = admin.DeleteTopic(ctx, "orders")
		require.ErrorIs(t, err, kerr.UnknownTopicOrPartition)
	})
}

func TestAdminRefusesWhatItCannotHonor(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		ctx, admin := t.Context(), kadm.NewClient(e.franz())
		for name, values := range map[string][]string{
			"retention.ms": {"", "-2", "1h", "9223372036854775808"}, "segment.bytes": {"1"}, "cleanup.policy": {",", "keep"}, "min.cleanable.dirty.ratio": {"NaN", "2"},
			"message.timestamp.type": {"AppendTime"}, "compression.type": {"brotli"}, "min.insync.replicas": {"3"}, "max.compaction.lag.ms": {"-1"},
			"remote.storage.enable": {"yes"}, "preallocate": {"1"}, "flush.messages": {"0"}, "retention.hours": {"1"},
		} {
			for _, value := range values {
				r, err := admin.CreateTopic(ctx, 1, 3, map[string]*string{name: &value}, "orders")
				require.ErrorIs(t, err, kerr.InvalidConfig, "%s=%s", name, value)
				require.Contains(t, r.ErrMessage, name)
			}
		}
		_, err := admin.CreateTopic(ctx, 0, 1, nil, "orders")
		require.ErrorIs(t, err, kerr.InvalidPartitions)
		_, err = admin.CreateTopic(ctx, 1, 8, nil, "orders")
		require.ErrorIs(t, err, kerr.InvalidReplicationFactor)
		_, err = admin.CreateTopic(ctx, 1, 1, nil, "__consumer_offsets")
		require.ErrorIs(t, err, kerr.InvalidTopicException)
		placed := e.socket().ask(&kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{{Topic: "orders", NumPartitions: -1, ReplicationFactor: -1,
			ReplicaAssignment: []kmsg.CreateTopicsRequestTopicReplicaAssignment{{Replicas: []int32{1}}}}}})
		require.Equal(t, kerr.InvalidReplicaAssignment.Code, placed.(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode)
		altered, err := admin.AlterBrokerConfigs(ctx, []kadm.AlterConfig{{Name: "log.retention.ms", Value: new("1")}})
		require.NoError(t, err)
		require.ErrorIs(t, altered[0].Err, kerr.InvalidRequest)
		topics, err := admin.ListTopics(ctx)
		require.NoError(t, err)
		require.Empty(t, topics)
	})
}

func TestAdminAltersAllConfigsOfARequestOrNone(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		ctx, admin := t.Context(), kadm.NewClient(e.franz())
		alter := func(how func(context.Context, []kadm.AlterConfig, ...string) (kadm.AlterConfigsResponses, error), changes ...kadm.AlterConfig) error {
			r, err := how(ctx, changes, "orders")
			require.NoError(t, err)
			return r[0].Err
		}
		policy := func(op kadm.IncrementalOp, value string) kadm.AlterConfig {
			return kadm.AlterConfig{Op: op, Name: "cleanup.policy", Value: &value}
		}
		before, atOnce := configsOf(t, admin, "orders"), kadm.AlterConfig{Name: "retention.ms", Value: new("0")}
		require.NoError(t, alter(admin.ValidateAlterTopicConfigs, atOnce))
		require.ErrorIs(t, alter(admin.AlterTopicConfigs, atOnce, kadm.AlterConfig{Name: "unknown", Value: new("1")}), kerr.InvalidConfig)
		require.ErrorIs(t, alter(admin.AlterTopicConfigs, atOnce, policy(kadm.SubtractConfig, "keep")), kerr.InvalidConfig)
		require.NoError(t, alter(admin.AlterTopicConfigs, kadm.AlterConfig{Name: "compression.type", Value: new("producer")}))
		require.Equal(t, before, configsOf(t, admin, "orders"))

		require.NoError(t, alter(admin.AlterTopicConfigs, atOnce, policy(kadm.AppendConfig, "compact")))
		require.EqualValues(t, 1, e.setting("orders", protocol.SettingRetention), "0 would keep messages forever")
		require.Equal(t, "delete,compact", configsOf(t, admin, "orders")["cleanup.policy"])
		require.NoError(t, alter(admin.AlterTopicConfigs, policy(kadm.SubtractConfig, "delete")))
		require.NoError(t, alter(admin.AlterTopicConfigsState, kadm.AlterConfig{Name: "retention.ms", Value: new("5000")}))
		require.Subset(t, configsOf(t, admin, "orders"), map[string]string{"cleanup.policy": "compact", "retention.ms": "5000"})
		require.NoError(t, alter(admin.AlterTopicConfigs, policy(kadm.DeleteConfig, "")))
		require.Equal(t, "delete", configsOf(t, admin, "orders")["cleanup.policy"])
	})
}

func TestAdminDeletesRecordsAndReportsTheNewStart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 1)
		ctx, c := t.Context(), e.franz(kgo.ProducerBatchCompression(kgo.NoCompression()))
		admin := kadm.NewClient(c)
		e.createTopic("orders", 1, client.TopicSegmentBytes(64<<10))
		for range 20 {
			require.NoError(t, c.ProduceSync(ctx, &kgo.Record{Topic: "orders", Value: make([]byte, 20<<10)}).FirstErr())
		}
		deleteBefore := func(offset int64) (int64, error) {
			r, err := admin.DeleteRecords(ctx, kadm.Offsets{"orders": {0: {Topic: "orders", At: offset}}})
			require.NoError(t, err)
			if got := r["orders"][0]; got.Err == nil {
				starts, err := admin.ListStartOffsets(ctx, "orders")
				require.NoError(t, err)
				require.Equal(t, starts["orders"][0].Offset, got.LowWatermark)
			}
			return r["orders"][0].LowWatermark, r["orders"][0].Err
		}
		_, err := deleteBefore(21)
		require.ErrorIs(t, err, kerr.OffsetOutOfRange)
		first, err := deleteBefore(10)
		require.NoError(t, err)
		require.EqualValues(t, 10, first)
		again, err := deleteBefore(1)
		require.NoError(t, err)
		require.Equal(t, first, again)
		first, err = deleteBefore(20)
		require.NoError(t, err)
		require.EqualValues(t, 20, first)
		require.NoError(t, e.produceOne(c, "orders"))
		first, err = deleteBefore(-1)
		require.NoError(t, err)
		require.EqualValues(t, 21, first)

		_, err = admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Name: "cleanup.policy", Value: new("compact")}}, "orders")
		require.NoError(t, err)
		_, err = deleteBefore(-1)
		require.ErrorIs(t, err, kerr.PolicyViolation)
	})
}

func TestAdminNeedsTheUsersRights(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		ctx, c := t.Context(), e.franz(withSCRAM("ann", annsPassword))
		admin := kadm.NewClient(c)
		require.NoError(t, e.produceOne(c, "orders"))
		_, err := admin.CreateTopic(ctx, 1, 1, nil, "new")
		require.ErrorIs(t, err, kerr.TopicAuthorizationFailed)
		_, err = admin.DeleteTopic(ctx, "orders")
		require.ErrorIs(t, err, kerr.TopicAuthorizationFailed)
		grown, err := admin.UpdatePartitions(ctx, 9, "orders")
		require.NoError(t, err)
		require.ErrorIs(t, grown.Error(), kerr.TopicAuthorizationFailed)
		altered, err := admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Name: "retention.ms", Value: new("1")}}, "orders")
		require.NoError(t, err)
		require.ErrorIs(t, altered[0].Err, kerr.TopicAuthorizationFailed)
		trimmed, err := admin.DeleteRecords(ctx, kadm.Offsets{"orders": {0: {Topic: "orders", At: -1}}})
		require.NoError(t, err)
		require.ErrorIs(t, trimmed.Error(), kerr.TopicAuthorizationFailed)

		e.allow("new", protocol.RightCreate)
		_, err = admin.CreateTopic(ctx, 1, 1, nil, "new")
		require.NoError(t, err)
	})
}

type memnetDialer struct{}

func (memnetDialer) Dial(network, addr string) (net.Conn, error) {
	return memnet.Dial(context.Background(), network, addr)
}

func TestDeletedRecordsStayUnreadable(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1)
			e.publish(client.Message{})
			require.NoError(t, e.native.CommitGroup(t.Context(), "billing", "orders", map[uint32]uint64{0: 1}))
			s := e.socket()
			require.Len(t, s.fetch(fetchFrom(0)).Records, 1)
			e.produceTimes(9, 0) // one batch, which the gateway reads ahead
			require.EqualValues(t, 6, e.deleteBefore(6))
			check := func(s *socket) {
				require.ErrorIs(t, s.fetch(fetchFrom(1)).Err, kerr.OffsetOutOfRange)
				require.Len(t, s.fetch(fetchFrom(6)).Records, 4)
				require.EqualValues(t, 6, s.offsetAt(earliest).Offset)
				require.EqualValues(t, 6, s.offsetAt(0).Offset)
				require.EqualValues(t, 4, (&team{env: e, name: "billing"}).describe().Partitions[0].Lag)
			}
			check(s)
			for _, clean := range []bool{false, true} { // from the record, and from a checkpoint
				if e.cluster == nil {
					e.broker.Restart(clean)
				} else {
					leader := e.cluster.Leader("orders", 0)
					leader.Kill()
					e.cluster.Leader("orders", 0)
					leader.Start()
					e.cluster.Settle()
				}
				check(e.socket())
			}
		})
	}
}

// deleteBefore returns the new start of orders/0.
func (e *env) deleteBefore(offset int64) int64 {
	r := e.socket().ask(&kmsg.DeleteRecordsRequest{Topics: []kmsg.DeleteRecordsRequestTopic{{Topic: "orders",
		Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: offset}}}}}).(*kmsg.DeleteRecordsResponse).Topics[0].Partitions[0]
	require.NoError(e.t, kerr.ErrorForCode(r.ErrorCode))
	return r.LowWatermark
}

func TestClientCanOnlyProlongAChangeToTopics(t *testing.T) {
	require.Equal(t, requestTimeout, timeoutOf(&kmsg.CreateTopicsRequest{TimeoutMillis: 1}))
	require.Equal(t, time.Minute, timeoutOf(&kmsg.DeleteRecordsRequest{TimeoutMillis: 60_000}))
}

func TestValidationChecksQuotas(t *testing.T) {
	validate := func(c *kgo.Client, partitions int32) error {
		r, err := kadm.NewClient(c).ValidateCreateTopics(c.Context(), partitions, 1, nil, "next")
		return cmp.Or(err, r.Error())
	}
	testenv.Run(t, func(t *testing.T) {
		e := start(t, brokertest.Options{Broker: func(o *core.Options) { o.Topics, o.Partitions = 2, 5 }})
		e.createTopic("orders", 3)
		c := e.franz()
		for more, want := range map[int]error{2: nil, 3: kerr.PolicyViolation} {
			require.ErrorIs(t, validate(c, int32(more)), want)
			r, err := kadm.NewClient(c).ValidateUpdatePartitions(t.Context(), 3+more, "orders")
			require.ErrorIs(t, cmp.Or(err, r.Error()), want)
		}
		e.createTopic("second", 1)
		require.ErrorIs(t, validate(c, 1), kerr.PolicyViolation)
	})
	testenv.Run(t, func(t *testing.T) {
		e, ann := startGuarded(t, false), withPlain("ann", annsPassword)
		for _, topic := range []string{"first", "next"} {
			e.allow(topic, protocol.RightCreate, protocol.RightDescribe)
		}
		_, err := e.native.PutUser(t.Context(), "ann", access.UserChange{Quotas: &access.Quotas{Topics: 1}})
		require.NoError(t, err)
		require.NoError(t, validate(e.franz(ann), 1))
		require.NoError(t, e.define("first", nil, ann), "the validation has reserved nothing")
		require.ErrorIs(t, validate(e.franz(ann), 1), kerr.PolicyViolation)
	})
}

func TestAuthorizedOperationsAreTheUsersRights(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		g := e.teamOfAnn(withSCRAM("ann", annsPassword))
		const read, describe = 1 << kmsg.ACLOperationRead, 1 << kmsg.ACLOperationDescribe
		topics := direct[*kmsg.MetadataResponse](g, &kmsg.MetadataRequest{IncludeTopicAuthorizedOperations: true}).Topics
		require.EqualValues(t, read|describe|1<<kmsg.ACLOperationWrite|1<<kmsg.ACLOperationDescribeConfigs, topics[0].AuthorizedOperations)
		e.allowGroup("audit")
		groups := direct[*kmsg.DescribeGroupsResponse](g, &kmsg.DescribeGroupsRequest{Groups: []string{"audit"}, IncludeAuthorizedOperations: true}).Groups
		require.EqualValues(t, read|describe|1<<kmsg.ACLOperationDescribeConfigs, groups[0].AuthorizedOperations)
		cluster := direct[*kmsg.DescribeClusterResponse](g, &kmsg.DescribeClusterRequest{IncludeClusterAuthorizedOperations: true})
		require.EqualValues(t, 1<<kmsg.ACLOperationDescribeConfigs|1<<kmsg.ACLOperationIdempotentWrite, cluster.ClusterAuthorizedOperations)
		configs, err := kadm.NewClient(g.writer).DescribeBrokerConfigs(t.Context(), 1)
		require.NoError(t, err)
		require.NoError(t, configs[0].Err, "the defaults of topics are left out")
	})
}

func TestTwoReplicasBecomeThreeInACluster(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e, want := begin(t), 2
			if e.cluster != nil {
				want = 3
			}
			created, err := kadm.NewClient(e.franz()).CreateTopic(t.Context(), 1, 2, nil, "orders")
			require.NoError(t, err)
			require.EqualValues(t, want, created.ReplicationFactor)
			require.EqualValues(t, want, e.setting("orders", protocol.SettingReplicas))
		})
	}
}

func TestDeletingATopicByIDSparesItsSuccessor(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1)
			b := e.connect()
			id, err := b.topicID(t.Context(), "orders")
			require.NoError(t, err)
			q := &kmsg.DeleteTopicsRequest{Version: 6, Topics: []kmsg.DeleteTopicsRequestTopic{{TopicID: topicUUID(id)}}}
			require.Equal(t, []kmsg.DeleteTopicsResponseTopic{{Topic: new("orders"), TopicID: topicUUID(id)}}, e.socket().ask(q).(*kmsg.DeleteTopicsResponse).Topics)
			e.createTopic("orders", 1)
			require.Equal(t, kerr.UnknownTopicID.Code, e.socket().ask(q).(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode)
			require.Equal(t, kerr.UnknownTopicID, b.deleteTopicByID(t.Context(), protocol.TopicSummary{Name: "orders", ID: id}))
		})
	}
}

func TestATopicThatIsNamedTwiceIsNotChanged(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, invalid := start(t).socket(), kerr.InvalidRequest.Code
		a := kmsg.CreateTopicsRequestTopic{Topic: "a", NumPartitions: 1, ReplicationFactor: 1}
		b := kmsg.CreateTopicsRequestTopic{Topic: "b", NumPartitions: 1, ReplicationFactor: 1}
		created := s.ask(&kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{a, b, a}}).(*kmsg.CreateTopicsResponse).Topics
		require.Len(t, created, 2)
		require.Equal(t, []int16{invalid, 0}, []int16{created[0].ErrorCode, created[1].ErrorCode})
		grown := s.ask(&kmsg.CreatePartitionsRequest{Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "b", Count: 2}, {Topic: "b", Count: 3}}})
		require.Equal(t, invalid, grown.(*kmsg.CreatePartitionsResponse).Topics[0].ErrorCode)
		deleted := s.ask(&kmsg.DeleteTopicsRequest{TopicNames: []string{"a", "b", "b"}}).(*kmsg.DeleteTopicsResponse).Topics
		require.Equal(t, []int16{kerr.UnknownTopicOrPartition.Code, invalid}, []int16{deleted[0].ErrorCode, deleted[1].ErrorCode})
	})
}

func TestACompactedTopicWithRecordsGainsNoPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		_, err := e.native.EnsureTopic(t.Context(), "plans", client.TopicCleanup(protocol.CleanupCompact))
		require.NoError(t, err)
		p, err := e.native.NewProducer()
		require.NoError(t, err)
		_, err = p.Send(t.Context(), client.Message{Topic: "plans", Key: []byte("k"), Value: []byte("gold")})
		require.NoError(t, err)
		require.NoError(t, p.Close(t.Context()))
		for _, validateOnly := range []bool{true, false} {
			q := kmsg.CreatePartitionsRequest{ValidateOnly: validateOnly, Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "plans", Count: 2}}}
			refused := e.socket().ask(&q).(*kmsg.CreatePartitionsResponse).Topics[0]
			require.NotZero(t, refused.ErrorCode)
			require.Contains(t, *refused.ErrorMessage, "millrace replay plans")
		}
	})
}

func TestTopicsMayBeginWithAnUnderscore(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			require.NoError(t, e.define("_schemas", map[string]string{"cleanup.policy": "compact"}))
			writer := e.franz(kgo.AllowAutoTopicCreation())
			require.NoError(t, writer.ProduceSync(t.Context(), &kgo.Record{Topic: "_schemas"}, &kgo.Record{Topic: "__debezium-heartbeat.db"}).FirstErr())
			reader := e.franz(kgo.ConsumerGroup("g"), kgo.ConsumeRegex(), kgo.ConsumeTopics("^_"))
			require.NoError(t, reader.CommitRecords(t.Context(), poll(t, reader, 2)...))
		})
	}
}

func TestAGroupWithUnreadKeysDoesNotPreventCreatePartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 2)
		ctx, admin := t.Context(), kadm.NewClient(e.franz())
		e.createTopic("orders", 1)
		producer, err := e.native.NewProducer()
		require.NoError(t, err)
		_, err = producer.Send(ctx, client.Message{Topic: "orders", Key: []byte("k"), Value: []byte("v")})
		require.NoError(t, err)
		require.NoError(t, producer.Close(ctx))
		require.NoError(t, e.native.CommitGroup(ctx, "behind", "orders", map[uint32]uint64{0: 0}))
		_, err = e.native.AlterTopic(ctx, "orders", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
		require.ErrorContains(t, err, "unread messages with keys")

		checked, err := admin.ValidateUpdatePartitions(ctx, 2, "orders")
		require.NoError(t, err)
		require.NoError(t, checked.Error())
		grown, err := admin.UpdatePartitions(ctx, 2, "orders")
		require.NoError(t, err)
		require.NoError(t, grown.Error())
		require.EqualValues(t, 2, e.setting("orders", protocol.SettingPartitions))
	})
}
