package group

import (
	"slices"

	"github.com/millrace-mq/millrace/client/internal/wire"
)

// Hooks are called in order, one at a time, on a goroutine that exists while calls are queued. They cannot be called
// from run: a hook may be slow, and may commit, which needs run to maintain the connection.

// queueHook queues one call of hook for each topic among the claims. afterHook advances the claims when the call
// returns.
func (m *Member) note(hook func(string, []uint32), list []*claim) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range list {
		c.notices++
	}
	if hook == nil && !m.telling {
		m.heard(list)
		return
	}
	first := len(m.notice)
	for _, c := range list {
		i := first + slices.IndexFunc(m.notice[first:], func(t told) bool { return t.topic == c.topic })
		if i < first {
			i = len(m.notice)
			m.notice = append(m.notice, told{hook: hook, topic: c.topic})
		}
		m.notice[i].partitions = append(m.notice[i].partitions, c.partition)
		m.notice[i].claims = append(m.notice[i].claims, c)
	}
	if len(m.notice) > 0 && !m.telling {
		m.telling = true
		go m.tell()
	}
}

// runHooks makes the queued hook calls, with no lock held, until none is left.
func (m *Member) tell() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for len(m.notice) > 0 {
		t := m.notice[0]
		m.notice = slices.Delete(m.notice, 0, 1)
		m.mu.Unlock()
		if t.hook != nil {
			t.hook(t.topic, t.partitions)
		}
		m.mu.Lock()
		m.heard(t.claims)
		wire.Signal(m.wake)
	}
	m.telling = false
	m.idle.Broadcast()
	wire.Signal(m.wake)
}

// afterHook advances claims whose hook has returned: held claims are subscribed to, and revoked ones start settling.
// The caller holds mu.
func (m *Member) heard(list []*claim) {
	for _, c := range list {
		c.notices--
		c.told = true
		switch {
		case c.phase == held && c.sub == 0 && m.line != nil && !slices.Contains(m.wanted, c):
			m.wanted = append(m.wanted, c)
		case c.phase == revoking && c.known && c.notices == 0:
			c.phase = settling
		}
	}
}

// reportLosses queues the Lost hook for the claims in m.losses.
func (m *Member) tellHooks() {
	m.mu.Lock()
	losses := m.losses
	m.losses = nil
	m.mu.Unlock()
	m.note(m.cfg.Lost, losses)
}
