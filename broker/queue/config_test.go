package queue

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestAQueueOfDeadLettersRetriesWithoutALimitAndWithABackoff(t *testing.T) {
	withoutBackoff := func(maxAttempts uint64) *protocol.SubscriptionSpec {
		return &protocol.SubscriptionSpec{DeadLetter: protocol.NoDeadLetter, Settings: protocol.SubscriptionSettings{
			{ID: protocol.SettingMaxAttempts, Value: maxAttempts},
			{ID: protocol.SettingBackoffMin},
			{ID: protocol.SettingBackoffMax},
		}}
	}
	letters := ConfigOf("t.dlq", withoutBackoff(5))
	require.Zero(t, letters.AttemptLimit(0))
	require.Zero(t, letters.AttemptLimit(3), "a message's own limit")
	require.Equal(t, plain().BackoffMin, letters.BackoffMin)
	require.Equal(t, plain().BackoffMax, letters.BackoffMax)

	require.Zero(t, ConfigOf("t.dlq", withoutBackoff(0)).BackoffMin, "no limit was taken away")
	require.Zero(t, ConfigOf("t", withoutBackoff(5)).BackoffMin)
}

func TestAMessageRaisesOnlyTheDefaultLimitOnAttempts(t *testing.T) {
	for ofQueue, want := range map[uint16]uint16{0: 8, 1: 1, 2: 2, 5: 8, 6: 6, 9: 8} {
		require.Equal(t, want, new(Config{MaxAttempts: ofQueue}).AttemptLimit(8), "max_attempts=%d", ofQueue)
	}
}

func TestATaskRaisesTheDefaultLimitOfItsQueue(t *testing.T) {
	limit := func(queue string, maxAttempts uint64) uint16 {
		settings := protocol.SubscriptionSettings{{ID: protocol.SettingMaxAttempts, Value: maxAttempts}}
		config := ConfigOf("tasks.default", &protocol.SubscriptionSpec{Name: queue, Settings: settings})
		return config.AttemptLimit(50)
	}
	require.EqualValues(t, 50, limit("workers", 20))
	require.EqualValues(t, 19, limit("workers", 19))
	require.EqualValues(t, 20, limit("payments", 20))
}

func TestOnlyACallHasItsOwnLimitInAQueueThatNeverSkips(t *testing.T) {
	c := Config{Ordered: true}
	require.Zero(t, c.AttemptLimit(c.OwnLimit(3, false)))
	require.EqualValues(t, 3, c.AttemptLimit(c.OwnLimit(3, true)))
	require.EqualValues(t, 1, c.AttemptLimit(c.OwnLimit(0, true)))
}
