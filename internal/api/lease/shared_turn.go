package lease

import (
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// The limits of a shared turn. They bound how much longer a message in another partition waits.
const (
	sharedMessages = 64
	sharedTime     = 50 * time.Millisecond
)

// sharedTurn is the turn of a partition that concurrent receives may join, as if they were one request for many messages.
//
// Their leases and acks then share writes, flushes and Raft entries. With a partition for each receive, a job on three
// nodes costs about twice the CPU time.
type sharedTurn struct {
	partition int
	left      int // messages
	until     time.Time
}

// shareTurn returns the rest of a turn whose first request is for n messages.
func shareTurn(partition, n int, now time.Time) sharedTurn {
	return sharedTurn{partition: partition, left: sharedMessages - n, until: now.Add(sharedTime)}
}

// join reports whether the turn takes a request for n more messages, and counts them if so.
func (t *sharedTurn) join(n int, now time.Time) bool {
	if n > t.left || !now.Before(t.until) {
		return false
	}
	t.left -= n
	return true
}

// backlogsOf returns the lanes with enough messages for a shared turn. In the others, most receives that joined one
// would find nothing.
func backlogsOf(status *protocol.PoolStatus) (lanes laneSet) {
	for l, n := range status.Ready {
		if n >= sharedMessages {
			lanes |= 1 << l
		}
	}
	return lanes
}
