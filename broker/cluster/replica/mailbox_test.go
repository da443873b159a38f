package replica

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

// idleMailbox returns a node whose only group, replica 12 of simGroup, is never run.
func idleMailbox() (*Node, *Group) {
	n := &Node{}
	n.inbox.freed.L = &n.inbox.mu
	g := &Group{n: n, self: 12, scheduled: true}
	n.groups = map[meta.PartitionID]*Group{simGroup: g}
	return n, g
}

func headOf(k kind) []byte {
	m := message{group: simGroup, kind: k, term: 2, from: 11, to: 12}
	return m.appendTo(nil)
}

func TestOnlyFramesWaitWhileTooManyBytesWereReceived(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, g := idleMailbox()
		body := make([]byte, 2*inlineBytes)
		n.inbox.take(maxReceived, false)
		n.Receive(1, headOf(kindAppend), body)

		go n.Receive(1, headOf(kindAppend), body)
		synctest.Wait()
		require.Len(t, g.mail.messages, 1)
		n.Receive(1, headOf(kindSnapshot), []byte("members"))
		require.Len(t, g.mail.messages, 2)

		first, second := g.mail.messages[0], g.mail.messages[1]
		n.discard(&first)
		n.discard(&second)
		synctest.Wait()
		require.Len(t, g.mail.messages, 3)
		require.Equal(t, maxReceived+len(body), n.inbox.used)
	})
}

func TestAMessageThatIsDroppedHoldsNoMemory(t *testing.T) {
	for name, prepare := range map[string]func(*Group){
		"full mailbox":  func(g *Group) { g.mail.messages = make([]message, maxMailbox) },
		"stopped group": func(g *Group) { g.finished = true },
	} {
		t.Run(name, func(t *testing.T) {
			n, g := idleMailbox()
			prepare(g)
			waiting := len(g.mail.messages)
			n.Receive(1, headOf(kindAppend), []byte("frames"))
			require.Len(t, g.mail.messages, waiting)
			require.Zero(t, n.inbox.used)
			require.EqualValues(t, 1, n.Stats().DroppedMessages)
		})
	}
}

func TestHandledMessagesHoldNoMemory(t *testing.T) {
	s, broken := simulate(t, 1, 3, 0, randomSteps)
	require.Empty(t, broken)
	for _, n := range s.nodes {
		require.Zero(t, n.node.inbox.used, "node %d", n.id)
	}
}

func TestAnInvalidMessageIsReportedAndOneForAnotherReplicaIsIgnored(t *testing.T) {
	n, g := idleMailbox()
	reports := 0
	n.cfg = Config{OnError: func(error) { reports++ }, NodeName: func(meta.NodeID) string { return "one" }}
	for _, m := range []message{
		{kind: kinds, term: 2, from: 11, to: 12},
		{kind: kindHello, from: 11, to: 12},
		{kind: kindHello, term: 2, from: 12, to: 12},
		{kind: kindHello, term: 2, from: 11, to: 13}, // valid, but for a replica that this one has replaced
	} {
		m.group = simGroup
		n.Receive(1, m.appendTo(nil), nil)
	}
	n.Receive(1, headOf(kindHello)[:headSize-1], nil)
	require.Empty(t, g.mail.messages)
	require.Equal(t, 4, reports)
	require.EqualValues(t, 4, n.Stats().DroppedMessages)
}

func TestAFrameLargerThanThePoolsIsReceived(t *testing.T) {
	n, g := idleMailbox()
	n.Receive(1, headOf(kindAppend), make([]byte, 1<<len(bufferPools)))
	require.Len(t, g.mail.messages[0].body.b, 1<<len(bufferPools))
	n.discard(&g.mail.messages[0])
}
