//go:build !skiplong

package server

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
)

func resumedServer() *Server {
	s := &Server{}
	s.suspension.Tick(time.Now().Add(-time.Minute))
	return s
}

// A scope describes what its own request would remove, and so would not limit another.
func TestABindingServesOnlyItsOwnOpcode(t *testing.T) {
	table, now := &bindings{byHandle: map[uint32]bound{}}, time.Now()
	trim := &binding.Scope{Opcode: protocol.OpTopicTrim}
	takeAs := func(op protocol.Opcode) (*binding.Scope, error) {
		handle, err := table.add(trim, now)
		require.NoError(t, err)
		return table.take(handle, op, now)
	}
	_, err := takeAs(protocol.OpTopicDelete)
	require.ErrorIs(t, err, protocol.UnknownHandle)
	scope, err := takeAs(protocol.OpTopicTrim)
	require.NoError(t, err)
	require.Same(t, trim, scope)
}

// Any other refusal would become the status of one partition, which no client retries.
func TestResumedLeaderMakesTheForwardingNodeRetry(t *testing.T) {
	_, err := resumedServer().runExecution(t.Context(), &forward.Execution{Opcode: protocol.OpSubscriptionPurge})
	require.ErrorContains(t, err, "resumed from a pause")
	require.True(t, leadercall.NotSent(err))
}

// The client has repeated such a change at another node, and may have made newer ones since.
func TestResumedServerRefusesChangesThatCanUndoNewerOnes(t *testing.T) {
	resumed, running := &conn{server: resumedServer()}, &conn{server: &Server{}}
	for _, op := range []protocol.Opcode{
		protocol.OpUserPut, protocol.OpUserDelete, protocol.OpTokenPut,
		protocol.OpUserDefine, protocol.OpScramPut, protocol.OpRuleChange,
		protocol.OpSchemaPut, protocol.OpCronPut, protocol.OpCronDeclare, protocol.OpCronPause,
		protocol.OpSubscriptionPause, protocol.OpSubscriptionResume, protocol.OpSubscriptionLabel,
	} {
		require.ErrorIs(t, resumed.admitChange(&request{opcode: op}), protocol.Throttled, "%v", op)
		require.NoError(t, running.admitChange(&request{opcode: op}), "%v", op)
	}
	require.NoError(t, resumed.admitChange(&request{opcode: protocol.OpRuleList}))
	_, err := resumed.server.runExecution(t.Context(), &forward.Execution{Opcode: protocol.OpCronPut})
	require.ErrorContains(t, err, "resumed from a pause")
}

func TestResumedServerRefusesOnlyCommitsWithoutAnEpoch(t *testing.T) {
	c := &conn{server: resumedServer()}
	commit := protocol.Commit{Group: "g", Items: []protocol.GroupStart{{Committed: 3}}}
	r := &request{opcode: protocol.OpCommit, args: commit.AppendTo(nil)}
	require.NoError(t, c.admitChange(r))
	require.NoError(t, c.admitCommit(true))
	_, err := doCommit(c, r)
	require.ErrorIs(t, err, protocol.Throttled)

	c.cluster = &clusterConn{forwarded: true}
	_, err = doCommit(c, r)
	require.True(t, leadercall.NotSent(err))
}
