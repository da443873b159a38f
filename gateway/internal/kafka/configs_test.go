package kafka

import (
	"maps"
	"slices"
	"strings"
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
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/testenv"
)

func (e *env) define(topic string, given map[string]string, options ...kgo.Opt) error {
	configs := map[string]*string{}
	for name, value := range given {
		configs[name] = &value
	}
	_, err := kadm.NewClient(e.franz(options...)).CreateTopic(e.t.Context(), 1, 3, configs, topic)
	return err
}

// overrides returns the configs that are set on orders, which Terraform and operators compare with their definition.
func (e *env) overrides() map[string]string {
	described, err := kadm.NewClient(e.franz()).DescribeTopicConfigs(e.t.Context(), "orders")
	require.NoError(e.t, err)
	require.NoError(e.t, described[0].Err)
	set := map[string]string{}
	for _, c := range described[0].Configs {
		if c.Source == kmsg.ConfigSourceDynamicTopicConfig {
			set[c.Key] = *c.Value
		}
	}
	return set
}

func (e *env) alterOrders(changes ...kadm.AlterConfig) error {
	r, err := kadm.NewClient(e.franz()).AlterTopicConfigs(e.t.Context(), changes, "orders")
	require.NoError(e.t, err)
	return r[0].Err
}

func TestConfigsAreReadBackAsTheyWereSet(t *testing.T) {
	usual := map[string]string{"cleanup.policy": "delete,compact", "retention.ms": "604800000", "retention.bytes": "0", "segment.bytes": "1048576",
		"delete.retention.ms": "9223372036854775807", "max.message.bytes": "100", "min.cleanable.dirty.ratio": "0.001", "min.insync.replicas": "1",
		"min.compaction.lag.ms": "60000", "max.compaction.lag.ms": "86400000", "compression.type": "lz4", "flush.ms": "1000", "preallocate": "True",
		"leader.replication.throttled.replicas": "", "local.retention.ms": "-2", "message.format.version": "3.0-IV1", "unclean.leader.election.enable": "true"}
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e, want := begin(t), maps.Clone(usual)
			require.NoError(t, e.define("orders", want))
			require.Equal(t, want, e.overrides())
			require.EqualValues(t, 60_000, e.setting("orders", protocol.SettingMinCompactionLag))
			require.EqualValues(t, 86_400_000, e.setting("orders", protocol.SettingMaxCompactionLag))

			// A subscription's labels are stored beside those of the topic.
			queue := &protocol.SubscriptionSpec{Kind: protocol.KindSubscriber, Name: "q", From: protocol.Start}
			require.NoError(t, raw.Of(e.native).Ask(t.Context(), protocol.OpSubscriptionCreate, "orders", queue, new(protocol.SubscriptionInfo)))
			require.NoError(t, raw.Of(e.native).Ask(t.Context(), protocol.OpSubscriptionLabel, "orders", &settingrules.LabelChange{Name: "q", Set: settingrules.Labels{"a": "b"}}, nil))
			e.createTopic("orders", 2, client.TopicRetention(time.Hour))
			require.ErrorIs(t, e.alterOrders(kadm.AlterConfig{Name: "max.compaction.lag.ms", Value: new("1")}), kerr.InvalidConfig)
			require.NoError(t, e.alterOrders(kadm.AlterConfig{Name: "compression.type", Value: new("zstd")},
				kadm.AlterConfig{Op: kadm.DeleteConfig, Name: "flush.ms"}, kadm.AlterConfig{Op: kadm.DeleteConfig, Name: "min.compaction.lag.ms"}))
			want["retention.ms"], want["compression.type"] = "3600000", "zstd"
			delete(want, "flush.ms")
			delete(want, "min.compaction.lag.ms")
			if e.cluster == nil {
				e.broker.Restart(false)
			} else {
				e.cluster.Nodes[0].Kill()
				e.cluster.Settle()
			}
			require.Equal(t, want, e.overrides())

			grow := &settingrules.TopicDefinition{Settings: protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}}}
			require.ErrorContains(t, raw.Of(e.native).Ask(t.Context(), protocol.OpTopicRedefine, "orders", grow, nil), "cannot add partitions")
		})
	}
}

