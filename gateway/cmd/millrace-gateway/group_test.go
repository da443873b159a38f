//go:build !skiplong

package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/client"
	wire "github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// threeNodes runs a cluster with two gateways, and returns the addresses of the nodes and of the gateways.
func threeNodes(t *testing.T) (nodes string, gateways []string) {
	nodes, gateways = system.Dev(t, "--nodes", "3", "--data", t.TempDir()).Clients(), system.FreeAddrs(t, "127.0.0.1", 2)
	for _, addr := range gateways {
		system.Serve(t, system.Gateway(t), "--addr", nodes, "--kafka", addr, "--kafka-advertise", addr, "--kafka-gateways", strings.Join(gateways, ","))
	}
	return nodes, gateways
}

// readers records which member read each value last.
type readers struct {
	mu sync.Mutex
	by map[string]string
}

func (r *readers) note(member string, value []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.by[string(value)] = member
}

func (r *readers) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (r *readers) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (r *readers) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for m := range claim.Messages() {
		r.note("sarama", m.Value)
		session.MarkMessage(m, "")
	}
	return nil
}

// sarama holds locks while it waits for responses, so it cannot consume in virtual time.
func TestGroupOfSaramaFranzAndGoMembers(t *testing.T) {
	t.Parallel()
	t.Run("standalone", func(t *testing.T) {
		t.Parallel()
		g := startGateway(t, "dev")
		mixedGroup(t, g.Client, []string{g.Kafka})

		// Once its members have left, the command line and the console's API still show the group.
		require.Contains(t, millrace(t, "groups", "ls", "--addr", g.Client), "billing/eu")
		_, list := get(t, g.API, "/v1/groups")
		require.Contains(t, list, `"billing/eu"`)
		_, group := get(t, g.API, "/v1/groups/billing%2Feu")
		require.Contains(t, group, `"orders"`)
	})
	t.Run("three nodes", func(t *testing.T) {
		t.Parallel()
		nodes, gateways := threeNodes(t)
		mixedGroup(t, nodes, gateways)
	})
}

func mixedGroup(t *testing.T, nodes string, gateways []string) {
	const name = "billing/eu"
	native, err := client.Open(t.Context(), nodes)
	require.NoError(t, err)
	defer native.Close()
	_, err = native.EnsureTopic(t.Context(), "orders", client.TopicPartitions(3))
	require.NoError(t, err)

	config := sarama.NewConfig()
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Producer.Compression = sarama.CompressionZSTD // so that each member decodes compressed batches
	config.Producer.Return.Successes, config.Producer.Partitioner = true, sarama.NewManualPartitioner
	viaSarama, err := sarama.NewConsumerGroup(gateways, name, config)
	require.NoError(t, err)
	viaFranz, err := kgo.NewClient(kgo.SeedBrokers(gateways...), kgo.ConsumerGroup(name), kgo.ConsumeTopics("orders"))
	require.NoError(t, err)
	viaGo, err := native.JoinGroup(name, []string{"orders"})
	require.NoError(t, err)

	read := &readers{by: map[string]string{}}
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() {
		defer viaSarama.Close()
		for ctx.Err() == nil {
			if err := viaSarama.Consume(ctx, []string{"orders"}, read); err != nil && ctx.Err() == nil {
				t.Error(err)
				return
			}
		}
	})
	running.Go(func() {
		defer viaFranz.Close()
		for ctx.Err() == nil {
			viaFranz.PollFetches(ctx).EachRecord(func(r *kgo.Record) { read.note("franz-go", r.Value) })
		}
	})
	running.Go(func() {
		for batch, err := range viaGo.Batches(ctx) {
			if err != nil {
				return
			}
			for r := range batch.Records() {
				read.note("go", r.Value)
			}
		}
	})

	var info wire.GroupInfo
	describe := func() {
		info, err = native.DescribeGroup(t.Context(), name)
		require.NoError(t, err)
	}
	for _, partitions := range []int{3, 6} {
		_, err = native.AlterTopic(t.Context(), "orders", wire.TopicSettings{{ID: wire.SettingPartitions, Value: uint64(partitions)}})
		require.NoError(t, err)
		system.Await(t, "three members with their shares", func() bool {
			describe()
			return len(info.Members) == 3 && info.Summary.Phase == wire.GroupStable && int(info.Summary.Partitions) == partitions
		})
		producer, err := sarama.NewSyncProducer(gateways, config)
		require.NoError(t, err)
		read.mu.Lock()
		clear(read.by)
		read.mu.Unlock()
		for p := range int32(partitions) {
			_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: "orders", Partition: p, Value: sarama.StringEncoder(strings.Repeat(fmt.Sprint(partitions, p), 200))})
			require.NoError(t, err)
		}
		require.NoError(t, producer.Close())
		var members []string
		system.Await(t, "the messages", func() bool {
			read.mu.Lock()
			defer read.mu.Unlock()
			maps.DeleteFunc(read.by, func(value, _ string) bool { return !strings.HasPrefix(value, fmt.Sprint(partitions)) })
			members = slices.Collect(maps.Values(read.by))
			return len(members) == partitions
		})
		require.ElementsMatch(t, slices.Repeat([]string{"sarama", "franz-go", "go"}, partitions/3), members)
	}
	system.Await(t, "the commits", func() bool {
		describe()
		return !slices.ContainsFunc(info.Partitions, func(p wire.GroupOwnership) bool { return p.Lag > 0 })
	})
	stop()
	running.Wait()
	describe()
	require.Empty(t, info.Members)
}
