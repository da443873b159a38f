package client_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// growingProducer sends messages of half a MiB to a topic with LZ4, and fails when its buffer is full.
type growingProducer struct {
	jsonTopic
	broker  *brokertest.Broker
	message client.Message
}

func newGrowingProducer(t *testing.T, options ...client.ProducerOption) growingProducer {
	b := testenv.Start(t)
	j := newJSONTopic(t, b.Client(), client.TopicCompression(protocol.CompressionLZ4))
	var err error
	j.p, err = j.c.NewProducer(append(options, client.FailWhenFull())...)
	require.NoError(t, err)
	return growingProducer{j, b, client.Message{Topic: "t", Value: make([]byte, 512<<10)}}
}

// deliver sends n messages, each after the callback of the one before.
func (g growingProducer) deliver(n int, callbackTime time.Duration) {
	for range n {
		require.NoError(g, g.p.Async(g.message, func(client.Ack, error) { time.Sleep(callbackTime) }))
		require.NoError(g, g.p.Flush(g.Context()))
	}
}

// fill returns the number of messages that the buffer accepts. Each stays in it until its callback receives from gate.
func (g growingProducer) fill(gate <-chan struct{}) int {
	for n := 0; ; n++ {
		if err := g.p.Async(g.message, func(client.Ack, error) { <-gate }); err != nil {
			require.ErrorIs(g, err, client.ErrBufferFull)
			return n
		}
		synctest.Wait()
	}
}

// drain lets the messages of fill leave the buffer.
func (g growingProducer) drain(gate chan<- struct{}) {
	close(gate)
	require.NoError(g, g.p.Flush(g.Context()))
}

func TestTheDefaultBufferGrowsOnlyWhileLZ4IsDeliveredQuickly(t *testing.T) {
	const byDefault = 16 // messages
	for name, c := range map[string]struct {
		topic           *client.TopicOption
		option          client.ProducerOption
		refused         bool
		callback, pause time.Duration
		sent, want      int // messages
	}{
		"fast":                     {sent: 18, want: 18},
		"the maximum":              {sent: 66, want: 64},
		"a short pause":            {pause: 1500 * time.Millisecond, sent: 18, want: 18},
		"idle":                     {pause: 2500 * time.Millisecond, sent: 18, want: byDefault},
		"not compressed":           {topic: new(client.TopicCompression(protocol.CompressionProducer)), sent: 18, want: byDefault},
		"max_backlog":              {topic: new(client.TopicMaxBacklog(1000)), sent: 18, want: byDefault},
		"refused":                  {refused: true, sent: 18, want: byDefault},
		"level none":               {topic: new(client.TopicDurability(protocol.LevelNone)), option: client.Durable(protocol.LevelNone), sent: 18, want: byDefault},
		"an explicit size":         {option: client.MaxBuffered(1000, 8<<20), sent: 18, want: byDefault},
		"slow":                     {option: client.DeliveryTimeout(2 * time.Minute), callback: 100 * time.Millisecond, sent: 18, want: byDefault},
		"slow for a short timeout": {option: client.DeliveryTimeout(3 * time.Second), callback: 10 * time.Millisecond, sent: 18, want: byDefault},
	} {
		if testing.Short() && name != "idle" {
			continue
		}
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				var options []client.ProducerOption
				if c.option != nil {
					options = append(options, c.option)
				}
				g := newGrowingProducer(t, options...)
				if c.topic != nil {
					g.ensure(*c.topic)
				}
				if c.refused {
					g.broker.Fail("PRODUCE", c.sent, protocol.BadRequest)
				}
				g.deliver(c.sent, c.callback)
				testenv.Sleep(c.pause)
				gate := make(chan struct{})
				defer g.drain(gate)
				require.Equal(t, c.want, g.fill(gate))
			})
		})
	}
}

func TestAFullBufferAcceptsMessagesWhileItShrinks(t *testing.T) {
	for _, topic := range []string{"t", "plain"} {
		testenv.Run(t, func(t *testing.T) {
			g := newGrowingProducer(t)
			for range 20 {
				_, err := g.p.Send(t.Context(), g.message)
				require.NoError(t, err)
			}
			g.message.Topic = topic
			gate := make(chan struct{})
			defer g.drain(gate)
			require.Equal(t, 20, g.fill(gate))
			testenv.Sleep(3 * time.Second)
			for range 3 {
				gate <- struct{}{}
			}
			synctest.Wait()
			require.Equal(t, 2, g.fill(gate), "half of the three that have left, rounded up")
			for range 10 {
				gate <- struct{}{}
				synctest.Wait()
				g.fill(gate)
			}
			records, _ := g.p.Buffered()
			require.Equal(t, 16, records, "the default")
		})
	}
}

func TestAGrownBufferStopsFillingWhenDeliveryStalls(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := newGrowingProducer(t)
		g.deliver(24, 0)
		gate := make(chan struct{})
		defer g.drain(gate)
		for range 17 { // one more than the default holds
			require.NoError(t, g.p.Async(g.message, func(client.Ack, error) { <-gate }))
		}
		testenv.Sleep(3 * time.Second)
		require.Zero(t, g.fill(gate))
	})
}