func TestConfigsShowTheSizesInForce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		require.NoError(t, e.define("orders", map[string]string{"max.message.bytes": "104857600", "segment.bytes": "1024"}))
		require.Equal(t, map[string]string{"max.message.bytes": "52428800", "segment.bytes": "65536"}, e.overrides())
	})
}

func TestConfigsReturnToTheBrokersDefault(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, brokertest.Options{Broker: func(o *core.Options) { o.Topic = protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 0}} }})
		require.NoError(t, e.define("orders", map[string]string{"retention.ms": "1000"}))
		described := e.socket().ask(&kmsg.DescribeConfigsRequest{Version: 3, IncludeSynonyms: true, IncludeDocumentation: true, Resources: []kmsg.DescribeConfigsRequestResource{
			{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "orders", ConfigNames: []string{"retention.ms"}},
			{ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: "1", ConfigNames: []string{"log.retention.ms"}},
		}}).(*kmsg.DescribeConfigsResponse).Resources
		ofTopic, ofBroker := described[0].Configs[0], described[1].Configs[0]
		require.Equal(t, []string{"1000", "-1", "-1"}, []string{*ofTopic.ConfigSynonyms[0].Value, *ofTopic.ConfigSynonyms[1].Value, *ofBroker.Value})
		require.Contains(t, *ofTopic.Documentation, "retention")
		require.NoError(t, e.alterOrders(kadm.AlterConfig{Op: kadm.DeleteConfig, Name: "retention.ms"}))
		require.Empty(t, e.overrides())
		require.Zero(t, e.setting("orders", protocol.SettingRetention))
	})
}

func TestConfigsNeedOnlyTheRightToCreate(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, ann := startGuarded(t, false), withSCRAM("ann", annsPassword)
		e.allow("new", protocol.RightCreate)
		require.NoError(t, e.define("new", map[string]string{"compression.type": "lz4"}, ann))
		checked, err := kadm.NewClient(e.franz(ann)).ValidateAlterTopicConfigs(t.Context(), nil, "orders")
		require.NoError(t, err)
		require.ErrorIs(t, checked[0].Err, kerr.TopicAuthorizationFailed)
	})
}

func TestProduceRefusesTimestampsBeyondTheTopicsBounds(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		require.NoError(t, e.define("orders", map[string]string{timeDifference: "3600000", timeAfter: "60000"}))
		c := e.franz()
		produce := func(d time.Duration) error {
			return c.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Timestamp: time.Now().Add(d)}).FirstErr()
		}
		require.ErrorIs(t, produce(2*time.Minute), kerr.InvalidTimestamp)
		require.NoError(t, produce(-2*time.Minute))
		require.ErrorIs(t, produce(-2*time.Hour), kerr.InvalidTimestamp)
		require.NoError(t, e.alterOrders(kadm.AlterConfig{Op: kadm.DeleteConfig, Name: timeDifference}))
		testenv.Sleep(2 * settingsAge)
		require.NoError(t, produce(-2*time.Hour))
		require.Len(t, e.stored(), 2)
	})
}

func TestDescribeConfigsBoundsItsResponse(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		long := strings.Repeat("0:1,", 8000) + "0:1"
		require.NoError(t, e.define("orders", map[string]string{"leader.replication.throttled.replicas": long}))
		orders := []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "orders"}}
		r := e.socket().ask(&kmsg.DescribeConfigsRequest{Resources: slices.Repeat(orders, maxDescribed/len(long))}).(*kmsg.DescribeConfigsResponse)
		require.Zero(t, r.Resources[0].ErrorCode)
		require.Equal(t, kerr.InvalidRequest.Code, r.Resources[len(r.Resources)-1].ErrorCode)
	})
}

