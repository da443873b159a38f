package meta

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Guarantee: this limit holds, and does not block the work that frees it.
func TestANodeIsRemovedAtTheLimitOfNodes(t *testing.T) {
	s := clusterOf(t, 1, make([]string, MaxNodes)...)
	join := Command{AddNode: &AddNode{Node: Node{ID: MaxNodes + 1}}}
	require.ErrorIs(t, apply(t, s, join), protocol.Quota)
	startRemoval(t, s, 1, false, allUp)
	finishAll(t, s)
	require.NoError(t, apply(t, s, Command{ForgetNode: &ForgetNode{1}}))
	require.NoError(t, apply(t, s, join))
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestAQueueOfAClusterIsDeletedAtTheLimitOfItsTopic(t *testing.T) {
	s := threeNodes()
	require.NoError(t, apply(t, s, create(s, "a", 1, 1)))
	subscribe := func(name string) error {
		_, err := s.Apply(&Command{CreateSubscription: &CreateSubscription{Topic: 1, Spec: protocol.SubscriptionSpec{Name: name}}})
		return err
	}
	for i := range settingrules.MaxQueues {
		require.NoError(t, subscribe(strconv.Itoa(i)))
	}
	require.ErrorIs(t, subscribe("more"), protocol.Quota)
	require.NoError(t, apply(t, s, Command{DeleteSubscription: &DeleteSubscription{Topic: 1, Generation: 1}}))
	require.NoError(t, subscribe("more"))
}
