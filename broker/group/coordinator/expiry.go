package coordinator

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// maxExpiryInterval is the longest time between two searches for expired groups.
const maxExpiryInterval = 10 * time.Minute

// expiry records since when each group has had no members, so that unused groups can be deleted. Bounds: the groups
// that existed at the last search.
type expiry struct {
	mu    sync.Mutex
	since map[string]int64 // guarded by mu: steady time
}

// age returns how long a group has had no members. The first call for a group starts that time.
func (e *expiry) age(name string, now int64) time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	if since, ok := e.since[name]; ok {
		return time.Duration(now - since)
	}
	if e.since == nil {
		e.since = make(map[string]int64)
	}
	e.since[name] = now
	return 0
}

// forget resets a group's age, because it has had members.
func (e *expiry) forget(name string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.since, name)
}

// keep forgets the ages of all groups that are not in names, which is sorted, so that deleted groups take no memory.
func (e *expiry) keep(names []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	maps.DeleteFunc(e.since, func(name string, _ int64) bool {
		_, found := slices.BinarySearch(names, name)
		return !found
	})
}

// runExpiry deletes groups that have been unused for the configured time, until Close. It searches ten times per that
// period, and at least every maxExpiryInterval. In a cluster only the node that coordinates the groups does so. A
// failure is reported to health.
func (s *Groups) runExpiry() {
	limit := s.broker.GroupExpiry()
	for limit > 0 && concurrent.Sleep(s.life, min(limit/10, maxExpiryInterval)) == nil {
		if s.coordinates() {
			s.broker.Runtime().Maintenance.Note(health.GroupExpiry, health.Place{}, s.expire(limit))
		}
	}
}

// expire deletes the groups that have had no member, and were not used in any partition, for limit. It logs its
// failures, and returns only the code of the last one, because the full error may name groups or topics.
func (s *Groups) expire(limit time.Duration) (failed error) {
	names, err := s.allNames()
	if err != nil {
		s.log.Warn("groups do not expire while a partition cannot be asked", "error", err)
		return protocol.AsError(err).Code
	}
	// Forget the idle times of groups that no longer exist.
	s.expiry.keep(names)
	for _, name := range names {
		if s.life.Err() != nil || !s.coordinates() {
			return nil
		}
		// Skip a group that has a coordinator now, had one too recently, or was used too recently in a partition.
		if s.find(name) != nil || s.expiry.age(name, s.broker.Steady()) < limit || !s.idleFor(name, limit) {
			continue
		}
		partitions, err := s.deleteIdle(s.life, name, limit)
		if err != nil {
			s.log.Warn("cannot delete an expired group", "group", name, "error", err)
			failed = protocol.AsError(err).Code
		} else if partitions > 0 {
			s.log.Info("group expired", "group", name, "partitions", partitions, "expiry", limit)
		}
	}
	return failed
}

// forgetIdle deletes a group's offsets from the given partitions of t, and returns how many of them knew the group.
// minIdle is 0 if a user has asked for the deletion. For an expiry, it is the time for which the group must have been
// unused. Each partition then checks that again under its lock, so that a commit that has just arrived is not lost.
func forgetIdle(ctx context.Context, t *broker.Topic, in []*broker.Partition, name string, minIdle time.Duration) (partitions int, err error) {
	if minIdle == 0 {
		return t.ForgetGroup(ctx, name, in)
	}
	for _, p := range in {
		if p.PartLog().Unavailable() != nil { // a later search finds the group there
			continue
		}
		known, err := p.Groups().Expire(ctx, name, minIdle)
		if err != nil {
			return partitions, err
		}
		if known {
			partitions++
		}
	}
	return partitions, nil
}

// allNames returns the sorted names of the groups that any partition knows.
func (s *Groups) allNames() (names []string, err error) {
	if s.leaders == nil {
		return s.broker.Runtime().Offsets.GroupsAfter("", math.MaxInt), nil
	}
	after := ""
	for {
		page, err := s.leaders.names(call{Verb: verbGroups, Group: after})
		// JSON alters a name that is not UTF-8, so a page can repeat earlier names. Dropping them ensures progress.
		page = slices.DeleteFunc(page, func(name string) bool { return name <= after })
		if err != nil || len(page) == 0 {
			return names, err
		}
		// Each leader returns only its first names, so the merged page can have gaps after MaxGroupItems of them.
		page = page[:min(len(page), protocol.MaxGroupItems)]
		names = append(names, page...)
		after = page[len(page)-1]
	}
}

// idleFor reports whether every partition of a group's topics confirms that the group was not used for limit.
func (s *Groups) idleFor(name string, limit time.Duration) bool {
	topics, err := s.topicsToDescribe(name, nil)
	if err != nil {
		return false
	}
	read := s.snapshot(name, topics...)
	return !slices.ContainsFunc(topics, func(t *broker.Topic) bool {
		return slices.ContainsFunc(read(t), func(s state) bool { return s.Idle < limit })
	})
}
