package kafkatest

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/history"
	"github.com/millrace-mq/millrace/test/proof/check"
)

var (
	kills = flag.Int("kills", 4, "rounds in which processes are killed")
	seed  = flag.Uint64("seed", 1, "of the choice of victims")
)

const (
	topic      = "events"
	partitions = 6
	producers  = 2
	members    = 3
)

func TestKafkaClientsLoseAndRepeatNothingWhenProcessesAreKilled(t *testing.T) {
	c, rng := startCluster(t), rand.New(rand.NewPCG(*seed, 0))
	_, err := c.admin.EnsureTopic(t.Context(), topic, client.TopicPartitions(partitions))
	require.NoError(t, err)
	c.settle()
	l := startLoad(c)
	l.awaitProgress()

	leader := func() *program {
		partition := rng.IntN(partitions)
		return c.leader(func(s *adminwire.Status) adminwire.Partition { return s.Partitions[partition] })
	}
	coordinator := func() *program {
		return c.leader(func(s *adminwire.Status) adminwire.Partition { return s.Metadata })
	}
	gateway := func() *program { return c.gateways[rng.IntN(len(c.gateways))] }
	rounds := [][]func() *program{{leader}, {gateway}, {coordinator}, {leader, gateway}}
	for round := range *kills {
		var victims []*program
		var names []string
		for _, choose := range rounds[round%len(rounds)] {
			victim := choose()
			victims, names = append(victims, victim), append(names, victim.name)
		}
		for _, p := range victims {
			require.False(t, p.process.Exited(), "%s has exited by itself", p.name)
			p.process.Kill()
		}
		if rng.IntN(3) > 0 { // otherwise they return at once, as under a supervisor
			t.Logf("round %d: killed %q; every partition was written and read again after %v", round, names, l.awaitProgress())
		} else {
			t.Logf("round %d: killed and started %q", round, names)
		}
		for _, p := range victims {
			p.start()
		}
		c.settle()
		l.awaitProgress()
	}

	final := l.finish()
	for _, p := range slices.Concat(c.nodes, c.gateways) {
		require.False(t, p.process.Exited(), "%s has exited by itself", p.name)
	}
	stored, read, committed := 0, 0, 0
	for _, values := range final {
		stored += len(values)
	}
	for _, b := range l.batches {
		read += len(b.Values)
		if b.Committed {
			committed++
		}
	}
	t.Logf("%d messages are stored; the group read %d, and %d commits were answered", stored, read, committed)
	require.Empty(t, l.stream.Check(final))
	require.Empty(t, check.Group(l.batches, final))
	require.Len(t, slices.Concat(l.stream.Sent...), stored)
}

// load is franz-go's idempotent producers and the members of a group, and their history. Their options only observe.
type load struct {
	*cluster
	began                      time.Time
	stopSending, stopReceiving context.CancelFunc
	senders, receivers         sync.WaitGroup

	mu      sync.Mutex
	stream  check.Stream
	batches []check.Batch
	epoch   uint32             // counts assignments, because a Kafka client does not see owner epochs
	acked   [partitions]int64  // when the last acknowledged message was sent
	written [partitions]uint64 // the end of the acknowledged messages
	read    [partitions]uint64 // the end of what the group has read
}

func startLoad(c *cluster) *load {
	l := &load{cluster: c, began: time.Now(), stream: check.Stream{Sent: make([][]history.Publish, producers)}}
	var sending, receiving context.Context
	sending, l.stopSending = context.WithCancel(c.t.Context())
	receiving, l.stopReceiving = context.WithCancel(c.t.Context())
	for i := range producers {
		l.produce(sending, i)
	}
	for i := range members {
		l.consume(receiving, i)
	}
	c.t.Cleanup(func() { l.senders.Wait(); l.receivers.Wait() })
	return l
}

func (l *load) now() int64 { return int64(time.Since(l.began)) }

func (l *load) client(options ...kgo.Opt) *kgo.Client {
	c, err := kgo.NewClient(append(options, kgo.SeedBrokers(l.gateways[0].addr, l.gateways[1].addr))...)
	require.NoError(l.t, err)
	return c
}

