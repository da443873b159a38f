package client_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv"
)

// followTime is the time within which a change of a topic reaches running clients.
const followTime = 15 * time.Second

func setTopic(t *testing.T, c *client.Client, id protocol.SettingID, value uint64) {
	t.Helper()
	_, err := c.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: id, Value: value}})
	require.NoError(t, err)
}

// openHandles counts the handles of all connections.
func openHandles(t *testing.T, c *client.Client) (n int) {
	t.Helper()
	testenv.Sleep(time.Millisecond)
	var reply adminwire.ConnsReply
	require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpConns, "", &adminwire.ConnsList{}, &reply))
	for _, conn := range reply.Items {
		n += int(conn.Handles)
	}
	return n
}

// requireRouted sends 40 keys, which must go where they belong among so many partitions.
func requireRouted(t *testing.T, p *client.Producer, partitions uint32) {
	t.Helper()
	for i := range 40 {
		key := fmt.Append(nil, i)
		ack, err := p.Send(within(t), client.Message{Topic: "t", Key: key, Value: key})
		require.NoError(t, err)
		require.Equal(t, protocol.KeyHashMurmur2.Partition(key, partitions), ack.Partition, "key %s", key)
	}
}

// Guarantee: clients follow the changes of their topic.
func TestProducerFollowsItsTopic(t *testing.T) {
	for name, opts := range map[string][]client.ProducerOption{"default": nil, "named": {client.ProducerName("n")}, "no retry": {client.NoRetry()}} {
		runSubtest(t, name, func(t *testing.T) {
			b := testenv.Start(t)
			admin := b.Client()
			createFilled(t, admin, 2, 0, "")
			p := producer(t, b.Client(), opts...)
			requireRouted(t, p, 2)

			setTopic(t, admin, protocol.SettingPartitions, 8)
			for range 6 { // the producer is never idle
				_, err := p.Send(within(t), client.Message{Topic: "t", Partition: client.Partition(0)})
				require.NoError(t, err)
				testenv.Sleep(time.Second)
			}
			requireRouted(t, p, 8)

			for _, partitions := range []int{8, 3, 5} {
				require.NoError(t, admin.DeleteTopic(t.Context(), "t"))
				createFilled(t, admin, partitions, 0, "")
				testenv.Sleep(followTime)
				require.Zero(t, openHandles(t, admin))
				requireRouted(t, p, uint32(partitions))
				require.EqualValues(t, 40, recordsIn(t, admin, "t"))
			}

			require.NoError(t, admin.DeleteTopic(t.Context(), "t"))
			testenv.Sleep(followTime)
			require.Zero(t, openHandles(t, admin))
			_, err := admin.DescribeTopic(t.Context(), "t")
			require.ErrorIs(t, err, protocol.UnknownTopic, "polling created the topic")
			requests := brokerStat(t, b, "requests")
			testenv.Sleep(time.Minute)
			require.Equal(t, requests, brokerStat(t, b, "requests"), "a deleted topic is still polled")
			createFilled(t, admin, 4, 0, "")
			requireRouted(t, p, 4)
			require.NoError(t, p.Close(t.Context()))
		})
	}
}

func TestProducerSpreadsKeylessMessagesOverASmallerTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		p := producer(t, c)
		used := func(messages int) int {
			partitions := map[uint32]bool{}
			for range messages {
				ack, err := p.Send(within(t), message("m"))
				require.NoError(t, err)
				partitions[ack.Partition] = true
			}
			return len(partitions)
		}
		createFilled(t, c, 8, 0, "")
		require.Equal(t, 5, used(5))
		require.NoError(t, c.DeleteTopic(t.Context(), "t"))
		createFilled(t, c, 3, 0, "")
		testenv.Sleep(followTime)
		require.Equal(t, 3, used(3))
	})
}

// Guarantee: clients follow the changes of their topic.
func TestProducerFollowsTheMessageLimit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		createFilled(t, c, 1, 0, "")
		setTopic(t, c, protocol.SettingMaxMessageBytes, 2048)
		p := producer(t, c)
		large := client.Message{Topic: "t", Value: make([]byte, 3000)}
		_, err := p.Send(within(t), large)
		require.ErrorIs(t, err, protocol.TooLarge)
		setTopic(t, c, protocol.SettingMaxMessageBytes, 4096)
		testenv.Sleep(followTime)
		_, err = p.Send(within(t), large)
		require.NoError(t, err)
	})
}

