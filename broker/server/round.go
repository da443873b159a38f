package server

import (
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/internal/broker/partition"
)

const (
	// minRound is the number of partitions from which a pass is a round. A lightly loaded node has few such passes.
	minRound = 5
	// roundPatience limits the wait for the commits, for each partition and in all.
	roundPatience, maxRoundPatience = 500 * time.Microsecond, 10 * time.Millisecond
	// roundPause follows the acks, so that the producers' next runs arrive in one pass again; likewise.
	roundPause, maxRoundPause = 40 * time.Microsecond, 1500 * time.Microsecond
	// After maxLateRounds in a row have timed out there is none for roundRest, because the other nodes are too far away.
	maxLateRounds = 8
	roundRest     = time.Second
)

// round makes a cluster node's loop wait for the commit of a large pass. Each proposal costs about the same on every
// replica whatever it holds, and the runs that collect in the sockets meanwhile share one for each partition.
//
// Ownership: the loop's goroutine.
type round struct {
	batches []*runBatch      // those to wait for; empty if the pass is not a round
	waiters []*broker.Waiter // at least one for each batch
	missing atomic.Int64     // commits that are still needed
	done    chan struct{}    // capacity 1
	timer   *time.Timer

	late      int // consecutive rounds that timed out
	restUntil time.Time
}

// begin reports whether p, which is not stored yet, is a round. Partitions whose earlier frames are still uncommitted
// do not count: they have no quorum, or a slow one.
func (r *round) begin(p *pass) bool {
	r.batches = r.batches[:0]
	if p.publishers < 2 || len(p.batches) < minRound || time.Now().Before(r.restUntil) {
		return false
	}
	for _, b := range p.batches {
		committed, err := b.part.DurableIndex()
		if err == nil && committed >= partition.Core(b.part).Log().Written().Index {
			r.batches = append(r.batches, b)
		}
	}
	return len(r.batches) >= minRound
}

// pause follows the acks of a committed round.
func (r *round) pause() { time.Sleep(min(time.Duration(len(r.batches))*roundPause, maxRoundPause)) }

// await waits until three quarters of the partitions have committed the pass, so that a few cannot delay the others. It
// returns false if that takes too long.
func (r *round) await() (committed bool) {
	if r.done == nil {
		r.done, r.timer = make(chan struct{}, 1), time.NewTimer(0)
	}
	for len(r.waiters) < len(r.batches) {
		r.waiters = append(r.waiters, &broker.Waiter{Wake: r.count})
	}
	select {
	case <-r.done: // of a round that had timed out
	default:
	}
	r.missing.Store(int64(len(r.batches) - len(r.batches)/4))
	for i, b := range r.batches {
		parked, err := b.part.AwaitDurable(r.waiters[i], b.outcomes[len(b.outcomes)-1].Index)
		if !parked || err != nil {
			r.count()
		}
	}
	r.timer.Reset(min(time.Duration(len(r.batches))*roundPatience, maxRoundPatience))
	select {
	case <-r.done:
		committed, r.late = true, 0
	case <-r.timer.C:
		r.late++
	}
	r.timer.Stop()
	if r.late == maxLateRounds {
		r.late, r.restUntil = 0, time.Now().Add(roundRest)
	}
	for i, b := range r.batches {
		b.part.LeaveDurable(r.waiters[i]) // a late Wake can only shorten the next round
	}
	return committed
}

// count notes one commit.
func (r *round) count() {
	if r.missing.Add(-1) != 0 {
		return
	}
	select {
	case r.done <- struct{}{}:
	default:
	}
}
