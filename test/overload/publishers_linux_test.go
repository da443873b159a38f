package overload

import (
	"crypto/rand"
	"flag"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

var (
	publishers  = flag.Int("publishers", 8, "clients that publish")
	publishTime = flag.Duration("publishers.time", time.Minute, "how long they offer too much")
)

// publishing is the load of several clients with one producer each.
type publishing struct {
	producers []*client.Producer
	message   client.Message

	stored, failed, disconnects atomic.Int64
}

func TestPublishersBeyondCapacity(t *testing.T) {
	c := startCluster(t, limits{cores: 0.2})
	admin := c.open(t)
	_, err := admin.EnsureTopic(t.Context(), "events", client.TopicPartitions(3))
	require.NoError(t, err)
	c.nodes.AwaitSync(t)
	load := newPublishing(t, c)
	usual := load.latency(t)

	// Full buffers make larger batches, so a short burst may store more than steady publishers do.
	steady := load.rate(10*time.Second, load.keepBusy)
	burst := load.rate(5*time.Second, func(p *client.Producer, end time.Time) {
		load.offer(p, end, 3*steady/float64(*publishers))
	})
	peak := max(steady, burst)
	for _, p := range load.producers {
		require.NoError(t, p.Flush(t.Context()))
	}
	overloaded := load.rate(*publishTime, func(p *client.Producer, end time.Time) {
		load.offer(p, end, 3*peak/float64(*publishers))
	})
	time.Sleep(5 * time.Second)
	afterwards := load.latency(t)

	t.Logf("stored %.0f messages/s at the peak, and %.0f of three times as many; %d failed, %d connections lost",
		peak, overloaded, load.failed.Load(), load.disconnects.Load())
	t.Logf("mean latency: %s before, %s from 5 s afterwards", usual, afterwards)
	require.GreaterOrEqual(t, overloaded/peak, 0.8)
	require.Zero(t, load.failed.Load())
}

func newPublishing(t *testing.T, c *cluster) *publishing {
	load := &publishing{message: client.Message{Topic: "events", Value: make([]byte, 100)}}
	rand.Read(load.message.Value)
	hooks := client.Hooks{Disconnected: func(string, error, time.Duration) { load.disconnects.Add(1) }}
	for range *publishers {
		p, err := c.open(t, client.WithHooks(hooks)).NewProducer(client.FailWhenFull())
		require.NoError(t, err)
		load.producers = append(load.producers, p)
	}
	load.latency(t) // connects to the leaders
	return load
}

// rate runs publish for each producer, and returns the messages that were stored in a second.
func (l *publishing) rate(d time.Duration, publish func(p *client.Producer, end time.Time)) float64 {
	before, began := l.stored.Load(), time.Now()
	var running sync.WaitGroup
	for _, p := range l.producers {
		running.Go(func() { publish(p, began.Add(d)) })
	}
	running.Wait()
	return float64(l.stored.Load()-before) / time.Since(began).Seconds()
}

// keepBusy publishes as fast as the cluster answers.
func (l *publishing) keepBusy(p *client.Producer, end time.Time) {
	const window = 8000
	for time.Now().Before(end) {
		buffered, _ := p.Buffered()
		l.publish(p, window-buffered)
		time.Sleep(5 * time.Millisecond)
	}
}

// offer publishes at a fixed rate, whatever the cluster answers.
func (l *publishing) offer(p *client.Producer, end time.Time, perSecond float64) {
	began, offered := time.Now(), 0
	for time.Now().Before(end) {
		due := int(time.Since(began).Seconds() * perSecond)
		l.publish(p, due-offered)
		offered = due
		time.Sleep(5 * time.Millisecond)
	}
}

// publish drops what does not fit the producer's buffer.
func (l *publishing) publish(p *client.Producer, n int) {
	count := func(_ client.Ack, err error) {
		if err != nil {
			l.failed.Add(1)
		} else {
			l.stored.Add(1)
		}
	}
	for range n {
		if p.Async(l.message, count) != nil {
			return
		}
	}
}

// latency returns the mean time of single messages. Unlike a median, it shows a backlog that delays only the first.
func (l *publishing) latency(t *testing.T) time.Duration {
	senders := slices.Repeat(l.producers, 6)
	began := time.Now()
	for _, p := range senders {
		_, err := p.Send(t.Context(), l.message)
		require.NoError(t, err)
	}
	return time.Since(began) / time.Duration(len(senders))
}
