package kafkatest

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/sim/model"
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

	l.stream.Log = l.finish()
	l.group.Log = l.stream.Log
	for _, p := range slices.Concat(c.nodes, c.gateways) {
		require.False(t, p.process.Exited(), "%s has exited by itself", p.name)
	}
	stored, read, committed := 0, 0, 0
	for _, entries := range l.stream.Log {
		stored += len(entries)
	}
	for _, c := range l.group.Commits {
		read += len(c.Batch.Entries)
		if c.Outcome == model.Done {
			committed++
		}
	}
	t.Logf("%d messages are stored; the group read %d, and %d commits were answered", stored, read, committed)
	require.Empty(t, l.stream.Check().Describe())
	require.Empty(t, l.group.CheckDrained().Describe())
	require.Equal(t, len(l.stream.Sends), stored)
}

// load is franz-go's idempotent producers and the members of a group, and their history. Their options only observe.
type load struct {
	*cluster
	began                      time.Time
	stopSending, stopReceiving context.CancelFunc
	senders, receivers         sync.WaitGroup

	mu      sync.Mutex
	stream  model.Stream // the value of a message is its number
	group   model.Group
	epoch   uint32                    // counts assignments, because a Kafka client does not see owner epochs
	acked   [partitions]time.Duration // when the last acknowledged message was sent
	written [partitions]uint64        // the end of the acknowledged messages
	read    [partitions]uint64        // the end of what the group has read
}

func startLoad(c *cluster) *load {
	l := &load{cluster: c, began: time.Now(), stream: model.Stream{Conditions: model.RealFaults()}, group: model.Group{Conditions: model.RealFaults()}}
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

func (l *load) now() time.Duration { return time.Since(l.began) }

// entry identifies a message that was read. While the load runs, the caller must hold mu.
func (l *load) entry(partition uint32, offset uint64, value []byte) model.Entry {
	number, err := strconv.Atoi(string(value))
	sent := err == nil && number >= 0 && number < len(l.stream.Sends)
	return model.Entry{Address: model.Address{Partition: partition, Offset: offset}, Number: number, Intact: sent}
}

func (l *load) client(options ...kgo.Opt) *kgo.Client {
	c, err := kgo.NewClient(append(options, kgo.SeedBrokers(l.gateways[0].addr, l.gateways[1].addr))...)
	require.NoError(l.t, err)
	return c
}

func (l *load) produce(sending context.Context, producer int) {
	c := l.client(kgo.ProducerOnDataLossDetected(func(_ string, partition int32) {
		l.t.Errorf("producer %d was told that partition %d has lost messages", producer, partition)
	}))
	sender := &model.Producer{Label: fmt.Sprint("producer ", producer), Idempotent: true, Retries: true}
	l.senders.Go(func() {
		defer c.Close()
		for n := 0; sending.Err() == nil; n++ {
			l.mu.Lock()
			m := &model.Send{Call: model.Call{Start: l.now()}, Number: len(l.stream.Sends), Producer: sender, Reached: model.LevelQuorum}
			l.stream.Sends = append(l.stream.Sends, m)
			l.mu.Unlock()
			value := []byte(strconv.Itoa(m.Number))
			c.Produce(l.t.Context(), &kgo.Record{Topic: topic, Key: value, Value: value}, func(r *kgo.Record, err error) {
				if err != nil {
					if l.t.Context().Err() == nil && !l.t.Failed() {
						l.t.Errorf("publishing %s: %v", value, err)
					}
					return
				}
				l.mu.Lock()
				defer l.mu.Unlock()
				m.End, m.Outcome = l.now(), model.Done
				m.Partition, m.Offset, m.Located = uint32(r.Partition), uint64(r.Offset), true
				l.acked[m.Partition], l.written[m.Partition] = max(l.acked[m.Partition], m.Start), max(l.written[m.Partition], m.Offset+1)
			})
			if n%5 == 0 {
				time.Sleep(5 * time.Millisecond)
			}
		}
		_ = c.Flush(l.t.Context()) // finish reports what is not acknowledged
	})
}

func (l *load) consume(receiving context.Context, number int) {
	member := &model.Member{Name: fmt.Sprint("member ", number), Left: model.Never}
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
			end := model.Address{Partition: uint32(p.Partition), Offset: uint64(p.Offset)}
			for _, c := range slices.Backward(l.group.Commits) {
				if accepted && c.Batch.Member == member && c.Address == end {
					c.End, c.Outcome = l.now(), model.Done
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
					l.t.Logf("%s: %v", member.Name, p.Err)
				}
				if len(p.Records) == 0 {
					return
				}
				b := &model.Batch{Member: member, Partition: uint32(p.Partition), Epoch: epochs[p.Partition], First: uint64(p.Records[0].Offset), At: l.now()}
				for _, r := range p.Records {
					b.Entries = append(b.Entries, l.entry(b.Partition, uint64(r.Offset), r.Value))
				}
				// The client may commit the end of the batch at any time from now on.
				end := model.Address{Partition: b.Partition, Offset: b.First + uint64(len(b.Entries))}
				l.group.Commits = append(l.group.Commits, &model.Commit{Call: model.Call{Start: b.At}, Address: end, Batch: b})
				l.group.Batches = append(l.group.Batches, b)
				l.read[b.Partition] = max(l.read[b.Partition], end.Offset)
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
			return fmt.Errorf("the last acknowledged messages were sent at %v, and it was %v", l.acked, began)
		}
		return nil
	})
	l.awaitGroup()
	return (l.now() - began).Round(100 * time.Millisecond)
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
func (l *load) finish() model.Log {
	l.stopSending()
	await(l.t, "the last acknowledgements", func(context.Context) error {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, m := range l.stream.Sends {
			if m.Outcome != model.Done {
				return fmt.Errorf("message %d has none", m.Number)
			}
		}
		return nil
	})
	l.senders.Wait()
	l.awaitGroup()
	l.stopReceiving()
	l.receivers.Wait()
	final := model.Log{}
	for r, err := range l.admin.Read(l.t.Context(), topic, client.Until(protocol.End)) {
		require.NoError(l.t, err)
		final[r.Partition] = append(final[r.Partition], l.entry(r.Partition, r.Offset, r.Value))
	}
	return final
}
