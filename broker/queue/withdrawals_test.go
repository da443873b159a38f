package queue

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

func requireWithdrawals(t *testing.T, q *Queue) {
	t.Helper()
	require.Equal(t, protocol.QueueCounts{Accepted: 4, Expired: 4}, q.Counts())
	require.Equal(t, Withdrawals{Cancelled: 1, Superseded: 2, Purged: 1}, q.Withdrawals())
}

func TestCancelledAndReplacedMessagesAreCountedOnTheirOwn(t *testing.T) {
	var rec protocol.SettleRecord
	q := new(Priorities).New(1, 0, wide())
	q.Extend(4)
	require.True(t, q.Discard(0, jobwire.ReasonSuperseded+"2", second, &rec))
	require.True(t, q.Discard(1, jobwire.ReasonSuperseded+"2", second, &rec))
	require.True(t, q.Cancel(2, jobwire.ReasonCancelled+" by ann", second, &rec))
	require.True(t, q.Discard(3, ReasonPurged+" by ann", second, &rec))
	q.Shrink()
	requireWithdrawals(t, q)

	replayed := New(1, 0, wide())
	replayed.Extend(4)
	replayed.ApplySettle(&rec, second)
	requireWithdrawals(t, replayed)

	fixture, err := os.ReadFile("testdata/snapshot-v5.bin")
	require.NoError(t, err)
	require.Equal(t, fixture, q.AppendSharedSnapshot(nil))
	restored, err := new(Priorities).Restore(fixture, wide())
	require.NoError(t, err)
	require.False(t, restored.RestoreWithdrawals(2, 0), "more were withdrawn than expired")
	require.True(t, restored.RestoreWithdrawals(1, 0))
	requireWithdrawals(t, restored)

	fixture[len(fixture)-1] = 4
	_, err = new(Priorities).Restore(fixture, wide())
	require.ErrorIs(t, err, ErrSnapshot, "more were withdrawn than expired")
}

func TestPurgeDyingEndsOnlyADyingMessage(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.DeadLetters = true })
	q.publish(0, 0)
	q.end(protocol.SettleDead, q.take(1)[0])
	var rec protocol.SettleRecord
	q.PurgeDying(0, &rec)
	q.PurgeDying(1, &rec)
	require.Equal(t, []protocol.Settled{{Verb: protocol.SettledDead, Records: 1, Attempts: 1, Reason: ReasonPurged}}, rec.Items)
	require.Equal(t, protocol.QueueCounts{Accepted: 2, Ready: 1, Dead: 1}, q.Counts())
}
