package forward

import (
	"context"
	"maps"
	"math"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// outageScan is the least time between two searches for partitions without a leader.
const outageScan = 200 * time.Millisecond

type partitionID struct {
	topic  uint64
	number uint32
}

// outages remembers since when partitions have had no leader. A read that can answer without a partition waits for an
// election, but not again and again for a partition that stays down.
//
// Bounds: one entry for each partition.
type outages struct {
	mu    sync.Mutex
	since map[partitionID]time.Time
	alone time.Time // since when the node has had no metadata leader; zero = it has one
}

// noteQuorum records whether this node has a metadata leader. When one returns after at least Patience, as after a
// restart of the cluster, it forgets since when partitions have lacked leaders. They could not hold elections meanwhile
// either, so requests should wait for them again. mu is held.
func (o *outages) noteQuorum(has bool) {
	switch {
	case !has && o.alone.IsZero():
		o.alone = time.Now()
	case has && !o.alone.IsZero():
		if time.Since(o.alone) >= Patience {
			clear(o.since)
		}
		o.alone = time.Time{}
	}
}

// WatchLeaders keeps the record of since when each partition has had no leader, until ctx ends. givenUp uses that
// record, so that requests do not wait again and again for a partition that stays down.
func (r *Router) WatchLeaders(ctx context.Context) {
	for {
		changed := r.cluster.Changed()
		current := r.leaderless(r.allLeaderless)
		r.outages.mu.Lock()
		maps.DeleteFunc(r.outages.since, func(id partitionID, _ time.Time) bool { return current[id].IsZero() })
		r.outages.mu.Unlock()
		if concurrent.Sleep(ctx, outageScan) != nil {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

func (r *Router) allLeaderless() []Partition { return r.cluster.Leaderless(math.MaxInt) }

// leaderless returns the partitions that find reports without a leader, each with the time since when. A partition that
// is seen without a leader for the first time is entered in r.outages with the present time.
func (r *Router) leaderless(find func() []Partition) map[partitionID]time.Time {
	found, o := map[partitionID]time.Time{}, &r.outages
	o.mu.Lock()
	defer o.mu.Unlock()
	o.noteQuorum(r.cluster.MetaLeader() != 0)
	for _, p := range find() {
		id := partitionID{p.Topic.ID, p.Number}
		if o.since[id].IsZero() {
			o.since[id] = time.Now()
		}
		found[id] = o.since[id]
	}
	return found
}

// givenUp reports whether a partition has had no leader for Patience, so that a read which can do without it should no
// longer wait. A node without a metadata leader gives up no partition, because that node may be the one that is cut
// off.
func (r *Router) givenUp(topic uint64, partition uint32) bool {
	if r.cluster.Leader(topic, partition) != 0 || r.cluster.MetaLeader() == 0 {
		return false
	}
	r.outages.mu.Lock()
	defer r.outages.mu.Unlock()
	r.outages.noteQuorum(true)
	since, down := r.outages.since[partitionID{topic, partition}]
	return down && time.Since(since) >= Patience
}

// unavailable executes UNAVAILABLE, which lists the partitions without a leader. It first gives each of them Patience
// since it lost its leader, so that a normal election is not reported as an outage.
func (q *request) unavailable() (Result, error) {
	find := q.allLeaderless
	if len(q.Key) > 0 {
		find = q.leaderlessOfTopic
	}
	for id, since := range q.leaderless(find) {
		for q.cluster.Leader(id.topic, id.number) == 0 && time.Since(since) < Patience {
			if !leadercall.Wait(q.ctx, q.cluster.Changed()) {
				return Result{}, q.ctx.Err()
			}
		}
	}
	return q.local()
}

// leaderlessOfTopic returns the partitions of the request's topic that have no leader. An unknown topic has none.
func (q *request) leaderlessOfTopic() (found []Partition) {
	t, err := q.topic()
	if err != nil {
		return nil
	}
	for n := range t.Partitions {
		if q.cluster.Leader(t.ID, n) == 0 {
			found = append(found, Partition{t, n})
		}
	}
	return found
}

// partially returns the handler for the partial variant of the request op, which leaves out the partitions that have
// long had no leader. merge is the handler of op. The leaders are sent op itself, because those of every release know
// it.
func partially(op protocol.Opcode, merge func(*request) (Result, error)) func(*request) (Result, error) {
	return func(q *request) (Result, error) {
		q = q.as(op, q.Args)
		q.partial = true
		return merge(q)
	}
}
