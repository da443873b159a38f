package replica

import (
	"encoding/binary"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// script runs steps on a simulated group, and requires that no invariant breaks, during them or in the recovery.
func script(t *testing.T, size int, steps func(*sim)) {
	t.Helper()
	_, broken := simulate(t, 1, size, 0, steps)
	require.Empty(t, broken)
}

// exchange is drain without flushes and jobs. It returns the messages that were sent.
func (s *sim) exchange() (sent []message) {
	for busy := true; busy; {
		busy = false
		for _, n := range s.nodes {
			busy = n.run() || busy
		}
		for len(s.packets) > 0 {
			m, _, err := decodeMessage(s.packets[0].m.Head)
			must(err)
			sent = append(sent, m)
			s.deliver(0, false, false)
			busy = true
		}
	}
	return sent
}

// trimAll commits a few segments on the leader h, and removes all but the last of them.
func (s *sim) trimAll(h *simHost) {
	for range 4 {
		h.publish(3000)
		s.drain(nil)
	}
	h.append(control(controlTrim, binary.BigEndian.AppendUint64(nil, h.log.Visible().Offset)), true)
	s.drain(nil)
	h.catchUp()
	must(h.maintain())
	s.drain(nil)
}

// tell runs a node's group with one message, and returns the kinds of what it sends. Those messages are lost.
func (n *simNode) tell(m message, body []byte) (kinds []kind) {
	m.group, m.to = simGroup, n.replica
	n.node.Receive(m.node, m.appendTo(nil), body)
	return n.takeSent()
}

// takeSent runs a node with its flushes, and returns the kinds of what it sends. Those messages are lost.
func (n *simNode) takeSent() (kinds []kind) {
	for _, m := range n.takeMessages() {
		kinds = append(kinds, m.kind)
	}
	return kinds
}

// reports collects the errors that a node reports from now on.
func (n *simNode) reports() *[]error {
	var list []error
	n.node.cfg.OnError = func(err error) { list = append(list, err) }
	return &list
}

// goQuiet lets time pass until the replicas of the voters are quiet.
func (s *sim) goQuiet() {
	awake := func(n *simNode) bool { return n.g != nil && !n.g.timing.quiet }
	for i := 0; slices.ContainsFunc(s.nodes, awake); i++ {
		s.check(i < 100, 13, "the group does not go quiet")
		s.pass(1, nil)
	}
}
