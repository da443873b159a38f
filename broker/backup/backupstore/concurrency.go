package backupstore

import (
	"context"
	"slices"
	"sync"
)

// mostRequests keeps a store that answers in 20 ms below the 5,500 requests a second that S3 allows for a prefix.
const mostRequests = 64

// concurrency limits the requests in flight, by additive increase and multiplicative decrease. Requests are admitted in
// the order of their arrival.
type concurrency struct {
	mu        sync.Mutex
	limit     float64 // from 1 to mostRequests
	active    int
	decreases int
	waiting   []chan admission
}

// admission is the result of waiting for a turn.
type admission struct {
	decreases int // before the request was admitted
	err       error
}

// acquire waits for a turn. Unless the result has an error, the caller must call release.
func (c *concurrency) acquire(ctx context.Context) admission {
	turn := make(chan admission, 1)
	c.mu.Lock()
	c.waiting = append(c.waiting, turn)
	c.admit()
	c.mu.Unlock()
	select {
	case a := <-turn:
		return a
	case <-ctx.Done():
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if i := slices.Index(c.waiting, turn); i >= 0 {
		c.waiting = slices.Delete(c.waiting, i, i+1)
		return admission{err: ctx.Err()}
	}
	return <-turn // the turn was decided just as ctx ended, and must not be lost
}

// admit starts waiting requests, oldest first, while fewer than the limit are in flight. The caller holds mu.
func (c *concurrency) admit() {
	for len(c.waiting) > 0 && c.active < int(c.limit) {
		c.waiting[0] <- admission{decreases: c.decreases}
		c.waiting = c.waiting[1:]
		c.active++
	}
}

func (c *concurrency) release() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.active--
	c.admit()
}

// increase is called for each request that the store has answered. It raises the limit slowly, by about one after as
// many answers as the limit.
func (c *concurrency) increase() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.limit = min(mostRequests, c.limit+1/c.limit)
}

// decrease halves the limit after the store has throttled the request that was admitted with a. The requests in flight
// tend to be throttled together, so one that was admitted before the last decrease does not halve the limit again.
func (c *concurrency) decrease(a admission) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if a.decreases == c.decreases {
		c.limit = max(1, c.limit/2)
		c.decreases++
	}
}

// reject fails the requests that are waiting.
func (c *concurrency) reject(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, turn := range c.waiting {
		turn <- admission{err: err}
	}
	c.waiting = nil
}