// Runs of level none are not answered, so that the producer hears no refusal.
func TestProducerWithoutAcksFollowsItsTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		create := func() {
			_, err := c.CreateTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingDurability, Value: uint64(protocol.LevelNone)}}, false)
			require.NoError(t, err)
		}
		p := producer(t, c, client.Durable(protocol.LevelNone))
		keepSending := func() (last client.Ack) {
			for range followTime / time.Second {
				var err error
				last, err = p.Send(within(t), message("m"))
				require.NoError(t, err)
				testenv.Sleep(time.Second)
			}
			return last
		}
		create()
		require.Equal(t, client.NoOffset, keepSending().Offset)
		require.EqualValues(t, 15, recordsIn(t, c, "t"))
		require.NoError(t, c.DeleteTopic(t.Context(), "t"))
		create()
		keepSending()
		require.Positive(t, recordsIn(t, c, "t"))
		setTopic(t, c, protocol.SettingDurability, uint64(protocol.LevelDurable))
		require.Equal(t, protocol.LevelDurable, keepSending().Level)
	})
}

func TestProducerGetsAcksByDefaultOnATopicOfLevelNone(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		running := producer(t, c)
		send := func(p *client.Producer) protocol.Level {
			ack, err := p.Send(within(t), message("m"))
			require.NoError(t, err)
			return ack.Level
		}
		require.Equal(t, protocol.LevelDurable, send(running))
		setTopic(t, c, protocol.SettingDurability, uint64(protocol.LevelNone))
		require.Equal(t, protocol.LevelWritten, send(running))
		require.Equal(t, protocol.LevelWritten, send(producer(t, c)))
	})
}

func TestProducerFollowsManyTopics(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		p := producer(t, c)
		key := []byte("key")
		require.NotZero(t, protocol.KeyHashMurmur2.Partition(key, 3))
		each := func(want uint32, then func(name string)) {
			for i := range 70 {
				ack, err := p.Send(within(t), client.Message{Topic: fmt.Sprint("t", i), Key: key})
				require.NoError(t, err)
				require.Equal(t, want, ack.Partition)
				then(ack.Topic)
			}
		}
		each(0, func(name string) {
			_, err := c.AlterTopic(t.Context(), name, protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}})
			require.NoError(t, err)
		})
		testenv.Sleep(6 * time.Second)
		each(protocol.KeyHashMurmur2.Partition(key, 3), func(string) {})
	})
}

// The producer forgets a missing topic at the same instants at which these messages are given.
func TestProducerSendRacesWithRetiringItsTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.AutoCreate = func(string) bool { return false } }}).Client()
		p := producer(t, c)
		var senders sync.WaitGroup
		for i := range 6 {
			senders.Go(func() {
				var batch client.Batch
				for range 20 {
					var err error
					if i%2 == 0 {
						_, err = p.Send(t.Context(), message("m"))
					} else if err = batch.Add(nil, nil); err == nil {
						_, err = p.SendBatch(t.Context(), "t", uint32(i), &batch)
					}
					assert.ErrorIs(t, err, protocol.UnknownTopic)
					<-time.After(5 * time.Second)
				}
			})
		}
		senders.Wait()
		createFilled(t, c, 3, 0, "")
		requireRouted(t, p, 3)
		require.NoError(t, p.Close(t.Context()))
	})
}

func TestProducerReleasesItsHandles(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		createFilled(t, c, 4, 1, "")
		require.Zero(t, openHandles(t, c), "after Close")

		p := producer(t, c)
		requireRouted(t, p, 4)
		require.NoError(t, c.DeleteTopic(t.Context(), "t"))
		createFilled(t, c, 4, 0, "")
		requireRouted(t, p, 4)
		require.Equal(t, 4, openHandles(t, c), "after the broker refused the old ones")

		cancelled, cancel := context.WithCancel(t.Context())
		cancel()
		require.NoError(t, p.Async(client.Message{Topic: "other"}, nil))
		_ = p.Close(cancelled) // whether the message got through is open
		require.Zero(t, openHandles(t, c), "after a Close that did not wait")
	})
}

func TestReadWithUntilHoldsOneHandle(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		createFilled(t, c, 5, 1, "")
		n := 0
		for _, err := range c.Read(t.Context(), "t", client.Until(protocol.End)) {
			require.NoError(t, err)
			require.Equal(t, 1, openHandles(t, c))
			n++
		}
		require.Equal(t, 5, n)
	})
}

