package integration

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// delay is that of one result of each transaction.
const delay = time.Second

// results are the messages of the transaction named id: two topics, three partitions, and a share of three frames.
func results(id string) []client.Message {
	value := func(n int) []byte { return fmt.Appendf(nil, "%s/%d", id, n) }
	return []client.Message{
		{Topic: "a", Partition: client.Partition(0), Value: value(0)},
		{Topic: "a", Partition: client.Partition(1), Value: value(1)},
		{Topic: "b", Value: value(2)},
		{Topic: "b", Value: value(3), Lane: client.High},
		{Topic: "b", Value: value(4), Delay: delay},
	}
}

// prepare creates the topics, the queue q, and n inputs whose values are their offsets.
func prepare(t *testing.T, c *client.Client, n int, options ...client.TopicOption) {
	t.Helper()
	for topic, partitions := range map[string]int{"in": 1, "a": 2, "b": 1} {
		_, err := c.EnsureTopic(t.Context(), topic, append(options, client.TopicPartitions(partitions))...)
		require.NoError(t, err)
	}
	_, err := inputQueue(t, c).Ensure(t.Context())
	require.NoError(t, err)
	p := producer(t, c, client.Durable(protocol.LevelDurable))
	for i := range n {
		require.NoError(t, p.Async(client.Message{Topic: "in", Value: fmt.Append(nil, i)}, nil))
	}
	require.NoError(t, p.Close(t.Context()))
}

func inputQueue(t *testing.T, c *client.Client, options ...client.QueueOption) *client.Queue {
	t.Helper()
	q, err := c.Queue("in", "q", append(options, client.MaxAttempts(255), client.Visibility(5*time.Second))...)
	require.NoError(t, err)
	return q
}

func group(t *testing.T, c *client.Client) *client.Group {
	t.Helper()
	g, err := c.JoinGroup("g", []string{"in"}, client.InitialPosition(protocol.Start))
	require.NoError(t, err)
	return g
}

func producer(t *testing.T, c *client.Client, options ...client.ProducerOption) *client.Producer {
	t.Helper()
	p, err := c.NewProducer(options...)
	require.NoError(t, err)
	return p
}

// ledger is what the callers of a workload were told.
type ledger struct {
	mu   sync.Mutex
	told map[string]error
}

func (l *ledger) note(id string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.told == nil {
		l.told = map[string]error{}
	}
	if err == nil || id[0] == 's' { // an input may be tried again
		l.told[id] = err
	}
}

func (l *ledger) copy() map[string]error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.told)
}

// startCoordinators runs n transactions of each kind: sN alone, qN with the ack of input N, gN with its commit. It returns a function
// that stops the consumers and waits for the sender.
func (l *ledger) start(t *testing.T, c *client.Client, n int) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	p, q, g := producer(t, c), inputQueue(t, c), group(t, c)
	var running sync.WaitGroup
	running.Go(func() {
		for i := range n {
			id := fmt.Sprint("s", i)
			l.note(id, p.SendAtomic(t.Context(), results(id)...))
		}
	})
	// A failed disk ends a consumer if its node answers before it is killed. verify judges the outcome.
	keepRunning := func(consume func() error) {
		running.Go(func() {
			for ctx.Err() == nil && !errors.Is(consume(), client.ErrClosed) {
				select {
				case <-ctx.Done():
				case <-time.After(10 * time.Millisecond):
				}
			}
		})
	}
	keepRunning(func() error {
		return q.Work(ctx, 2, func(ctx context.Context, d *client.Delivery) error {
			id := "q" + string(d.Value)
			err := d.AckAndSendAtomic(ctx, p, results(id)...)
			l.note(id, err)
			return err
		})
	})
	keepRunning(func() error {
		for b, err := range g.Batches(ctx) {
			if err != nil {
				assert.NotErrorIs(t, err, protocol.OutOfSequence, "the group was given input that it had committed")
				return err
			}
			for r := range b.Records() {
				id := "g" + string(r.Value)
				err := b.CommitAtAndSend(ctx, p, r.Offset+1, results(id)...)
				l.note(id, err)
				if err != nil {
					break
				}
			}
		}
		return nil
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// settled returns the transactions whose input is settled.
func settled(t *testing.T, c *client.Client, n int) map[string]bool {
	t.Helper()
	done := map[string]bool{}
	at, err := c.Committed(t.Context(), "g", "in", 0)
	require.NoError(t, err)
	for i := range uint64(n) {
		done[fmt.Sprint("q", i)] = true
		if at[0].Committed != protocol.NoStop && i < at[0].Committed {
			done[fmt.Sprint("g", i)] = true
		}
	}
	for it, err := range c.Peek(t.Context(), "in", 0, "q", 0, 0) {
		require.NoError(t, err)
		delete(done, fmt.Sprint("q", it.Offset))
	}
	return done
}

// read returns the values of topics, without tombstones.
func read(t *testing.T, c *client.Client, topics ...string) (values []string) {
	t.Helper()
	for _, topic := range topics {
		for r, err := range c.Read(t.Context(), topic, client.From(protocol.Start), client.Until(protocol.End)) {
			require.NoError(t, err)
			if r.Value != nil {
				values = append(values, string(r.Value))
			}
		}
	}
	return values
}

// valuesOf returns the values of the results of transactions.
func valuesOf(ids ...string) (values []string) {
	for _, id := range ids {
		for _, m := range results(id) {
			values = append(values, string(m.Value))
		}
	}
	return values
}

// verify requires that results exist exactly once if and only if their input is settled, that the results of a
// transaction without input exist all or not at all, and that no caller was told anything else.
func verify(t *testing.T, c *client.Client, n int, told map[string]error) {
	t.Helper()
	want, got := settled(t, c, n), read(t, c, "a", "b")
	for _, v := range got {
		if id, _, _ := strings.Cut(v, "/"); id[0] == 's' {
			want[id] = true
		}
	}
	var ids []string
	for id := range want {
		ids = append(ids, id)
	}
	require.ElementsMatch(t, valuesOf(ids...), got)
	for id, err := range told {
		if !errors.Is(err, protocol.UnknownOutcome) {
			require.Equal(t, err == nil, want[id], "%s was answered with %v", id, err)
		}
	}
}
