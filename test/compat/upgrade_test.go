//go:build compat

package compat

import (
	"context"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	loadTopic      = "load"
	loadPartitions = 4
	withIDs        = 1        // the partition whose messages have IDs
	transacted     = 2        // the partition whose messages are sent in transactions
	copyTopic      = "copies" // gets the other message of each transaction
	poll           = 20 * time.Millisecond
)

// upgradeOneNodeAtATime follows the runbook in docs/operations/cluster.md on a cluster of the binary old, under load and with
// a backlog. After each step the upgraded node and an old one each lead everything in turn.
func upgradeOneNodeAtATime(t *testing.T, old string) {
	nodes := startNodes(t, old, 3)
	var addrs []string
	for _, n := range nodes {
		addrs = append(addrs, n.Client)
	}
	all := strings.Join(addrs, ",")
	c, err := client.Open(t.Context(), all, client.User("admin", adminPassword))
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	oldCLI := func(addr string, args ...string) string {
		got, err := run(old, nodes[0].dir, adminEnv(addr), "", append(args, "-q", "--timeout", patience.String())...)
		require.NoError(t, err)
		require.Zero(t, got.exit, "%v: %s%s", args, got.stdout, got.stderr)
		return got.stdout
	}
	setSchema := func(addr, topic string) result {
		got, err := run(system.Binary(t), nodes[0].dir, adminEnv(addr), "false", "schema", "set", topic, "-", "--yes")
		require.NoError(t, err)
		return got
	}
	requireSchema := func(addr, topic string) {
		require.EventuallyWithT(t, func(try *assert.CollectT) { assert.Contains(try, setSchema(addr, topic).stdout, "version 1") }, patience, poll)
		got, err := run(old, nodes[0].dir, adminEnv(all), "", "produce", topic, "1")
		require.NoError(t, err)
		require.Contains(t, got.stderr, "does not match version 1 of the schema")
	}
	l := startLoad(t, c)
	defer l.stop()

	work := carryWork(t, old, nodes[0], c)
	work.leaveBacklog()
	work.leave("before")

	var topics []string
	for i, n := range nodes {
		n.AwaitOK(t, "/restartz")
		n.Stop(t)
		l.awaitProgress(t)
		n.start(t, system.Binary(t))
		for turn, leader := range nodes[i:min(i+2, len(nodes))] {
			leadEverything(t, c, leader)
			l.awaitProgress(t)
			// Both versions must apply the leader's changes of metadata, and forward to it.
			topic := fmt.Sprintf("step-%d-%d", i, turn)
			oldCLI(nodes[(i+turn+2)%len(nodes)].Client, "produce", topic, topic, "--no-routing")
			topics = append(topics, topic)
			requireSchema(n.Client, topic)
		}
		if i == 0 {
			work.leave("mixed")
			work.finish("before")
		}
	}
	l.account(t, c)
	work.finish("mixed")
	work.commit()
	workOffBacklog(t, c)
	for _, topic := range topics {
		require.Equal(t, topic, oldCLI(all, "consume", topic, "--to", "end", "-f", "%s"))
	}
	for _, n := range nodes {
		n.AwaitOK(t, "/syncz")
	}
	requireSchema(all, topics[0])
	oldCLI(all, "cluster", "verify")
}

// leadEverything makes a node the leader of the metadata and of every partition of the load.
func leadEverything(t *testing.T, c *client.Client, n *nodeProcess) {
	require.EventuallyWithT(t, func(try *assert.CollectT) {
		status, err := adminwire.AskStatus(t.Context(), raw.Of(c), loadTopic)
		require.NoError(try, err)
		require.Len(try, status.Partitions, loadPartitions)
		for _, p := range append(status.Partitions, status.Metadata) {
			if !assert.Equal(try, n.Client, p.Leader, "%s/%d", p.Topic, p.Partition) {
				assert.NoError(try, raw.Of(c).Ask(t.Context(), protocol.OpClusterTransfer, p.Topic, &adminwire.Transfer{Partition: p.Partition, To: n.Client}, nil))
			}
		}
	}, patience, poll)
}

// load publishes numbered messages to every partition, and consumes them with a queue and a group.
type load struct {
	cancel                context.CancelFunc
	finish                chan struct{} // closed to end the publishers
	publishers, consumers sync.WaitGroup

	mu            sync.Mutex
	acked         [loadPartitions][]uint64 // the offset of each message by its number; NoOffset for a transaction
	worked, group [loadPartitions]map[uint64]bool
}

