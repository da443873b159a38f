//go:build compat

package compat_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	password   = "a-dummy-secret-for-tests" // of the user admin, of its access key and of the cluster
	topic      = "events"
	partitions = 3
)

// upgrade replaces the brokers of a release one at a time, behind a gateway of each version. Before and after each
// step, each gateway continues a Kafka group and a share group, and deletes an SQS message where the other one left
// off. A held upgrade and the way back come first. Each gateway has a transaction open during every step, and adds a
// user whom the other one logs in after the next.
func upgrade(t *testing.T, old, current programs, size int) {
	nodes := startBrokers(t, old.broker, size)
	released, todays := connect(t, old.gateway, nodes), connect(t, current.gateway, nodes)

	_, err := kadm.NewClient(released.producer).CreateTopic(t.Context(), partitions, -1, nil, topic)
	require.NoError(t, err)
	created, err := released.sqs.CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: new("tasks"), Attributes: map[string]string{"VisibilityTimeout": "3600"}})
	require.NoError(t, err)
	queue := created.QueueUrl

	// The group dormant and the first receipt are not used again until the upgrade is over.
	values := released.produce("first")
	released.consume("dormant", values)
	released.consume("active", values)
	first, receipt := released.sendAndReceive(queue, "first"), released.sendAndReceive(queue, "second")
	released.configureShareGroup("share.auto.offset.reset", "earliest")
	released.share(values)
	readerOf := map[*transactor]clients{}
	readerOf[released.startTransactions("released")] = todays
	readerOf[todays.startTransactions("todays")] = released
	var unread []string
	var addedFor map[clients]string // the user that the other gateway has added
	takeTurns := func(step int) {
		for g, user := range addedFor {
			g.requireUser(user)
		}
		addedFor = map[clients]string{
			todays:   released.addUser(fmt.Sprint("released-", step)),
			released: todays.addUser(fmt.Sprint("todays-", step)),
		}
		for transactions, reader := range readerOf {
			transactions.step(reader)
		}
		commitBeyondTheEnd(t, released, todays, int64(1000+step))
		for turn, g := range []clients{todays, released} {
			name := fmt.Sprintf("step %d, turn %d", step, turn)
			values := g.produce(name)
			g.consume("active", values, kgo.ServerSideBalancer()) // it falls back until broker and gateway have the protocol
			g.share(values)
			unread = append(unread, values...)
			g.settle(queue, receipt)
			receipt = g.sendAndReceive(queue, name)
		}
	}
	takeTurns(0)
	replace := func(n *system.Node, binary string, flags ...string) {
		n.Stop(t)
		n.Program = binary
		n.Start(t, flags...)
		nodes.AwaitSync(t)
	}
	for _, n := range nodes {
		replace(n, current.broker, "--upgrade.hold", newest.Version)
	}
	takeTurns(1)
	todays.consume("held", slices.Concat(values, unread)) // its last commit is through today's gateway
	_, err = kadm.NewClient(todays.producer).CreateTopic(t.Context(), 1, -1, map[string]*string{"retention.ms": new("3600000")}, "configured")
	require.NoError(t, err)
	todays.configureShareGroup("share.heartbeat.interval.ms", "4000")
	for _, n := range nodes {
		replace(n, old.broker)
	}
	require.Subset(t, released.shareGroupConfigs(), map[string]string{"share.auto.offset.reset": "earliest", "share.heartbeat.interval.ms": "4000"})
	read := len(unread)
	takeTurns(2)
	released.consume("held", unread[read:])
	for i, n := range nodes {
		replace(n, current.broker)
		takeTurns(i + 3)
	}

	shareOwnAssignor(t, released, todays)
	if size == 1 {
		failOverToRelease(t, old, current, nodes[0].Client)
	}
	todays.consume("dormant", unread)
	todays.settle(queue, first)
	todays.settle(queue, receipt)
	left, err := todays.sqs.GetQueueAttributes(t.Context(), &sqs.GetQueueAttributesInput{QueueUrl: queue, AttributeNames: []types.QueueAttributeName{"All"}})
	require.NoError(t, err)
	require.Subset(t, left.Attributes, map[string]string{"ApproximateNumberOfMessages": "0", "ApproximateNumberOfMessagesNotVisible": "0"})
}

// commitBeyondTheEnd commits through today's gateway, and reads the offset through both.
func commitBeyondTheEnd(t *testing.T, released, todays clients, offset int64) {
	var offsets kadm.Offsets
	offsets.Add(kadm.Offset{Topic: topic, At: offset})
	require.NoError(t, kadm.NewClient(todays.producer).CommitAllOffsets(t.Context(), "beyond", offsets))
	for _, g := range []clients{todays, released} {
		found, err := kadm.NewClient(g.producer).FetchOffsets(t.Context(), "beyond")
		require.NoError(t, err)
		require.NoError(t, found.Error())
		require.Equal(t, offset, found[topic][0].At)
		require.True(t, utf8.ValidString(found[topic][0].Metadata))
	}
}

// own is a standard balancer that the gateway takes for an application's own.
type own struct{ kgo.GroupBalancer }

func (own) ProtocolName() string { return "own" }

