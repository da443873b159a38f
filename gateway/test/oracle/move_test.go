//go:build clients

package oracle

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// testMove follows "Move from Kafka", and plays the applications between its steps.
func testMove(t *testing.T, kafka endpoint) {
	for _, tool := range []string{"kcat", "jq", "curl"} {
		system.Tool(t, tool)
	}
	c := startCluster(t)
	asAdmin := c.login(t, "admin", adminPassword)
	shop := openShop(t, kafka)
	p := openPage(t, "docs/operations/gateway.md", "Move from Kafka", c.adminEnv)
	for _, log := range []string{"mirror.log", "back.log"} {
		logOnFailure(t, log, func() string { return p.file(log) })
	}
	p.set("KAFKA", kafka.addr)
	p.set("GATEWAY", c.gateway)
	p.set("CA", c.ca)
	p.set("CONNECT", system.FreeAddrs(t, loopback, 1)[0])

	p.follow("Prepare the move")
	allowShop(t, kafka)
	p.run("echo the-password-of-shop > shop.password")
	p.follow("Users and ACLs")
	gateway := c.loginWith(t, scram.Auth{User: "shop", Pass: p.file("shop.password")}.AsSha512Mechanism())
	p.follow("Mirror")
	admin := kadm.NewClient(asAdmin.client(t))
	system.Await(t, "MirrorMaker's start", func() bool {
		topics, err := admin.ListTopics(t.Context())
		return err == nil && topics.Has("orders")
	})
	shop.publish(kafka.client(t), 150)
	p.follow("Compare")
	assert.Equal(t, "orders retention.bytes="+retentionBytes, p.file("missing.retention"))
	requireConfig(t, admin, "orders", "retention.bytes", retentionBytes)
	requireConfig(t, admin, "orders", "retention.ms", thirtyDays)
	requireConfig(t, admin, "ledger", "cleanup.policy", "")
	requireConfig(t, admin, "_schemas", "cleanup.policy", "compact")
	requireConfig(t, admin, "_schemas", "retention.ms", "-1")

	shop.bill(kafka)
	shop.publish(kafka.client(t), 20)
	system.Await(t, "the group's offsets", func() bool {
		offsets, err := admin.FetchOffsets(t.Context(), "billing")
		return err == nil && len(offsets["orders"]) == shopPartitions
	})
	require.Regexp(t, `billing +orders +2 +\d+`, p.follow("Switch consumers"))
	// The member outlasts MirrorMaker, which can overwrite the offsets of a group that has just become empty.
	member := shop.join(gateway)
	shop.billAs(member)

	shop.publishBehindTransaction(kafka, p)
	invoicing := shop.asGroup("invoicing")
	invoicing.bill(kafka)
	p.follow("Switch producers")
	p.follow("Exactly-once applications")
	member.Close()
	require.NotContains(t, p.file("mirror.log"), "Could not alter configuration")
	c.nodes[0].Stop(t) // two replicas, which MirrorMaker asked for, would not survive this
	switched := time.Now().Unix()
	shop.publish(gateway.client(t), 20)
	require.Zero(t, shop.bill(gateway))
	require.Zero(t, invoicing.bill(gateway))
	shop.requireOrders(gateway)
	require.Equal(t, "orders/0 differs\norders/1 differs\norders/2 differs\nfailed\n",
		p.run(fmt.Sprintf("bash compare kafka %d | sort || echo failed", switched)))
	createTopic(t, gateway, "returns", 1)
	send(t, gateway.client(t), &kgo.Record{Topic: "returns", Value: []byte("only in millrace")})

	shop.publishBehindTransaction(gateway, p)
	require.Zero(t, shop.bill(gateway))
	p.follow("Roll back")
	shop.publish(kafka.client(t), 20)
	require.Zero(t, shop.bill(kafka))
	shop.requireOrders(kafka)
	require.Empty(t, p.blocks, "the test does not run these blocks")
}

// allowShop gives Kafka the ACLs of the user shop.
func allowShop(t *testing.T, kafka endpoint) {
	admin := kadm.NewClient(kafka.client(t))
	for _, acls := range []*kadm.ACLBuilder{
		kadm.NewACLs().Topics("*").Operations(kadm.OpRead, kadm.OpWrite, kadm.OpCreate, kadm.OpDescribeConfigs),
		kadm.NewACLs().Groups("*").Operations(kadm.OpRead),
		kadm.NewACLs().TransactionalIDs("*").Operations(kadm.OpWrite),
	} {
		_, err := admin.CreateACLs(patient(t), acls.Allow("User:shop").ResourcePatternType(kadm.ACLPatternLiteral))
		require.NoError(t, err)
	}
}

const shopPartitions = 3

// shop publishes to the topic orders, and reads it as a group.
type shop struct {
	t      *testing.T
	group  string
	orders *[shopPartitions][]string // the content of each acknowledged record
	billed [shopPartitions]int       // how many of them the group has read
}

