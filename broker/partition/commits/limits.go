package commits

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/health"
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

// Count is the number of groups that count against MaxGroups.
func (c *Groups) Count() int { return c.table.Len() }

// Refuses reports whether a group is new to a partition that has MaxGroups.
func (c *Groups) Refuses(group string) bool {
	return c.Count() >= MaxGroups && c.table.Find(group) == nil
}

// NoteLimit makes it visible to operators that a group was refused at a limit, since only the client gets the error. If
// err is such a refusal, it is remembered for the health report and logged, though not each time. Other errors are
// ignored.
func (n *Node) NoteLimit(group string, err error) {
	e, ok := errors.AsType[*protocol.Error](err)
	if !ok || e.Code != protocol.Quota && e.Code != protocol.TooLarge {
		return
	}
	if n.note(e.Setting, n.Clock.Steady()) {
		n.Log.Warn("a consumer group has reached a limit", "group", group, "error", err)
	}
}

// note records a refusal at a limit and reports whether to log it, which happens at most once in groupLimitQuiet for
// each limit.
func (n *Node) note(limit string, now int64) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if at, ok := n.logged[limit]; ok && time.Duration(now-at) < groupLimitQuiet {
		return false
	}
	if n.logged == nil {
		n.logged = make(map[string]int64)
	}
	n.logged[limit] = now
	return true
}

// Warnings returns a health warning for each limit at which a consumer group was refused within groupLimitMemory. The
// warnings name no group, because anybody may read /healthz.
func (n *Node) Warnings() (list []health.Warning) {
	now := n.Clock.Steady()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, limit := range slices.Sorted(maps.Keys(n.logged)) {
		if age := time.Duration(now - n.logged[limit]); age < groupLimitMemory {
			text := fmt.Sprintf("a consumer group was refused at the limit %q %s ago", limit, age.Round(time.Second))
			list = append(list, health.Warning{Text: text, Advice: "the broker's log names the group"})
		}
	}
	return list
}

// refused prepares the error of a refused request for the client by adding the topic and partition. If the group has
// reached a limit, it also reports that to operators; see NoteLimit.
func (c *Commits) refused(group string, err error) error {
	err = c.log.At(err)
	if c.node != nil {
		c.node.NoteLimit(group, err)
	}
	return err
}
