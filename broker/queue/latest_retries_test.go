package queue

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// fail nacks a message, whose retry is then due after a delay.
func (q *keyedQueue) fail(offset uint64, delay time.Duration) {
	lease, _ := q.LeaseOf(offset)
	it := protocol.SettleItem{Verb: protocol.SettleNack, Lease: lease, Base: offset, Records: 1, Millis: uint32(delay.Milliseconds())}
	require.NoError(q.t, q.Settle(1, &it, q.now, new(protocol.SettleRecord)))
}

func (q *keyedQueue) pass(d time.Duration) {
	q.now += int64(d)
	q.Tick(q.now, 9, nil, new(protocol.SettleRecord))
}

func TestANewMessageReplacesOneThatWaitsForItsRetry(t *testing.T) {
	for _, ordered := range []bool{false, true} {
		for _, restarts := range []bool{false, true} {
			q := newKeyed(t, func(c *Config) { c.Latest, c.Ordered = true, ordered })
			q.publish(7)
			require.Equal(t, []uint64{0}, q.take(9))
			q.fail(0, time.Second)
			if restarts {
				q.restart()
			}
			q.publish(7)
			require.Equal(t, []uint64{1}, q.take(9))
			require.Equal(t, protocol.StateSettled, q.State(0))
			require.Equal(t, Withdrawals{Superseded: 1}, q.Withdrawals())
		}
	}
}

func TestAMessageThatFailsAfterANewerOneIsNotRetried(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Second} {
		q := newKeyed(t, func(c *Config) { c.Latest = true })
		for offset := range uint64(2) {
			q.publish(7)
			require.Equal(t, []uint64{offset}, q.take(9))
		}
		q.end(protocol.SettleAck, 1)
		require.Equal(t, protocol.StateLeased, q.State(0))
		q.fail(0, delay)
		q.pass(delay)
		require.Empty(t, q.take(9))
		require.Equal(t, Withdrawals{Superseded: 1}, q.Withdrawals())
		require.Zero(t, q.Memory().Keys)
	}
}

func TestARetryIsNotReplacedByAnotherTypeOrARedrive(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Latest = true })
	q.types, q.redriven = map[uint64]uint64{0: 1, 1: 2, 2: 1}, map[uint64]bool{2: true}
	q.publish(7)
	require.Equal(t, []uint64{0}, q.take(9))
	q.fail(0, time.Second)
	q.publish(7, 7)
	require.Equal(t, []uint64{1, 2}, q.take(9))
	q.pass(time.Second)
	require.Equal(t, []uint64{0}, q.take(9))
}

func TestARunningMessageStaysOutdatedAfterAChangeOfTheRules(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Latest = true })
	for offset := range uint64(2) {
		q.publish(7)
		require.Equal(t, []uint64{offset}, q.take(9))
	}
	q.end(protocol.SettleAck, 1)
	c := q.c
	c.Fair = true
	q.SetConfig(c)
	q.fail(0, 0)
	require.Empty(t, q.take(9))
	require.Equal(t, Withdrawals{Superseded: 1}, q.Withdrawals())
}

func TestACallDiscardsALimitedNumberOfOutdatedRetries(t *testing.T) {
	const keys = RecordItems + 100
	for steps, want := range map[int]uint64{3: 3, MaxAside: RecordItems} {
		q := newKeyed(t, func(c *Config) { c.Latest, c.MaxInFlight, c.ConsumerInFlight = true, 2*keys, 2*keys })
		for range 2 {
			for key := range uint64(keys) {
				q.publish(1 + key)
				require.Len(t, q.take(1), 1)
			}
		}
		for offset := range uint64(keys) {
			q.fail(offset, time.Second)
		}
		q.steps = steps
		require.False(t, q.Supersede(q.request(0), q.now, new(protocol.SettleRecord)), "another call must continue")
		require.Equal(t, want, q.Withdrawals().Superseded)
	}
}
