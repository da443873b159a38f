package queue

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

func TestProlongGivesTheVisibilityWithinBounds(t *testing.T) {
	const restart = 100_000 * second
	for visibility, want := range map[int64]int64{second: 5 * second, 20 * second: 20 * second, 3600 * second: 30 * second} {
		c := plain()
		c.Visibility = visibility
		q := New(1, 0, c)
		q.Extend(2)
		take(q, 1, 1, 0)
		say(t, q, 2, protocol.SettleExtend, take(q, 2, 1, restart)[0], 60_000, restart)
		q.Prolong(restart)
		require.Empty(t, tick(q, restart+want-1))
		require.Len(t, tick(q, restart+want), 1, "a lease that lasts longer is not shortened")
	}
}

// cutOff is a queue in which consumer 1 has lost its lease on message 0.
type cutOff struct {
	*keyedQueue
	lease uint64 // that reclaims it
}

func newCutOff(t *testing.T, backoff int64, change func(*Config), keys ...uint64) cutOff {
	q := newKeyed(t, func(c *Config) {
		c.BackoffMin, c.BackoffMax, c.MaxAttempts = backoff, backoff, 5
		change(c)
	})
	q.publish(keys...)
	q.take(1)
	lost, _ := q.LeaseOf(0)
	q.now = q.c.Visibility
	require.Len(t, tick(q.Queue, q.now), 1)
	return cutOff{q, jobwire.ReclaimLease(lost, 0)}
}

// reclaim settles message 0 as the partition does, and checks that a replay of the records gives the same state.
func (q cutOff) reclaim(consumer uint64, verb protocol.SettleVerb) bool {
	replica, err := Restore(q.AppendSnapshot(nil), q.c)
	require.NoError(q.t, err)
	var leased protocol.LeaseRecord
	var before, after protocol.SettleRecord
	it := protocol.SettleItem{Verb: verb, Lease: q.lease, Records: 1}
	request := q.request(0)
	request.Consumer = consumer
	accepted := q.Reclaim(request, &it, q.now, &leased, &before) || q.Settle(consumer, &it, q.now, &after) == nil
	replica.ApplySettle(&before, q.now)
	replica.ApplyLease(&leased, q.now)
	replica.ApplySettle(&after, q.now)
	require.Equal(q.t, q.AppendSnapshot(nil), replica.AppendSnapshot(nil))
	return accepted
}

func (q cutOff) attempts() uint16 { return q.piecesIn(0, 1, stateUnsettled)[0].attempts }

func TestReclaimUsesNoAttemptAndKeepsTheKey(t *testing.T) {
	for _, backoff := range []int64{0, second} {
		for _, change := range []func(*Config){
			func(c *Config) { c.Ordered = true },
			func(c *Config) { c.Ordered, c.Fair = true, true },
			func(c *Config) { c.KeyInFlight = 1 },
			func(c *Config) { c.KeyInFlight, c.BackoffFreesKey = 1, true },
		} {
			q := newCutOff(t, backoff, change, 7, 7)
			require.False(t, q.reclaim(2, protocol.SettleExtend), "another consumer has no claim")
			require.True(t, q.reclaim(1, protocol.SettleExtend))
			require.Equal(t, uint16(1), q.attempts())
			require.Empty(t, q.take(1))
			q.ReleaseAfter(1, 0, 0, q.now, new(protocol.SettleRecord))
			require.Equal(t, 1, q.InFlight(1), "a reconnect does not take it for unstarted")
			require.True(t, q.reclaim(1, protocol.SettleAck))
			require.Equal(t, []uint64{1}, q.take(1))
		}
	}
}

func TestReclaimRespectsAKeyThatTheBackoffHasFreed(t *testing.T) {
	q := newCutOff(t, second, func(c *Config) { c.KeyInFlight, c.BackoffFreesKey = 1, true }, 7, 7)
	require.Equal(t, []uint64{1}, q.take(1))
	require.False(t, q.reclaim(1, protocol.SettleExtend))
	require.Equal(t, protocol.StateRetrying, q.State(0))
}

func TestReclaimOfAMessageWithoutAKey(t *testing.T) {
	q := newCutOff(t, second, func(c *Config) { c.KeyInFlight = 1 }, 0)
	require.True(t, q.reclaim(1, protocol.SettleExtend))
	require.Equal(t, uint16(1), q.attempts())
}

func TestReclaimAfterOtherEvents(t *testing.T) {
	other := func(verb protocol.SettleVerb) func(cutOff) {
		return func(q cutOff) { say(t, q.Queue, 2, verb, take(q.Queue, 2, 1, q.now)[0], 0, q.now) }
	}
	own := func(verb protocol.SettleVerb) func(cutOff) {
		return func(q cutOff) { require.True(t, q.reclaim(1, verb)) }
	}
	for name, c := range map[string]struct {
		event func(cutOff)
		want  bool
	}{
		"another consumer holds it":    {func(q cutOff) { take(q.Queue, 2, 1, q.now) }, false},
		"another consumer failed it":   {other(protocol.SettleNack), false},
		"another consumer snoozed it":  {other(protocol.SettleSnooze), false},
		"another consumer returned it": {other(protocol.SettleRelease), true},
		"it was delivered again":       {func(q cutOff) { q.take(1) }, true},
		"it was cancelled":             {func(q cutOff) { q.Cancel(0, "", q.now, new(protocol.SettleRecord)) }, false},
		"the queue was paused":         {func(q cutOff) { q.c.Paused = true }, true},
		"the consumer failed it":       {own(protocol.SettleNack), false},
		"the consumer released it":     {own(protocol.SettleRelease), false},
	} {
		for _, verb := range []protocol.SettleVerb{protocol.SettleAck, protocol.SettleExtend} {
			q := newCutOff(t, 0, func(*Config) {}, 0)
			c.event(q)
			require.Equal(t, c.want, q.reclaim(1, verb), "%s after %s", verb, name)
			if c.want && verb == protocol.SettleExtend {
				require.Equal(t, uint16(1), q.attempts(), name)
			}
		}
	}
}

func TestReclaimRespectsTheLimitOnLeasedMessages(t *testing.T) {
	q := newCutOff(t, second, func(c *Config) { c.MaxInFlight = 1 }, 0, 0)
	take(q.Queue, 2, 1, q.now)
	require.False(t, q.reclaim(1, protocol.SettleExtend))
	require.True(t, q.reclaim(1, protocol.SettleAck), "a finished job needs no place")
}

func TestLaterLeaseCannotUseAnEarlierClaim(t *testing.T) {
	q := newCutOff(t, 0, func(*Config) {}, 0)
	second := take(q.Queue, 1, 1, q.now)[0]
	say(t, q.Queue, 1, protocol.SettleRelease, second, 0, q.now)
	q.lease = jobwire.ReclaimLease(second.Lease, 0)
	require.False(t, q.reclaim(1, protocol.SettleRelease), "a repeated release would refund another attempt")
}