// startLoad uses LZ4 and a fair queue.
func startLoad(t *testing.T, c *client.Client) *load {
	ctx, cancel := context.WithCancel(t.Context())
	l := &load{cancel: cancel, finish: make(chan struct{})}
	_, err := c.EnsureTopic(ctx, loadTopic, client.TopicPartitions(loadPartitions), client.TopicSegmentBytes(64<<10),
		client.TopicCompression(protocol.CompressionLZ4))
	require.NoError(t, err)
	q, err := c.Queue(loadTopic, "workers", client.Fair())
	require.NoError(t, err)
	_, err = q.Ensure(ctx)
	require.NoError(t, err)
	g, err := c.JoinGroup("readers", []string{loadTopic}, client.InitialPosition(protocol.Start))
	require.NoError(t, err)
	for partition := range uint32(loadPartitions) {
		l.worked[partition], l.group[partition] = map[uint64]bool{}, map[uint64]bool{}
		l.publishers.Go(func() { assert.NoError(t, l.publish(ctx, c, partition), "publishing to partition %d", partition) })
	}
	l.consumers.Go(func() {
		err := q.Work(ctx, 4, func(_ context.Context, d *client.Delivery) error {
			l.saw(&l.worked, d.Partition, d.Offset)
			return nil
		})
		assert.Error(t, ctx.Err(), "the queue's worker ended: %v", err)
	})
	l.consumers.Go(func() {
		for batch, err := range g.Batches(ctx) {
			if err != nil {
				assert.Error(t, ctx.Err(), "the group's member ended: %v", err)
				return
			}
			for r := range batch.Records() {
				l.saw(&l.group, r.Partition, r.Offset)
			}
		}
	})
	l.awaitProgress(t)
	return l
}

func (l *load) saw(by *[loadPartitions]map[uint64]bool, partition uint32, offset uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	by[partition][offset] = true
}

// loadValue compresses to about 500 bytes, so that segments also roll with LZ4.
func loadValue(n int) string {
	noise := make([]byte, 250)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // it cannot fail
	return strconv.Itoa(n) + strings.Repeat(hex.EncodeToString(noise), 2)
}

// publish sends one message at a time until the load finishes. No send may fail.
func (l *load) publish(ctx context.Context, c *client.Client, partition uint32) error {
	p, err := c.NewProducer()
	if err != nil {
		return err
	}
	for n := 0; ; n++ {
		select {
		case <-l.finish:
			return p.Close(ctx)
		case <-time.After(2 * time.Millisecond):
		}
		m := client.Message{Topic: loadTopic, Partition: client.Partition(partition), Key: []byte(strconv.Itoa(n % 3)), Value: []byte(loadValue(n))}
		ack := client.Ack{Offset: client.NoOffset}
		switch partition {
		case withIDs:
			m.ID = strconv.Itoa(n)
			ack, err = p.Send(ctx, m)
		case transacted:
			err = p.SendAtomic(ctx, client.Message{Topic: copyTopic, Value: m.Value}, m)
		default:
			ack, err = p.Send(ctx, m)
		}
		if err != nil {
			return err
		}
		l.mu.Lock()
		l.acked[partition] = append(l.acked[partition], ack.Offset)
		l.mu.Unlock()
	}
}

// counts returns, for each partition, how many messages were acknowledged and how many reached both consumers.
func (l *load) counts() (acked, consumed []int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for p := range loadPartitions {
		acked, consumed = append(acked, len(l.acked[p])), append(consumed, min(len(l.worked[p]), len(l.group[p])))
	}
	return acked, consumed
}

// awaitProgress waits until each partition has acknowledged 20 further messages, and both consumers have them.
func (l *load) awaitProgress(t *testing.T) {
	before, _ := l.counts()
	require.EventuallyWithT(t, func(try *assert.CollectT) {
		acked, consumed := l.counts()
		for p := range before {
			assert.GreaterOrEqual(try, min(acked[p], consumed[p]), before[p]+20, "partition %d: acknowledged %v, consumed %v", p, acked, consumed)
		}
	}, patience, poll)
}

func (l *load) stop() {
	l.cancel()
	l.publishers.Wait()
	l.consumers.Wait()
}

// account ends the load. Each partition must hold exactly the acknowledged messages, and both consumers must get them.
func (l *load) account(t *testing.T, c *client.Client) {
	close(l.finish)
	l.publishers.Wait()
	require.EventuallyWithT(t, func(try *assert.CollectT) {
		acked, consumed := l.counts()
		assert.Equal(try, acked, consumed)
	}, patience, poll)
	l.stop()
	for partition, acked := range l.acked {
		requireStored(t.Context(), t, c, loadTopic, uint32(partition), acked)
	}
	// The messages of a transaction can follow its acknowledgement.
	require.EventuallyWithT(t, func(try *assert.CollectT) { requireStored(t.Context(), try, c, copyTopic, 0, l.acked[transacted]) }, patience, poll)
	acked, _ := l.counts()
	t.Logf("acknowledged, stored and consumed, by partition: %v", acked)
}

// requireStored checks that a partition holds each acknowledged message once, in order and at its offset.
func requireStored(ctx context.Context, t require.TestingT, c *client.Client, topic string, partition uint32, acked []uint64) {
	n := 0
	for r, err := range c.Read(ctx, topic, client.OfPartition(partition), client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(t, err)
		require.Less(t, n, len(acked), "%s/%d has a message that was not sent", topic, partition)
		require.Equal(t, loadValue(n), string(r.Value), "%s/%d", topic, partition)
		require.Contains(t, []uint64{r.Offset, client.NoOffset}, acked[n], "%s/%d", topic, partition)
		n++
	}
	require.Equal(t, len(acked), n, "messages in %s/%d", topic, partition)
}