// openShop gives Kafka a history whose offsets a mirror cannot keep, and topics that need care.
func openShop(t *testing.T, kafka endpoint) *shop {
	createTopic(t, kafka, "orders", shopPartitions)
	createTopic(t, kafka, "_schemas", 1, "cleanup.policy=compact", "retention.ms=-1", "retention.bytes=-1")
	createTopic(t, kafka, "ledger", 1, "cleanup.policy=", "retention.bytes=-1")
	send(t, kafka.client(t), &kgo.Record{Topic: "_schemas", Key: []byte("k"), Value: []byte("schema")},
		&kgo.Record{Topic: "ledger", Value: []byte("old"), Timestamp: time.Now().AddDate(-1, 0, 0)})

	s := &shop{t: t, group: "billing", orders: new([shopPartitions][]string)}
	producer := kafka.client(t, kgo.TransactionalID("shop"))
	require.NoError(t, producer.BeginTransaction())
	send(t, producer, &kgo.Record{Topic: "orders", Value: []byte("aborted")})
	require.NoError(t, producer.EndTransaction(patient(t), kgo.TryAbort))
	require.NoError(t, producer.BeginTransaction())
	s.publish(producer, 150)
	require.NoError(t, producer.EndTransaction(patient(t), kgo.TryCommit))
	s.bill(kafka)
	return s
}

// publish adds n records to each partition. Every tenth is a tombstone.
func (s *shop) publish(producer *kgo.Client, n int) {
	var records []*kgo.Record
	for partition := range int32(shopPartitions) {
		for i := range n {
			r := &kgo.Record{Topic: "orders", Partition: partition, Key: fmt.Append(nil, len(s.orders[partition])),
				Timestamp: time.Now(), Headers: []kgo.RecordHeader{{Key: "trace", Value: []byte{0xFF, byte(i)}}}}
			if i%10 != 0 {
				r.Value = []byte{0, '\n', byte(i)}
			}
			records = append(records, r)
			s.orders[partition] = append(s.orders[partition], content(r))
		}
	}
	send(s.t, producer, records...)
}

// publishBehindTransaction commits records behind an open transaction, and runs the page's next block. That must wait for
// the transaction, which is aborted once the block has named its partition.
func (s *shop) publishBehindTransaction(e endpoint, p *page) {
	open, committing := e.client(s.t, kgo.TransactionalID("open")), e.client(s.t, kgo.TransactionalID("shop"))
	require.NoError(s.t, open.BeginTransaction())
	send(s.t, open, &kgo.Record{Topic: "orders", Value: []byte("aborted")})
	require.NoError(s.t, committing.BeginTransaction())
	s.publish(committing, 20)
	require.NoError(s.t, committing.EndTransaction(patient(s.t), kgo.TryCommit))

	p.run(fmt.Sprintf(": > waiting.log\n{\n%s} > waiting.log &", p.take()))
	system.Await(s.t, "the page to notice the open transaction", func() bool { return strings.Contains(p.file("waiting.log"), "orders [0]") })
	require.NoError(s.t, open.EndTransaction(patient(s.t), kgo.TryAbort))
	p.run("wait $!")
}

// asGroup returns the same shop with a group that has read nothing.
func (s *shop) asGroup(group string) *shop { return &shop{t: s.t, group: group, orders: s.orders} }

func (s *shop) join(e endpoint) *kgo.Client {
	return e.client(s.t, kgo.ConsumerGroup(s.group), kgo.ConsumeTopics("orders"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
}

// bill is billAs with a new member, which then leaves.
func (s *shop) bill(e endpoint) (repeated int) {
	member := s.join(e)
	defer member.Close()
	return s.billAs(member)
}

// billAs runs the group to the end of the topic, and returns how many records it repeated. It must skip none.
func (s *shop) billAs(member *kgo.Client) (repeated int) {
	unfinished := shopPartitions
	consume(s.t, member, func(r *kgo.Record) bool {
		orders, billed := s.orders[r.Partition], &s.billed[r.Partition]
		if i := slices.Index(orders[:*billed], content(r)); i >= 0 {
			require.NotZero(s.t, i, "the group lost its offset")
			repeated++
			return false
		}
		require.Equal(s.t, orders[*billed], content(r))
		*billed++
		if *billed == len(orders) {
			unfinished--
		}
		return unfinished == 0
	})
	require.NoError(s.t, member.CommitUncommittedOffsets(patient(s.t)))
	return repeated
}

// requireOrders checks that a server has each order once, and in its place.
func (s *shop) requireOrders(e endpoint) {
	reader := e.client(s.t, kgo.ConsumeTopics("orders"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	defer reader.Close()
	var stored [shopPartitions][]string
	left := shopPartitions * len(s.orders[0])
	consume(s.t, reader, func(r *kgo.Record) bool {
		stored[r.Partition] = append(stored[r.Partition], content(r))
		left--
		return left == 0
	})
	require.Equal(s.t, *s.orders, stored)
}

func createTopic(t *testing.T, e endpoint, topic string, partitions int32, configs ...string) {
	_, err := kadm.NewClient(e.client(t)).CreateTopic(patient(t), partitions, -1, configMap(configs...), topic)
	require.NoError(t, err)
}

func send(t *testing.T, producer *kgo.Client, records ...*kgo.Record) {
	t.Helper()
	require.NoError(t, producer.ProduceSync(patient(t), records...).FirstErr())
}

func requireConfig(t *testing.T, admin *kadm.Client, topic, name, want string) {
	t.Helper()
	described, err := admin.DescribeTopicConfigs(patient(t), topic)
	require.NoError(t, err)
	configs := described[0].Configs
	i := slices.IndexFunc(configs, func(c kadm.Config) bool { return c.Key == name })
	require.NotEqual(t, -1, i, "%s has no %s", topic, name)
	require.Equal(t, want, configs[i].MaybeValue(), "%s of %s", name, topic)
}
