package partition

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/health"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// GroupsAdvice says how to make room for consumer groups.
	GroupsAdvice = "delete unused groups with millrace groups rm, or set groups.expiry"

	groupLimitQuiet  = 10 * time.Second // between two log lines about one limit
	groupLimitMemory = 10 * time.Minute // for which health reports a refusal
)

// TooManyGroups returns the error of a partition that has no room for another group.
func TooManyGroups() *protocol.Error {
	return &protocol.Error{Code: protocol.Quota, Detail: "groups of the partition", Actual: MaxGroups + 1, Limit: MaxGroups, Setting: "groups", Hint: GroupsAdvice}
}

// GroupCount is the number of groups that count against MaxGroups.
func GroupCount(p *Partition) int { return p.commits.table.Len() }

// RefusesGroup reports whether a group is new to a partition that has MaxGroups.
func RefusesGroup(p *Partition, group string) bool {
	return GroupCount(p) >= MaxGroups && p.commits.table.Find(group) == nil
}

// groupLimits remembers which limits have refused a consumer group. Bounds: one entry for each limit.
type groupLimits struct {
	mu     sync.Mutex
	logged map[string]int64 // guarded by mu: steady time of the last log line, by the name of the limit
}

// NoteGroupLimit logs err and remembers it for health, if it says that a group has reached a limit.
func NoteGroupLimit(rt *Runtime, group string, err error) {
	e, ok := errors.AsType[*protocol.Error](err)
	if !ok || e.Code != protocol.Quota && e.Code != protocol.TooLarge {
		return
	}
	if rt.groupLimits.note(e.Setting, rt.Clock.Steady()) {
		rt.Log.Warn("a consumer group has reached a limit", "group", group, "error", err)
	}
}

// note reports whether a refusal is to be logged.
func (l *groupLimits) note(limit string, now int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if at, ok := l.logged[limit]; ok && time.Duration(now-at) < groupLimitQuiet {
		return false
	}
	if l.logged == nil {
		l.logged = make(map[string]int64)
	}
	l.logged[limit] = now
	return true
}

// GroupLimitWarnings describes the recent refusals. They name no group, because /healthz needs no right.
func GroupLimitWarnings(rt *Runtime) (list []health.Warning) {
	l, now := &rt.groupLimits, rt.Clock.Steady()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, limit := range slices.Sorted(maps.Keys(l.logged)) {
		if age := time.Duration(now - l.logged[limit]); age < groupLimitMemory {
			text := fmt.Sprintf("a consumer group was refused at the limit %q %s ago", limit, age.Round(time.Second))
			list = append(list, health.Warning{Text: text, Advice: "the broker's log names the group"})
		}
	}
	return list
}

// refused is NoteGroupLimit that returns err with the topic and partition.
func (c *Commits) refused(group string, err error) error {
	err = c.log.At(err)
	if c.rt != nil {
		NoteGroupLimit(c.rt, group, err)
	}
	return err
}
