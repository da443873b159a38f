package group

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// Hooks are called in order, one at a time, on a goroutine that exists while calls are queued. They cannot be called
// from run: a hook may be slow, and may commit, which needs run to maintain the connection.

// queueHook queues one call of hook for each topic among the claims. afterHook advances the claims when the call
// returns.
func (m *Member) queueHook(hook func(string, []uint32), list []*claim) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range list {
		c.pendingHooks++
	}
	if hook == nil && !m.hooksRunning { // nothing to call, and no earlier hook that the claims must wait for
		m.afterHook(list)
		return
	}
	first := len(m.hookCalls) // only calls that are added here may be extended; earlier ones are for other events
	for _, c := range list {
		// Find the new call for this claim's topic. If there is none yet, IndexFunc returns -1 and one is added.
		i := first + slices.IndexFunc(m.hookCalls[first:], func(t hookCall) bool { return t.topic == c.topic })
		if i < first {
			i = len(m.hookCalls)
			m.hookCalls = append(m.hookCalls, hookCall{hook: hook, topic: c.topic})
		}
		m.hookCalls[i].partitions = append(m.hookCalls[i].partitions, c.partition)
		m.hookCalls[i].claims = append(m.hookCalls[i].claims, c)
	}
	if len(m.hookCalls) > 0 && !m.hooksRunning {
		m.hooksRunning = true
		go m.runHooks()
	}
}

// runHooks makes the queued hook calls, with no lock held, until none is left.
func (m *Member) runHooks() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for len(m.hookCalls) > 0 {
		t := m.hookCalls[0]
		m.hookCalls = slices.Delete(m.hookCalls, 0, 1)
		m.mu.Unlock()
		if t.hook != nil {
			t.hook(t.topic, t.partitions)
		}
		m.mu.Lock()
		m.afterHook(t.claims)
		concurrent.Wake(m.wake)
	}
	m.hooksRunning = false
	m.idle.Broadcast()
	concurrent.Wake(m.wake)
}

// afterHook advances claims whose hook has returned: held claims are subscribed to, and revoked ones start settling.
// The caller holds mu. A settling claim takes no new commits, so it enters that phase only after its Revoking hook,
// which may still commit.
func (m *Member) afterHook(list []*claim) {
	for _, c := range list {
		c.pendingHooks--
		c.announced = true
		if c.loadDue {
			concurrent.Wake(m.available)
		}
		switch {
		case c.phase == held && c.sub == 0 && m.sendConn != nil && !slices.Contains(m.toSubscribe, c):
			m.toSubscribe = append(m.toSubscribe, c)
		case c.phase == revoking && c.revokeQueued && c.pendingHooks == 0:
			c.phase = settling
		}
	}
}

// Announces reports whether the member is in that group and owns a partition whose Assigned hook has not returned.
func (m *Member) Announces(group, topic string, partition uint32) bool {
	return m.cfg.Group == group && m.unannounced(topic, partition) != nil
}

func (m *Member) unannounced(topic string, partition uint32) *claim {
	m.mu.Lock()
	defer m.mu.Unlock()
	if c := m.claims[topicPartition{topic, partition}]; c != nil && !c.announced {
		return c
	}
	return nil
}

// StartAt commits an offset in a partition whose Assigned hook has not returned, so that reading starts there. moved is
// false if it is too late for that.
//
// Errors: *CommitError.
func (m *Member) StartAt(ctx context.Context, topic string, partition uint32, offset uint64) (moved bool, err error) {
	c := m.unannounced(topic, partition)
	if c == nil {
		return false, nil
	}
	if err := c.commit(ctx, offset); err != nil {
		return false, err
	}
	return m.unannounced(topic, partition) == c, nil
}

// reportLosses queues the Lost hook for the claims in m.losses.
func (m *Member) reportLosses() {
	m.mu.Lock()
	losses := m.losses
	m.losses = nil
	m.mu.Unlock()
	m.queueHook(m.cfg.Lost, losses)
}
