package integration

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const maxBacklog = 4

// capped runs a test with the topics a and b, which have one partition and maxBacklog.
func capped(t *testing.T, test func(*testing.T, *client.Client)) {
	for name, options := range map[string]clustertest.Options{"standalone": {Standalone: true}, "cluster": {}} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := startCoordinators(t, options).Client()
				for _, topic := range []string{"a", "b"} {
					_, err := c.EnsureTopic(t.Context(), topic, client.TopicPartitions(1), client.TopicMaxBacklog(maxBacklog))
					require.NoError(t, err)
				}
				test(t, c)
			})
		})
	}
}

func times(n int, value string) []string { return slices.Repeat([]string{value}, n) }

// publishValues sends plain messages, and returns the first refusal.
func publishValues(t *testing.T, c *client.Client, values ...string) error {
	p, err := c.NewProducer(client.FailOnBacklog())
	require.NoError(t, err)
	for _, value := range values {
		if _, err := p.Send(t.Context(), message(value)); err != nil {
			return err
		}
	}
	return nil
}

func queueOf(t *testing.T, c *client.Client, topic string) *client.Queue {
	q, err := c.Queue(topic, "q")
	require.NoError(t, err)
	_, err = q.Ensure(t.Context())
	require.NoError(t, err)
	return q
}

func requireHeldBack(t *testing.T, p *client.TransactionalProducer, value string) {
	t.Helper()
	tx := begin(t, p)
	_, err := tx.Send(t.Context(), message(value))
	require.True(t, client.IsBacklogFull(err), "%v", err)
	require.NoError(t, tx.Abort(t.Context()))
}

// commitOffset commits an offset of the group g together with messages.
func commitOffset(t *testing.T, p *client.TransactionalProducer, topic string, offset uint64, values ...string) {
	t.Helper()
	tx := begin(t, p, values...)
	require.NoError(t, tx.CommitOffset("g", topic, 0, offset))
	require.NoError(t, tx.Commit(t.Context()))
}

func TestTransactionAboveMaxBacklogCommitsAndTheNextOneWaits(t *testing.T) {
	capped(t, func(t *testing.T, c *client.Client) {
		q := queueOf(t, c, "a")
		tx := begin(t, transactionalProducer(t, c, "x", client.FailOnBacklog()), times(3*maxBacklog, "a")...)
		require.NoError(t, tx.Commit(t.Context()))
		p := transactionalProducer(t, c, "y")
		requireHeldBack(t, p, "a")
		require.ErrorContains(t, publishValues(t, c, "a"), "add workers")

		working, stop := context.WithTimeout(t.Context(), time.Second)
		defer stop()
		_ = q.Work(working, 1, func(context.Context, *client.Delivery) error { return nil }) // it ends with its context
		commit(t, p, "a")
		require.Len(t, readIsolated(t, c, "a"), 3*maxBacklog+1)
	})
}

func TestPlainMessagesFillTheBacklogBehindATransaction(t *testing.T) {
	capped(t, func(t *testing.T, c *client.Client) {
		queueOf(t, c, "a")
		tx := begin(t, transactionalProducer(t, c, "secret"), "a")
		err := publishValues(t, c, times(maxBacklog, "a")...)
		require.True(t, client.IsBacklogFull(err))
		require.ErrorContains(t, err, "the open transaction at offset 0 holds back 4 messages")
		require.NotRegexp(t, "workers|secret", err.Error())
		require.NoError(t, tx.Async(message("a"), nil))
		require.NoError(t, tx.Commit(t.Context()))
	})
}

func TestTransactionsThatFillTheBacklogTogetherCommit(t *testing.T) {
	capped(t, func(t *testing.T, c *client.Client) {
		queueOf(t, c, "a")
		var open []*client.Transaction
		for i := range maxBacklog + 2 { // as the writers of one checkpoint do
			open = append(open, begin(t, transactionalProducer(t, c, fmt.Sprint(i)), "a"))
		}
		requireHeldBack(t, transactionalProducer(t, c, "impatient", client.FailOnBacklog()), "a")
		for _, tx := range open {
			require.NoError(t, tx.Commit(t.Context()))
		}
	})
}

