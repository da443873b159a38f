package replica

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// stallDisks makes the flushes of some nodes wait until the returned function is called.
func (c *testCluster) stallDisks(ids ...int) (resume func()) {
	stall := make(chan struct{})
	for _, id := range ids {
		c.node(id).stall.Store(&stall)
	}
	return func() { close(stall) }
}

func TestAppendsDuringAFlushShareOneProposal(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, c *testCluster) {
		leader, w := c.node(1), c.node(1).writer(1)
		resume := c.stallDisks(1, 2, 3)
		leader.sent.Store(0)
		for range 50 {
			_, err := w.Append(messageEntry("k", nil), true)
			require.NoError(t, err)
			synctest.Wait()
		}
		sent := leader.sent.Load()
		resume()
		synctest.Wait()
		require.EqualValues(t, 2, sent, "the first frame, to each follower")
		require.EqualValues(t, 4, leader.sent.Load())
		require.EqualValues(t, 50, leader.group(1).Log().Visible().Offset)
	})
}

func TestAppendsCommitWithoutTheLeadersFlush(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, c *testCluster) {
		defer c.stallDisks(1)()
		w := c.node(1).writer(1)
		for range 50 {
			end, err := w.Append(messageEntry("k", nil), true)
			require.NoError(t, err)
			synctest.Wait()
			committed, err := w.Committed()
			require.NoError(t, err)
			require.Equal(t, end.Index, committed)
		}
	})
}

func TestABlockedWorkerDoesNotHoldUpItsPass(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, c *testCluster) {
		blocked := make(chan struct{})
		defer close(blocked)
		c.node(1).group(1).post(func() { <-blocked })
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond) // less than a tick
		defer cancel()
		w := c.node(1).writer(2)
		_, err := w.Append(messageEntry("k", nil), true)
		require.NoError(t, err)
		require.NoError(t, w.Barrier(ctx))
	})
}

func TestOnlyContinuingAppendsAreJoined(t *testing.T) {
	appendAfter := func(index uint64, body string) *message {
		m := &message{kind: kindAppend, from: 11, term: 3, logTerm: 3, extra: 3, index: index, count: 2, commit: index, body: newBuffer(len(body))}
		m.body.b = append(m.body.b, body...)
		return m
	}
	first := appendAfter(10, "ab")
	for name, change := range map[string]func(*message){
		"gap":            func(m *message) { m.index++ },
		"repeat":         func(m *message) { m.index-- },
		"other leader":   func(m *message) { m.from++ },
		"other term":     func(m *message) { m.term++ },
		"other history":  func(m *message) { m.logTerm-- },
		"frames of term": func(m *message) { m.extra-- },
		"other flags":    func(m *message) { m.flags = flagNeeded },
		"too large":      func(m *message) { m.body.b = make([]byte, inlineBytes) },
	} {
		next := appendAfter(12, "cd")
		change(next)
		require.False(t, first.join(next), name)
	}
	repeat := appendAfter(10, "ab")
	repeat.commit++
	require.False(t, repeat.join(appendAfter(12, "cd")))
	require.True(t, first.join(appendAfter(12, "cd")))
	require.Equal(t, "abcd", string(first.body.b))
	require.EqualValues(t, 4, first.count)
	require.EqualValues(t, 12, first.commit)
}
