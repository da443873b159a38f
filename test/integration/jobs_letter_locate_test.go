package integration

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

func countReads(read *atomic.Int64) brokertest.Options {
	return brokertest.Options{Broker: func(o *broker.Options) {
		o.FS = vfs.Fault(o.FS, func(op vfs.Op) error {
			if op.Kind == vfs.OpRead {
				read.Add(op.Size)
			}
			return nil
		})
	}}
}

// rejectAll publishes n jobs to the topic t, and waits until a queue has made letters of them, each after a pause.
func rejectAll(t testing.TB, c *client.Client, queue string, n int, pause time.Duration) {
	q, err := c.Queue("t", queue)
	require.NoError(t, err)
	_, err = q.Ensure(t.Context())
	require.NoError(t, err)
	p, err := c.NewProducer()
	require.NoError(t, err)
	for range n {
		require.NoError(t, p.Async(client.Message{Topic: "t", Value: make([]byte, 200)}, nil))
	}
	require.NoError(t, p.Close(t.Context()))
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() {
		ended <- q.Work(ctx, 16, func(ctx context.Context, d *client.Delivery) error {
			time.Sleep(pause)
			return d.Dead(ctx, "no")
		})
	}()
	for dead := false; !dead; time.Sleep(100 * time.Millisecond) {
		info, err := c.DescribeSubscription(t.Context(), "t", queue)
		require.NoError(t, err)
		dead = info.Counts.Dead == info.Counts.Accepted
	}
	stop()
	<-ended
}

// waitingLetters returns the queues whose letters of a message of t are waiting.
func waitingLetters(t testing.TB, c *client.Client, offset uint64) (queues []string) {
	topics, origin := []string{"t.dlq"}, protocol.Address{Topic: "t", Offset: offset}
	filter := jobs.LetterFilter{Only: jobs.LocateLetters(t.Context(), c, new(manage.Availability), topics, origin)}
	letters := jobs.LetterSelection{LetterFilter: filter, Client: c, View: new(manage.Availability), Topics: topics}
	require.NoError(t, letters.Each(t.Context(), func(d *jobs.Letter) error {
		if d.Origin == origin {
			queues = append(queues, d.Subscription)
		}
		return nil
	}))
	return queues
}

func TestLettersOfAMessageAreFoundWithoutReadingTheOthers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const letters = 3000
		var read atomic.Int64
		c := testenv.Start(t, countReads(&read)).Client()
		rejectAll(t, c, "a", letters, 10*time.Millisecond)
		rejectAll(t, c, "b", 0, 10*time.Millisecond)
		require.NoError(t, c.DeleteSubscription(t.Context(), "t", "a"))
		for _, offset := range []uint64{0, letters / 2, letters - 1} {
			read.Store(0)
			require.Equal(t, []string{"a", "b"}, waitingLetters(t, c, offset))
			require.Less(t, read.Load(), int64(1<<20), "the letters take 3 MB")
		}

		read.Store(0)
		fate, err := jobs.FindLetter(t.Context(), c, "t.dlq", protocol.Address{Topic: "t", Offset: 7}, "b")
		require.NoError(t, err)
		require.Equal(t, "waiting", fate.State)
		require.Less(t, read.Load(), int64(1<<20))

		_, err = c.DropDeadLetters(t.Context(), "t.dlq", func(r *client.Record) bool { return r.Offset == fate.Letter.Offset }, 1)
		require.NoError(t, err)
		require.Equal(t, []string{"a"}, waitingLetters(t, c, 7))

		require.NoError(t, c.DeleteTopic(t.Context(), "t"))
		require.Equal(t, []string{"a", "b"}, waitingLetters(t, c, 8), "without the message, all letters are read")
	})
}

func BenchmarkScaleDeadLetter(b *testing.B) {
	for _, n := range []int{10_000, 100_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			var read atomic.Int64
			c := brokertest.Start(b, countReads(&read)).Client()
			rejectAll(b, c, "a", n, 0)
			read.Store(0)
			require.Equal(b, []string{"a"}, waitingLetters(b, c, uint64(n/2)))
			b.ReportMetric(float64(read.Load())/1024, "KiB-read")
		})
	}
}