// shareOwnAssignor starts a group through today's gateway, and adds a member through each gateway.
func shareOwnAssignor(t *testing.T, released, todays clients) {
	var shares [partitions]atomic.Int32
	for i, g := range [partitions]clients{todays, released, todays} {
		member := g.kafka(kgo.ConsumerGroup("own"), kgo.ConsumeTopics(topic), kgo.Balancers(own{kgo.RangeBalancer()}), kgo.HeartbeatInterval(100*time.Millisecond),
			kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, got map[string][]int32) {
				shares[i].Store(int32(len(got[topic])))
			}))
		defer member.Close()
		require.Eventually(t, func() bool {
			return shares[i].Load() > 0 && shares[0].Load()+shares[1].Load()+shares[2].Load() == partitions
		}, system.Patience, 20*time.Millisecond, "member %d", i)
	}
}

// startBrokers runs a standalone broker, or a cluster.
func startBrokers(t *testing.T, binary string, size int) system.Cluster {
	secret := writeFile(t, password)
	o := system.ClusterOptions{Nodes: size, Program: binary, AdminPasswordFile: secret}
	if size > 1 {
		o.Flags = []string{"--cluster.secret_file", secret}
	}
	return system.StartCluster(t, o)
}

// clients use one gateway, and stay connected during the upgrade.
type clients struct {
	t        *testing.T
	addr     string // of the Kafka listener
	producer *kgo.Client
	sqs      *sqs.Client
}

// connect starts a gateway in front of the nodes.
func connect(t *testing.T, binary string, nodes system.Cluster) clients {
	keys := writeFile(t, "KEY "+password+" admin:"+password)
	p := start(t, binary, "--addr", nodes.Clients(), "--kafka", anyPort, "--sqs", anyPort, "--sqs-keys", keys)
	c := clients{t: t, addr: p.Kafka}
	c.sqs = sqs.New(sqs.Options{BaseEndpoint: new("http://" + p.SQS), Region: "us-east-1", HTTPClient: web,
		Credentials: credentials.NewStaticCredentialsProvider("KEY", password, "")})
	c.producer = c.kafka(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	t.Cleanup(c.producer.Close)
	return c
}

func (c clients) kafka(options ...kgo.Opt) *kgo.Client {
	login := kgo.SASL(scram.Auth{User: "admin", Pass: password}.AsSha256Mechanism())
	k, err := kgo.NewClient(append(options, kgo.SeedBrokers(c.addr), login, kgo.MetadataMinAge(100*time.Millisecond))...)
	require.NoError(c.t, err)
	return k
}

// produce sends a record to each partition, and returns their values.
func (c clients) produce(name string) (values []string) {
	ctx, cancel := context.WithTimeout(c.t.Context(), system.Patience)
	defer cancel()
	for p := range int32(partitions) {
		value := fmt.Sprintf("%s, partition %d", name, p)
		require.NoError(c.t, c.producer.ProduceSync(ctx, &kgo.Record{Topic: topic, Partition: p, Value: []byte(value)}).FirstErr())
		values = append(values, value)
	}
	return values
}

// consume joins a group, which must get exactly the values in want, and commits.
func (c clients) consume(group string, want []string, options ...kgo.Opt) {
	ctx, cancel := context.WithTimeout(c.t.Context(), system.Patience)
	defer cancel()
	defaults := []kgo.Opt{kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.DisableAutoCommit(),
		kgo.HeartbeatInterval(100 * time.Millisecond), kgo.FetchMaxWait(100 * time.Millisecond)}
	member := c.kafka(append(defaults, options...)...)
	defer member.Close()
	var got []string
	for len(got) < len(want) && ctx.Err() == nil {
		member.PollFetches(ctx).EachRecord(func(r *kgo.Record) { got = append(got, string(r.Value)) })
	}
	require.ElementsMatch(c.t, want, got, "group %s", group)
	require.NoError(c.t, member.CommitUncommittedOffsets(ctx))
}

// sendAndReceive returns the receipt of a new message, which must be the only visible one.
func (c clients) sendAndReceive(queue *string, body string) (receipt *string) {
	_, err := c.sqs.SendMessage(c.t.Context(), &sqs.SendMessageInput{QueueUrl: queue, MessageBody: &body})
	require.NoError(c.t, err)
	got, err := c.sqs.ReceiveMessage(c.t.Context(), &sqs.ReceiveMessageInput{QueueUrl: queue, MaxNumberOfMessages: 10, WaitTimeSeconds: 20})
	require.NoError(c.t, err)
	require.Len(c.t, got.Messages, 1, body)
	require.Equal(c.t, body, *got.Messages[0].Body)
	return got.Messages[0].ReceiptHandle
}

// settle extends a receipt and deletes its message. Only the extension would fail for a lease that was lost.
func (c clients) settle(queue, receipt *string) {
	_, err := c.sqs.ChangeMessageVisibility(c.t.Context(), &sqs.ChangeMessageVisibilityInput{QueueUrl: queue, ReceiptHandle: receipt, VisibilityTimeout: 3600})
	require.NoError(c.t, err)
	_, err = c.sqs.DeleteMessage(c.t.Context(), &sqs.DeleteMessageInput{QueueUrl: queue, ReceiptHandle: receipt})
	require.NoError(c.t, err)
}