// consumerKinds run a consumer of topic t from its end, until ctx ends or it fails.
var consumerKinds = map[string]func(ctx context.Context, c *client.Client, see func(*client.Record)) error{
	"reader": func(ctx context.Context, c *client.Client, see func(*client.Record)) error {
		for rec, err := range c.Read(ctx, "t", client.From(protocol.End)) {
			if err != nil {
				return err
			}
			see(rec)
		}
		return nil
	},
	"group": func(ctx context.Context, c *client.Client, see func(*client.Record)) error {
		g, err := c.JoinGroup("g", []string{"t"}, client.InitialPosition(protocol.End))
		if err != nil {
			return err
		}
		for batch, err := range g.Batches(ctx) {
			if err != nil {
				return err
			}
			for rec := range batch.Records() {
				see(rec)
			}
		}
		return nil
	},
	"workers": func(ctx context.Context, c *client.Client, see func(*client.Record)) error {
		q, err := c.Queue("t", "w", client.BeginAt(protocol.End))
		if err != nil {
			return err
		}
		return q.Work(ctx, 1, func(_ context.Context, d *client.Delivery) error {
			see(&d.Record)
			return nil
		})
	},
}

// background is a consumer that runs beside the test.
type background struct {
	ended chan struct{}
	err   error // set before ended is closed

	mu   sync.Mutex
	seen []string
}

func startConsumer(t *testing.T, c *client.Client, kind string) *background {
	b := &background{ended: make(chan struct{})}
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		defer close(b.ended)
		b.err = consumerKinds[kind](ctx, c, func(rec *client.Record) {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.seen = append(b.seen, placedValue(rec))
		})
	}()
	t.Cleanup(func() {
		stop()
		<-b.ended
	})
	return b
}

// take returns, sorted, what was seen since the last call.
func (b *background) take() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	seen := b.seen
	b.seen = nil
	slices.Sort(seen)
	return seen
}

// Guarantee: clients follow the changes of their topic.
func TestConsumersFollowNewPartitions(t *testing.T) {
	for kind := range consumerKinds {
		for _, after := range []time.Duration{time.Second, 5001 * time.Millisecond, 9999 * time.Millisecond} { // at any point between two polls
			runSubtest(t, fmt.Sprint(kind, " after ", after), func(t *testing.T) {
				c := testenv.Start(t).Client()
				createFilled(t, c, 1, 1, "old")
				consumer := startConsumer(t, c, kind)
				testenv.Sleep(after)
				setTopic(t, c, protocol.SettingPartitions, 3)
				p := producer(t, c)
				for n := range uint32(3) {
					require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(n), Value: []byte("new")}, nil))
				}
				require.NoError(t, p.Close(t.Context()))
				testenv.Sleep(followTime - 4*time.Second)
				require.Equal(t, []string{"0:new", "1:new", "2:new"}, consumer.take())
				testenv.Sleep(time.Minute)
				require.Equal(t, 3, openHandles(t, c))
			})
		}
	}
}

// Guarantee: clients follow the changes of their topic.
func TestConsumersNoticeThatTheirTopicIsDeleted(t *testing.T) {
	for kind := range consumerKinds {
		runSubtest(t, kind, func(t *testing.T) {
			c := testenv.Start(t).Client()
			createFilled(t, c, 3, 1, "old")
			consumer := startConsumer(t, c, kind)
			testenv.Sleep(followTime)
			require.NoError(t, c.DeleteTopic(t.Context(), "t"))
			testenv.Sleep(followTime)
			require.Zero(t, openHandles(t, c))
			select {
			case <-consumer.ended:
				require.NotEqual(t, "group", kind, "%v", consumer.err)
				require.ErrorIs(t, consumer.err, protocol.UnknownTopic)
				return
			default:
				require.Equal(t, "group", kind)
			}
			createFilled(t, c, 2, 1, "new")
			testenv.Sleep(followTime)
			require.Equal(t, []string{"0:new-0", "1:new-0"}, consumer.take())
			require.Equal(t, 2, openHandles(t, c))
		})
	}
}

func TestGroupMemberReleasesTheHandlesOfMovedPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		createFilled(t, c, 6, 1, "")
		for range 3 {
			startConsumer(t, c, "group")
			testenv.Sleep(followTime)
			assert.Equal(t, 6, openHandles(t, c))
		}
	})
}
