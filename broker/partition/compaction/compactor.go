package compaction

import (
	"context"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// Compactor compacts partitions one at a time, in the order in which maintenance or TOPIC_COMPACT requested it.
type Compactor struct {
	mu   sync.Mutex
	list []*Service // guarded by mu; no duplicates

	turn sync.Mutex    // held during a compaction
	wake chan struct{} // capacity 1: list changed
}

// NewCompactor returns a Compactor with an empty list.
func NewCompactor() *Compactor { return &Compactor{wake: make(chan struct{}, 1)} }

// want queues s unless it is queued. With again, a running compaction of s is followed by another.
func (c *Compactor) want(s *Service, again bool) {
	if !s.runs.Queue(again) {
		return
	}
	c.mu.Lock()
	c.list = append(c.list, s)
	c.mu.Unlock()
	concurrent.Wake(c.wake)
}

// next removes and returns the first queued partition, or nil.
func (c *Compactor) next() (s *Service) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.list) > 0 {
		s, c.list[0] = c.list[0], nil
		c.list = c.list[1:]
	}
	return s
}

// drop removes a partition from the waiting list, and cancels its running compaction and waits for it. It is called
// when a change of the topic's settings has made the compaction obsolete. The new settings are already in effect, so no
// such run can start afterwards.
func (c *Compactor) drop(s *Service) {
	c.mu.Lock()
	c.list = slices.DeleteFunc(c.list, func(o *Service) bool { return o == s })
	c.mu.Unlock()
	s.runs.Drop()
}

// Run calls Compact whenever a partition is queued, until ctx ends.
func (c *Compactor) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.wake:
		}
		c.Compact(ctx)
	}
}

// Compact compacts every queued partition.
func (c *Compactor) Compact(ctx context.Context) {
	c.turn.Lock()
	defer c.turn.Unlock()
	for ctx.Err() == nil {
		s := c.next()
		if s == nil {
			return
		}
		s.compact(ctx)
	}
}
