package queue

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLatestIgnoresAnArrivalTimeInTheFuture(t *testing.T) {
	const quiet = 10
	q := newKeyed(t, func(c *Config) { c.Latest, c.Quiet = true, quiet })
	q.publish(1)
	q.times[0] = 1000 * quiet // appended by a leader whose clock was ahead
	require.Empty(t, q.take(1))
	q.now += quiet
	require.Equal(t, []uint64{0}, q.take(1))
}
