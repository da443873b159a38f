package server

import (
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/wait"
)

const (
	// minWaitPartitions is the number of partitions from which the loop waits for the commit of a pass. A lightly
	// loaded node has few such passes.
	minWaitPartitions = 5
	// commitTimeout limits the wait for the commits, for each partition and in all.
	commitTimeout, maxCommitTimeout = 500 * time.Microsecond, 10 * time.Millisecond
	// ackPause follows the acks, so that the producers' next runs arrive in one pass again. It is limited likewise.
	ackPause, maxAckPause = 40 * time.Microsecond, 1500 * time.Microsecond
	// After maxTimeouts in a row the other nodes are too far away, and waiting is suspended for commitWaitBackoff.
	maxTimeouts       = 8
	commitWaitBackoff = time.Second
)

// commitWait makes a cluster node's publish loop wait until a large pass is committed, before it reads again. A Raft
// proposal costs about the same on every replica whatever its size. While the loop waits, new runs collect in the
// sockets, so the next pass needs only one proposal per partition for all of them.
//
// Ownership: the loop's goroutine.
type commitWait struct {
	batches []*runBatch    // those to wait for; empty if the loop does not wait
	waiters []*wait.Waiter // at least one for each batch
	missing atomic.Int64   // commits that are still needed
	done    chan struct{}  // capacity 1
	timer   *time.Timer

	timeouts     int // consecutive waits that timed out
	backoffUntil time.Time
}

// begin reports whether the loop should wait for the commit of p, which is not stored yet, and collects the batches to
// wait for. Waiting pays only if several publishers write to at least minWaitPartitions partitions. Partitions whose
// earlier frames are still uncommitted do not count, because they have no quorum or a slow one.
func (w *commitWait) begin(p *pass) bool {
	w.batches = w.batches[:0]
	if p.publishers < 2 || len(p.batches) < minWaitPartitions || time.Now().Before(w.backoffUntil) {
		return false
	}
	for _, b := range p.batches {
		committed, err := b.part.PartLog().DurableIndex()
		if err == nil && committed >= b.part.Log().Written().Index {
			w.batches = append(w.batches, b)
		}
	}
	return len(w.batches) >= minWaitPartitions
}

// pause sleeps briefly after the acks of a pass were sent, so that the producers' next runs arrive in one pass again.
func (w *commitWait) pause() { time.Sleep(min(time.Duration(len(w.batches))*ackPause, maxAckPause)) }

// await waits until three quarters of the partitions have committed the pass, so that a few cannot delay the others. It
// returns false if that takes too long.
func (w *commitWait) await() (committed bool) {
	if w.done == nil {
		w.done, w.timer = make(chan struct{}, 1), time.NewTimer(0)
	}
	for len(w.waiters) < len(w.batches) {
		w.waiters = append(w.waiters, &wait.Waiter{Wake: w.count})
	}
	select {
	case <-w.done: // discard the late signal of an earlier wait that timed out
	default:
	}
	// Register a waiter with each partition. One that has already committed or failed is counted at once.
	w.missing.Store(int64(len(w.batches) - len(w.batches)/4))
	for i, b := range w.batches {
		parked, err := b.part.PartLog().AwaitDurable(w.waiters[i], b.outcomes[len(b.outcomes)-1].Index)
		if !parked || err != nil {
			w.count()
		}
	}
	w.timer.Reset(min(time.Duration(len(w.batches))*commitTimeout, maxCommitTimeout))
	select {
	case <-w.done:
		committed, w.timeouts = true, 0
	case <-w.timer.C:
		w.timeouts++
	}
	w.timer.Stop()
	// Commits are too slow for the wait to pay, so begin refuses it for a while.
	if w.timeouts == maxTimeouts {
		w.timeouts, w.backoffUntil = 0, time.Now().Add(commitWaitBackoff)
	}
	for i, b := range w.batches {
		b.part.PartLog().LeaveDurable(w.waiters[i]) // a late Wake can only shorten the next wait
	}
	return committed
}

// count notes that one partition has committed, and ends the wait if enough have.
func (w *commitWait) count() {
	if w.missing.Add(-1) != 0 {
		return
	}
	select {
	case w.done <- struct{}{}:
	default:
	}
}