func TestTransactionsThatFillTwoBacklogsCrosswiseCommit(t *testing.T) {
	capped(t, func(t *testing.T, c *client.Client) {
		queueOf(t, c, "a")
		queueOf(t, c, "b")
		x := begin(t, transactionalProducer(t, c, "x"), times(maxBacklog, "a")...)
		y := begin(t, transactionalProducer(t, c, "y"), "b")
		require.NoError(t, publishValues(t, c, times(maxBacklog-1, "b")...))
		require.NoError(t, x.Async(message("b"), nil))
		require.NoError(t, y.Async(message("a"), nil))
		testenv.Sleep(10 * time.Second)
		require.NoError(t, x.Commit(t.Context()))
		require.NoError(t, y.Commit(t.Context()))
	})
}

// forward joins a group, and sends a message to another topic for each record, in a transaction each. It counts them
// until ctx ends.
func forward(ctx context.Context, t *testing.T, c *client.Client, from, to string, count func()) error {
	p := transactionalProducer(t, c, from)
	g, err := c.JoinGroup(from, []string{from})
	if err != nil {
		return err
	}
	for batch, err := range g.Batches(ctx) {
		if err != nil {
			return err
		}
		tx := begin(t, p)
		for range tx.Consume(batch) {
			if _, err := tx.Send(ctx, message(to)); err != nil {
				return err
			}
			break
		}
		if err := tx.Commit(ctx); err != nil {
			return err
		}
		count()
	}
	return ctx.Err()
}

func TestLoopsThroughFullTopicsGoOn(t *testing.T) {
	for name, routes := range map[string]map[string]string{"one topic": {"a": "a"}, "two topics": {"a": "b", "b": "a"}} {
		t.Run(name, func(t *testing.T) {
			capped(t, func(t *testing.T, c *client.Client) {
				commit(t, transactionalProducer(t, c, "x"), slices.Concat(times(2*maxBacklog, "a"), times(2*maxBacklog, "b"))...)
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				var forwarded atomic.Int32
				count := func() {
					if forwarded.Add(1) == 5*maxBacklog { // more than both topics had
						stop()
					}
				}
				var loops sync.WaitGroup
				for from, to := range routes {
					loops.Go(func() { assert.ErrorIs(t, forward(ctx, t, c, from, to, count), context.Canceled) })
				}
				loops.Wait()
				require.True(t, client.IsBacklogFull(publishValues(t, c, "a", "b")))
			})
		})
	}
}

func TestProducerDoesNotWaitForTheGroupThatItCommits(t *testing.T) {
	capped(t, func(t *testing.T, c *client.Client) {
		require.NoError(t, publishValues(t, c, times(maxBacklog, "a")...))
		p := transactionalProducer(t, c, "x", client.FailOnBacklog())
		commitOffset(t, p, "a", 0)
		for offset := range uint64(maxBacklog) {
			testenv.Sleep(100 * time.Millisecond)
			commitOffset(t, p, "a", offset+1, "a")
		}
	})
}

func TestAProducerThatNoLongerCommitsWaitsForItsGroup(t *testing.T) {
	capped(t, func(t *testing.T, c *client.Client) {
		p := transactionalProducer(t, c, "x", client.FailOnBacklog())
		commitOffset(t, p, "a", 0, times(maxBacklog, "a")...)
		testenv.Sleep(time.Minute)
		requireHeldBack(t, p, "a")
	})
}

func TestStoppedGroupStopsAStreamOfTransactions(t *testing.T) {
	capped(t, func(t *testing.T, c *client.Client) {
		commitOffset(t, transactionalProducer(t, c, "stopped"), "a", 0, times(maxBacklog, "a")...)
		p := transactionalProducer(t, c, "x")
		require.NoError(t, begin(t, p, "a").Abort(t.Context()))
		commit(t, p, "a") // it might have moved the group
		requireHeldBack(t, p, "a")
	})
}

func TestAbortedMessagesDoNotKeepABacklogFull(t *testing.T) {
	capped(t, func(t *testing.T, c *client.Client) {
		p := transactionalProducer(t, c, "x")
		commitOffset(t, p, "a", 0) // b has no reader
		for _, topic := range []string{"a", "b"} {
			require.NoError(t, begin(t, p, times(maxBacklog, topic)...).Abort(t.Context()))
			require.Empty(t, readIsolated(t, c, topic))
			require.NoError(t, publishValues(t, c, topic))
		}
	})
}