func TestAlterConfigsResetsOmittedConfigsUnlessThatRemovesMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		afterReset := func(configs map[string]string) map[string]string {
			require.NoError(t, e.define("orders", configs))
			defer func() { require.NoError(t, e.native.DeleteTopic(t.Context(), "orders")) }()
			r, err := kadm.NewClient(e.franz()).AlterTopicConfigsState(t.Context(), nil, "orders")
			require.NoError(t, err)
			require.NoError(t, r[0].Err)
			return e.overrides()
		}
		require.Empty(t, afterReset(map[string]string{"retention.ms": "1000", "cleanup.policy": "compact,delete", "max.message.bytes": "2000", "flush.ms": "1"}))
		kept := map[string]string{"retention.ms": "-1", "cleanup.policy": "compact", "min.compaction.lag.ms": "1000", "max.message.bytes": "40000000"}
		require.Equal(t, kept, afterReset(kept))
	})
}

func TestValidationNeedsTheRightsOfTheChange(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		e.allow("new", protocol.RightDescribe)
		admin := kadm.NewClient(e.franz(withSCRAM("ann", annsPassword)))
		created, err := admin.ValidateCreateTopics(t.Context(), 1, -1, nil, "new")
		require.NoError(t, err)
		require.ErrorIs(t, created["new"].Err, kerr.TopicAuthorizationFailed)
		grown, err := admin.ValidateUpdatePartitions(t.Context(), 20, "orders")
		require.NoError(t, err)
		require.ErrorIs(t, grown["orders"].Err, kerr.TopicAuthorizationFailed)
	})
}

func TestConfigsOfNewerKafkaReleasesDoNotStopASync(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		given := map[string]string{"errors.deadletterqueue.group.enable": "true", "max.decompressed.message.bytes": "2147483639",
			"remote.copy.lag.bytes": "-1", "remote.copy.lag.ms": "0", "remote.storage.enable": "true"}
		require.NoError(t, e.define("orders", given))
		require.Equal(t, given, e.overrides())
		changes := []kadm.AlterConfig{{Op: kadm.DeleteConfig, Name: "of.a.later.release"}}
		require.NoError(t, e.alterOrders(changes...))
		for _, config := range topicConfigs {
			changes = append(changes, kadm.AlterConfig{Op: kadm.DeleteConfig, Name: config.name})
		}
		require.NoError(t, e.alterOrders(changes...))
		require.Empty(t, e.overrides())
	})
}

func TestListConfigsKeepTheOrderOfTheirElements(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		edit := func(name string, op kadm.IncrementalOp, value string) string {
			require.NoError(t, e.alterOrders(kadm.AlterConfig{Op: op, Name: name, Value: &value}))
			return e.overrides()[name]
		}
		const policy, replicas = "cleanup.policy", "leader.replication.throttled.replicas"
		require.Equal(t, "delete,compact", edit(policy, kadm.AppendConfig, "compact"))
		require.Equal(t, "compact", edit(policy, kadm.SubtractConfig, "delete"))
		require.Equal(t, "compact,delete", edit(policy, kadm.AppendConfig, "delete,compact"))
		require.Equal(t, "1:1,0:1", edit(replicas, kadm.AppendConfig, "1:1,0:1"))
		require.Equal(t, "0:1", edit(replicas, kadm.SubtractConfig, "1:1,2:1"))
		require.ErrorIs(t, e.alterOrders(kadm.AlterConfig{Op: kadm.AppendConfig, Name: "flush.ms", Value: new("1")}), kerr.InvalidConfig)
	})
}

func TestDescribeConfigsListsAsManyConfigsAsKafka(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		described, err := kadm.NewClient(e.franz()).DescribeTopicConfigs(t.Context(), "orders")
		require.NoError(t, err)
		require.Len(t, described[0].Configs, 37)
		for _, config := range described[0].Configs {
			_, err := findConfig(config.Key).parse(*config.Value)
			require.NoError(t, err, config.Key)
		}
	})
}