func (l *load) produce(sending context.Context, producer int) {
	c := l.client(kgo.ProducerOnDataLossDetected(func(_ string, partition int32) {
		l.t.Errorf("producer %d was told that partition %d has lost messages", producer, partition)
	}))
	l.senders.Go(func() {
		defer c.Close()
		for n := 0; sending.Err() == nil; n++ {
			p := history.Publish{Value: fmt.Sprint(producer, "/", n), Invoked: l.now()}
			l.mu.Lock()
			l.stream.Sent[producer] = append(l.stream.Sent[producer], p)
			l.mu.Unlock()
			c.Produce(l.t.Context(), &kgo.Record{Topic: topic, Key: []byte(p.Value), Value: []byte(p.Value)}, func(r *kgo.Record, err error) {
				if err != nil {
					if l.t.Context().Err() == nil && !l.t.Failed() {
						l.t.Errorf("publishing %s: %v", p.Value, err)
					}
					return
				}
				l.mu.Lock()
				defer l.mu.Unlock()
				p.Outcome, p.Returned, p.Partition, p.Offset = history.Acked, l.now(), uint32(r.Partition), uint64(r.Offset)
				l.stream.Sent[producer][n] = p
				l.acked[p.Partition], l.written[p.Partition] = max(l.acked[p.Partition], p.Invoked), max(l.written[p.Partition], p.Offset+1)
			})
			if n%5 == 0 {
				time.Sleep(5 * time.Millisecond)
			}
		}
		_ = c.Flush(l.t.Context()) // finish reports what is not acknowledged
	})
}

func (l *load) consume(receiving context.Context, member int) {
	var epochs [partitions]uint32
	assigned := func(_ context.Context, _ *kgo.Client, gained map[string][]int32) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.epoch++
		for _, partition := range gained[topic] {
			epochs[partition] = l.epoch
		}
	}
	committed := func(_ *kgo.Client, q *kmsg.OffsetCommitRequest, r *kmsg.OffsetCommitResponse, err error) {
		if err != nil || len(r.Topics) == 0 {
			return
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, p := range q.Topics[0].Partitions {
			accepted := slices.ContainsFunc(r.Topics[0].Partitions, func(r kmsg.OffsetCommitResponseTopicPartition) bool {
				return r.Partition == p.Partition && r.ErrorCode == 0
			})
			for i := len(l.batches) - 1; i >= 0 && accepted; i-- {
				if b := &l.batches[i]; b.Member == member && b.Partition == uint32(p.Partition) && int64(b.First)+int64(len(b.Values)) == p.Offset {
					b.Committed = true
					break
				}
			}
		}
	}
	c := l.client(kgo.ConsumerGroup("audit"), kgo.ConsumeTopics(topic), kgo.OnPartitionsAssigned(assigned), kgo.AutoCommitCallback(committed))
	l.receivers.Go(func() {
		defer c.Close()
		for receiving.Err() == nil {
			fetches := c.PollFetches(receiving)
			l.mu.Lock()
			fetches.EachPartition(func(p kgo.FetchTopicPartition) {
				if p.Err != nil && receiving.Err() == nil {
					l.t.Logf("member %d: %v", member, p.Err)
				}
				if len(p.Records) == 0 {
					return
				}
				b := check.Batch{Member: member, Partition: uint32(p.Partition), Epoch: epochs[p.Partition], First: uint64(p.Records[0].Offset)}
				for _, r := range p.Records {
					b.Values = append(b.Values, string(r.Value))
				}
				l.batches, l.read[p.Partition] = append(l.batches, b), max(l.read[p.Partition], b.First+uint64(len(b.Values)))
			})
			l.mu.Unlock()
		}
	})
}

// awaitProgress waits until every partition has stored a new message, and the group has read it.
func (l *load) awaitProgress() time.Duration {
	began := l.now()
	await(l.t, "the producers", func(context.Context) error {
		l.mu.Lock()
		defer l.mu.Unlock()
		if slices.Min(l.acked[:]) < began {
			return fmt.Errorf("the last acknowledged messages were sent at %d, and it was %d", l.acked, began)
		}
		return nil
	})
	l.awaitGroup()
	return time.Duration(l.now() - began).Round(100 * time.Millisecond)
}

// awaitGroup waits until the group has read everything that is acknowledged now.
func (l *load) awaitGroup() {
	l.mu.Lock()
	written := l.written
	l.mu.Unlock()
	await(l.t, "the group", func(context.Context) error {
		l.mu.Lock()
		defer l.mu.Unlock()
		for i := range written {
			if l.read[i] < written[i] {
				return fmt.Errorf("it has read %d of %d", l.read, written)
			}
		}
		return nil
	})
}

// finish ends the load once everything is acknowledged and read, and returns what the Go client finds in the topic.
func (l *load) finish() check.Contents {
	l.stopSending()
	await(l.t, "the last acknowledgements", func(context.Context) error {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, p := range slices.Concat(l.stream.Sent...) {
			if p.Outcome != history.Acked {
				return fmt.Errorf("%s has none", p.Value)
			}
		}
		return nil
	})
	l.senders.Wait()
	l.awaitGroup()
	l.stopReceiving()
	l.receivers.Wait()
	final := make(check.Contents, partitions)
	for r, err := range l.admin.Read(l.t.Context(), topic, client.Until(protocol.End)) {
		require.NoError(l.t, err)
		final[r.Partition] = append(final[r.Partition], string(r.Value))
	}
	return final
}
