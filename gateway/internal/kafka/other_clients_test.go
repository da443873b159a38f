//go:build !skiplong

package kafka

import (
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/rcrowley/go-metrics"
	kafkago "github.com/segmentio/kafka-go"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// The tests with Sarama and kafka-go. All others use franz-go.

func TestACLsAndCredentialsWorkWithSarama(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		token, _, err := e.native.NewToken(t.Context(), "root", time.Time{})
		require.NoError(t, err)
		metrics.UseNilMetrics = true // otherwise a goroutine that never ends starts in the bubble
		config := sarama.NewConfig()
		config.Version = sarama.V2_8_0_0
		config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, memnetDialer{}
		config.Net.SASL.Enable, config.Net.SASL.User, config.Net.SASL.Password = true, "root", token
		admin, err := sarama.NewClusterAdmin([]string{e.gateways[0].addr}, config)
		require.NoError(t, err)
		defer admin.Close()

		_, err = admin.UpsertUserScramCredentials([]sarama.AlterUserScramCredentialsUpsert{{Name: "bob",
			Mechanism: sarama.SCRAM_MECHANISM_SHA_512, Iterations: 4096, Salt: []byte("0123456789"), Password: []byte("secret")}})
		require.NoError(t, err)
		users, err := admin.DescribeUserScramCredentials([]string{"bob"})
		require.NoError(t, err)
		require.Len(t, users[0].CredentialInfos, 1)

		orders := sarama.Resource{ResourceType: sarama.AclResourceTopic, ResourceName: "ord", ResourcePatternType: sarama.AclPatternPrefixed}
		write := sarama.Acl{Principal: "User:bob", Host: "*", Operation: sarama.AclOperationWrite, PermissionType: sarama.AclPermissionAllow}
		oneHost := write
		oneHost.Host = "192.0.2.7"
		require.Error(t, admin.CreateACLs([]*sarama.ResourceAcls{{Resource: orders, Acls: []*sarama.Acl{&write, &oneHost}}}))
		require.Contains(t, e.logged(), "refused an ACL")
		bob := e.franz(withSHA512("bob", "secret"))
		require.NoError(t, e.produceOne(bob, "orders"))

		filter := sarama.AclFilter{ResourceType: sarama.AclResourceAny, ResourcePatternTypeFilter: sarama.AclPatternAny,
			Principal: &write.Principal, Operation: sarama.AclOperationAny, PermissionType: sarama.AclPermissionAny}
		listed, err := admin.ListAcls(filter)
		require.NoError(t, err)
		require.Equal(t, []sarama.ResourceAcls{{Resource: orders, Acls: []*sarama.Acl{&write}}}, listed)
		_, err = admin.DeleteACL(filter, false)
		require.NoError(t, err)
		require.ErrorIs(t, e.produceOne(bob, "orders"), kerr.TopicAuthorizationFailed)

		moves, err := admin.ListPartitionReassignments("orders", []int32{0})
		require.NoError(t, err)
		require.Empty(t, moves)
	})
}

// sarama repeats a refused commit while it closes.
func TestSaramaClosesAfterACommitBeyondTheEnd(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		metrics.UseNilMetrics = true // otherwise a goroutine that never ends starts in the bubble
		config := sarama.NewConfig()
		config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, memnetDialer{}
		config.Consumer.Return.Errors = true
		c, err := sarama.NewClient([]string{e.gateways[0].addr}, config)
		require.NoError(t, err)
		defer c.Close()
		manager, err := sarama.NewOffsetManagerFromClient("billing", c)
		require.NoError(t, err)
		defer manager.Close()
		partition, err := manager.ManagePartition("orders", 0)
		require.NoError(t, err)
		partition.MarkOffset(10, "text")
		closed := make(chan error, 1)
		go func() { closed <- partition.Close() }()
		testenv.Sleep(time.Minute)
		require.Len(t, closed, 1, "Close hangs")
		require.NoError(t, <-closed)
		require.Equal(t, "10 text", e.offsetOfBilling(false))
	})
}

func TestAdminWorksWithSarama(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		metrics.UseNilMetrics = true // otherwise a goroutine that never ends starts in the bubble
		config := sarama.NewConfig()
		config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, memnetDialer{}
		admin, err := sarama.NewClusterAdmin([]string{e.gateways[0].addr}, config)
		require.NoError(t, err)
		defer admin.Close()
		require.NoError(t, admin.CreateTopic("orders", &sarama.TopicDetail{NumPartitions: 2, ReplicationFactor: 1, ConfigEntries: map[string]*string{"retention.ms": new("1000")}}, false))
		require.NoError(t, admin.CreatePartitions("orders", 3, nil, false))
		require.NoError(t, admin.AlterConfig(sarama.TopicResource, "orders", map[string]*string{"cleanup.policy": new("compact, delete")}, false))
		require.ErrorContains(t, admin.AlterConfig(sarama.TopicResource, "orders", map[string]*string{"unknown": new("1")}, false), "does not support")
		topics, err := admin.ListTopics()
		require.NoError(t, err)
		require.EqualValues(t, 3, topics["orders"].NumPartitions)
		require.Equal(t, map[string]*string{"cleanup.policy": new("compact, delete")}, topics["orders"].ConfigEntries)
		require.NoError(t, admin.DeleteRecords("orders", map[int32]int64{0: -1}))
		require.NoError(t, admin.DeleteTopic("orders"))
		require.ErrorIs(t, admin.DeleteTopic("orders"), sarama.ErrUnknownTopicOrPartition)
	})
}

// The loop of kafka-go's README, with a rebalance between FetchMessage and CommitMessages.
func TestKafkaGoCommitsWhatItFetchedBeforeARebalance(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g, ctx := start(t).team("billing", 2), t.Context()
		transport := &kafkago.Transport{Dial: memnet.Dial}
		defer transport.CloseIdleConnections()
		w := &kafkago.Writer{Addr: kafkago.TCP(g.gateways[0].addr), Topic: "orders", Transport: transport}
		defer w.Close()
		write := func(value string) {
			require.NoError(t, w.WriteMessages(ctx, kafkago.Message{Value: []byte(value)}, kafkago.Message{Value: []byte(value)}))
		}
		reader := func() *kafkago.Reader {
			r := kafkago.NewReader(kafkago.ReaderConfig{Brokers: []string{g.gateways[0].addr}, GroupID: g.name, Topic: "orders", Dialer: &kafkago.Dialer{DialFunc: memnet.Dial}})
			t.Cleanup(func() { r.Close() })
			return r
		}
		fetch := func(r *kafkago.Reader) kafkago.Message {
			m, err := r.FetchMessage(ctx)
			require.NoError(t, err)
			return m
		}
		write("before")
		first := reader()
		fetched := []kafkago.Message{fetch(first), fetch(first)}
		second := reader()
		testenv.Sleep(30 * time.Second)
		require.NoError(t, first.CommitMessages(ctx, fetched...))
		write("after")
		for _, r := range []*kafkago.Reader{first, second} {
			for m := (kafkago.Message{}); string(m.Value) != "after"; {
				m = fetch(r)
				require.NoError(t, r.CommitMessages(ctx, m))
			}
		}
		for _, p := range g.describe().Partitions {
			require.EqualValues(t, 2, p.Committed)
		}
	})
}
