// Package letters moves dead messages to their dead-letter topic.
//
// A message gets exactly one letter, in three steps: commit a SETTLE record that marks it dying, commit its letter
// in the target, and append a SETTLE record that marks it dead. The first record stores where the target ended. If
// a crash, a failover or an error interrupts the steps, the next attempt searches the target from there before it
// appends. In a cluster, the request of a deposed leader may also arrive late. So the source reads the target's end,
// confirms its own leadership, and sends that end with the letters; the target searches from there and appends under
// one lock.
package letters

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/broker/health"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/wait"
)

// Mover does the work of all Senders of a node.
//
// Ownership: safe for concurrent use.
type Mover struct {
	pending *wait.Pool[*Sender]
	turn    env.LongLock // held during a round, so that no message is moved twice at a time
}

// NewMover returns a Mover without work.
func NewMover() *Mover { return &Mover{pending: wait.NewPool[*Sender](), turn: env.NewLongLock()} }

// Request makes the next round move the dying messages of s.
func (m *Mover) Request(s *Sender) { m.pending.Put(s) }

// Run calls Move whenever messages are pending, until ctx ends.
func (m *Mover) Run(ctx context.Context) {
	retry := time.NewTimer(0)
	defer retry.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.pending.Filled:
		case <-retry.C:
		}
		if m.Move(ctx) {
			retry.Reset(env.RetryPause)
		}
	}
}

// Move writes the dead letters of every partition that has asked for it, and reports whether the caller must try again
// later. A partition stays on the list if it has failed, which is logged, or if the dead-letter topic has refused one
// of its queues for now. Only one call runs at a time.
func (m *Mover) Move(ctx context.Context) (left bool) {
	defer m.Hold()()
	var again []*Sender
	for _, s := range m.pending.Take() {
		if err := s.log.Attempted(health.DeadLetters, s.moveAll(ctx)); s.log.Failed(err) && ctx.Err() == nil {
			s.log.Node.Counts.DeadLetterErrors.Add(1)
			s.log.Node.Log.Warn("cannot move dead messages to the dead-letter topic now", "error", s.log.At(err))
			again = append(again, s)
		} else if len(s.refused) > 0 {
			again = append(again, s)
		}
	}
	m.pending.PutBack(again)
	return len(again) > 0
}

// Hold waits for a running round of Move and keeps others from starting until release is called.
func (m *Mover) Hold() (release func()) {
	m.turn.Lock()
	return m.turn.Unlock
}
