package queue

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// The workers of a set return one after another. If each sent its settlement and asked for its next job, the broker
// would get a request for every job, and the next set would be spread over all partitions. So the consumer waits for
// the last of them.

// maxReturnWait bounds that wait, because an interceptor can hold a worker for any time.
const maxReturnWait = 5 * time.Millisecond

// endingSets is the sets whose handlers have just returned.
//
// Ownership: guarded by the consumer's mu.
type endingSets struct {
	workers  int         // those that have not returned yet
	timer    *time.Timer // ends the wait for them
	refilled int64       // when the jobs should have arrived that had to wait for those workers
}

// lastReturns counts a worker that returns, and reports whether it was the last that the consumer waited for.
func (e *endingSets) lastReturns() bool {
	if e.workers == 0 {
		return false
	}
	e.workers--
	if e.workers > 0 {
		return false
	}
	e.timer.Stop()
	return true
}

// endSet announces that the n workers of a set are about to return.
func (c *consumer) endSet(n int) {
	if n == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	e := &c.ending
	if e.workers == 0 {
		e.timer = time.AfterFunc(maxReturnWait, c.endReturnWait)
	}
	e.workers += n
	if allBusy := c.busy >= c.window.workers; allBusy {
		e.refilled = c.now() + int64(c.window.waitLimit())
	}
}

// endReturnWait sends what has waited for workers that are late.
func (c *consumer) endReturnWait() {
	c.mu.Lock()
	c.ending.workers = 0
	c.mu.Unlock()
	c.send()
	c.refill()
}

// refillWait returns how long a set that has got its turn should wait to become full. It is positive if the set has
// lacked workers rather than jobs. Starting at once would leave the freed workers to the next set, which would be as
// small as the last, so that sets would stay split for as long as the backlog lasts.
func (c *consumer) refillWait() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ready.Len() == 0 && !slices.ContainsFunc(c.parts, (*queuePart).hasMore) {
		return 0
	}
	return time.Duration(c.ending.refilled - c.now())
}

// hasMore reports whether p has ready messages, or is about to deliver some. The caller holds the consumer's mu.
func (p *queuePart) hasMore() bool {
	asksForReady := p.asking && p.request.n > 0 && p.request.flags&protocol.CreditWait == 0
	return asksForReady || p.ready != [protocol.Lanes]uint32{}
}
