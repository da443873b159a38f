package queue

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// A worker that dies would take the only attempt of every job that it has prefetched.
func TestFairQueueLeasesNoBatchOfLastAttempts(t *testing.T) {
	for attempts, prefetched := range map[uint16]uint64{1: 0, 2: 4} {
		q := newKeyed(t, func(c *Config) { c.Fair, c.MaxAttempts = true, attempts })
		q.publish(1, 2, 1, 2)
		q.Lease(q.request(9), Filter{Prefetch: true}, q.now, new(protocol.LeaseRecord), new(protocol.SettleRecord))
		require.Equal(t, prefetched, q.Counts().Leased, "max_attempts = %d", attempts)
	}
}
