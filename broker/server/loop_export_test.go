//go:build !skiplong

package server

import (
	"testing"
	"time"
)

// NeverHandOffPasses must be called before the process starts its first server.
func NeverHandOffPasses() { stallTime = time.Hour }

// LeaveRoomForTransactions lowers the limit on the bytes of all unanswered transactions.
func LeaveRoomForTransactions(s *Server, bytes int64) { s.txnBytes.Add(s.allTransactions - bytes) }

// SlowLogins makes each round of logins take d, also for connections in memory. No client may be connecting.
func SlowLogins(t *testing.T, s *Server, d time.Duration) {
	t.Cleanup(func() { time.Sleep(2 * d) }) // for the last round
	s.logins.Busy = func() bool {
		time.Sleep(d)
		return false
	}
}

// ManyLinks is the number of links above which a node passes on fewer pings.
const ManyLinks = manyLinks
