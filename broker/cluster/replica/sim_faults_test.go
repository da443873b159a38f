package replica

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/cryptotest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const simSegment = "p/00000000000000000000-0.wal"

var errInjected = errors.New("injected failure")

// ledGroup returns a simulated group that node 1 serves, and its host. Unlike script it ends without a recovery, so a
// test may leave damage behind. configure applies to every replica.
func ledGroup(t *testing.T, size int, configure ...func(*GroupConfig)) (*sim, *simHost) {
	cryptotest.SetGlobalRandom(t, 1) // Raft's election timeouts
	s := newSim(1, size, 0)
	t.Cleanup(s.close)
	for _, n := range s.nodes {
		n.configure = func(cfg *GroupConfig) {
			cfg.OnCommit = nil
			for _, f := range configure {
				f(cfg)
			}
		}
	}
	s.boot()
	return s, s.serving(1, nil)
}

// commit publishes messages of 100 bytes, lets the followers learn of their commit, and returns the last index.
func (s *sim) commit(h *simHost, messages int) uint64 {
	for range messages {
		h.publish(100)
		s.drain(nil)
	}
	s.pass(2*heartbeatTicks, nil)
	return h.life.g.last
}

// compactAll commits a few segments on the leader h, and compacts all but the last of them.
func (s *sim) compactAll(h *simHost) {
	for range 4 {
		h.publish(3000)
		s.drain(nil)
	}
	s.pass(1, nil)
	h.catchUp()
	must(h.maintain())
	_, err := h.log.Compact(context.Background(), storage.CompactOptions{Pin: h.state.Index + 1, MapBytes: 4 << 10})
	h.done(err)
	s.drain(nil)
}

// until lets ticks pass until done holds.
func (s *sim) until(t *testing.T, hold func(*packet, message) bool, done func() bool) {
	t.Helper()
	for i := 0; !done(); i++ {
		require.Less(t, i, 2*quietTicks, "the condition never holds")
		s.pass(1, hold)
	}
}

// replace gives a node a new replica in place of its own, which the leader has yet to add.
func (s *sim) replace(n *simNode, id uint64) {
	s.want = s.want.without(meta.Replica{ID: n.replica, Node: n.id})
	s.want.Voters, s.moved = append(s.want.Voters, meta.Replica{ID: id, Node: n.id}), true
	n.stopReplica()
	n.replica, n.members, n.applicable, n.start = id, nil, 0, 0
	n.startReplica()
}

// reconfigureTo asks the leader on node 1 for a membership, and returns the channel of the result.
func (s *sim) reconfigureTo(ctx context.Context, want membership) <-chan error {
	g, result := s.nodes[0].g, make(chan error, 1)
	s.moved = true
	g.post(func() { g.setGoal(ctx, want, result) })
	return result
}

// answer returns a result that must have been sent already.
func answer(t *testing.T, result <-chan error) error {
	t.Helper()
	require.Len(t, result, 1, "no result yet")
	return <-result
}

// do runs f on the worker of a node's group, and no other node.
func (n *simNode) do(f func()) {
	n.g.post(f)
	n.run()
}

func (n *simNode) restartReplica() {
	n.stopReplica()
	n.startReplica()
}

// takeMessages is takeSent with the whole heads of the messages.
func (n *simNode) takeMessages() (sent []message) {
	for n.run() {
		n.flushLog()
		n.flushState()
	}
	for len(n.s.packets) > 0 {
		m, _, err := decodeMessage(n.s.packets[0].m.Head)
		must(err)
		sent = append(sent, m)
		n.s.deliver(0, false, true)
	}
	return sent
}

// fail makes one kind of operation fail on the files whose names have a prefix.
func (n *simNode) fail(kind vfs.OpKind, prefix string, err error) {
	n.sick, n.damaged = true, true
	n.diskFault = func(op vfs.Op) error {
		if op.Kind == kind && strings.HasPrefix(op.Name, prefix) {
			return err
		}
		return nil
	}
}

// failures collects the errors for which a node asks for a restart from now on.
func (n *simNode) failures() *[]error {
	var list []error
	n.node.cfg.OnFail = func(err error) { list = append(list, err) }
	return &list
}

// damageFrames overwrites a part of some frames in the first segment.
func (n *simNode) damageFrames(t *testing.T, indexes ...uint64) {
	n.damaged = true
	var positions []int64
	for _, index := range indexes {
		section, _, err := n.g.replica.Range(index, index, 1)
		require.NoError(t, err)
		positions = append(positions, section.Pos()+protocol.HeaderSize+8)
		section.Release()
	}
	for _, pos := range positions {
		overwrite(t, n.mem, simSegment, pos)
	}
}

// damageCheckpoints overwrites a part of every checkpoint.
func (n *simNode) damageCheckpoints(t *testing.T) {
	n.damaged = true
	indexes, err := checkpointfile.List(vfs.Folder(n.mem, "p"))
	require.NoError(t, err)
	require.NotEmpty(t, indexes)
	for _, index := range indexes {
		overwrite(t, n.mem, "p/"+checkpointfile.Name(index), 30)
	}
}

// ofKind returns a filter for the messages of some kinds.
func ofKind(kinds ...kind) func(*packet, message) bool {
	return func(_ *packet, m message) bool { return slices.Contains(kinds, m.kind) }
}

// framesTo returns a filter for the appends to some nodes.
func framesTo(nodes ...meta.NodeID) func(*packet, message) bool {
	return func(p *packet, m message) bool { return m.kind == kindAppend && slices.Contains(nodes, p.to) }
}
