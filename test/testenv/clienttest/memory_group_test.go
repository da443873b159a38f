package clienttest_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// seen collects what the members of a group process.
type seen struct {
	mu   sync.Mutex
	by   map[string]map[uint32]int // records of each partition, by member
	all  map[string]int
	news chan struct{}
}

// member reads until ctx ends.
func (s *seen) member(ctx context.Context, t *testing.T, c *client.Client, name string) error {
	g, err := c.JoinGroup("g", []string{"t"})
	if err != nil {
		return err
	}
	for batch, err := range g.Batches(ctx) {
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
		for rec := range batch.Records() {
			s.mu.Lock()
			if s.by[name] == nil {
				s.by[name] = make(map[uint32]int)
			}
			s.by[name][rec.Partition]++
			s.all[string(rec.Value)]++
			s.mu.Unlock()
		}
		select {
		case s.news <- struct{}{}:
		default:
		}
	}
	return nil
}

func (s *seen) partitions(name string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.by[name])
}

func TestMembersShareAGroupOfTheMemory(t *testing.T) {
	system.Test(t)
	m, err := clienttest.StartMemory(clienttest.MemoryOptions{Partitions: 4})
	require.NoError(t, err)
	defer m.Close()
	c, err := client.Open(t.Context(), m.Addr(), client.Backoff(time.Millisecond, 10*time.Millisecond))
	require.NoError(t, err)
	defer c.Close()
	p, err := c.NewProducer()
	require.NoError(t, err)
	sent := 0
	send := func() {
		for n := range uint32(4) {
			_, err := p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(n), Value: fmt.Append(nil, sent)})
			require.NoError(t, err)
			sent++
		}
	}
	s := &seen{by: make(map[string]map[uint32]int), all: make(map[string]int), news: make(chan struct{}, 1)}
	ctxA, endA := context.WithCancel(t.Context())
	ctxB, endB := context.WithCancel(t.Context())
	defer endB()
	done := make(chan error, 2)
	go func() { done <- s.member(ctxA, t, c, "a") }()
	require.Eventually(t, func() bool { send(); return s.partitions("a") == 4 }, 2*time.Minute, time.Millisecond)
	go func() { done <- s.member(ctxB, t, c, "b") }()
	require.Eventually(t, func() bool { send(); return s.partitions("b") == 2 }, 2*time.Minute, time.Millisecond)
	m.DropConnections() // both come back to what they had
	before := sent
	send()
	require.Eventually(t, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.all[fmt.Sprint(before)]*s.all[fmt.Sprint(before+3)] > 0
	}, 2*time.Minute, time.Millisecond)
	endA()
	require.NoError(t, <-done)
	require.Eventually(t, func() bool { send(); return s.partitions("b") == 4 }, 2*time.Minute, time.Millisecond)
	require.Eventually(t, func() bool {
		for n := range 4 {
			if at, ok := m.Committed("g", "t", n); !ok || at != uint64(sent/4) {
				return false
			}
		}
		return true
	}, 2*time.Minute, time.Millisecond)
	endB()
	require.NoError(t, <-done)
	for i := range sent {
		require.Positive(t, s.all[fmt.Sprint(i)], "message %d", i)
	}
}

func TestMemoryRunsAGroupHandler(t *testing.T) {
	m, c := startMemory(t, clienttest.MemoryOptions{})
	publish(t, c, 10)
	load := func(context.Context, string, uint32, string) (uint64, error) { return 4, nil }
	g, err := c.JoinGroup("g", []string{"t"}, client.ResumeFrom(load))
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	values := ""
	require.NoError(t, g.Work(ctx, func(_ context.Context, records []*client.Record) error {
		for _, r := range records {
			values += string(r.Value)
		}
		if records[len(records)-1].Offset == 9 {
			stop()
		}
		return nil
	}))
	require.Equal(t, "456789", values)
	committed, _ := m.Committed("g", "t", 0)
	require.EqualValues(t, 10, committed)
}
