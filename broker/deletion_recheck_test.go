package broker

import (
	"bytes"
	"encoding/json"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/txn"
)

// A leader that takes over between the first round and the mark has no hold, and can decide a transaction.
func TestDeletionAsksTheLeadersAgainAfterMarkingTheTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newScriptedCluster(t)
		c.create("source")
		follower := c.nodes[1]
		source, err := follower.Topic("source")
		require.NoError(t, err)
		require.NoError(t, source.markRelaying())
		c.intercept(func(request []byte, serve func() ([]byte, error)) ([]byte, error) {
			if source.meta.Load().Deleting && bytes.Contains(request, []byte(opOwnerEpoch)) {
				return json.Marshal(leaderReply{Waiting: &txn.Target{Topic: "target"}})
			}
			return serve()
		})
		require.ErrorContains(t, follower.Delete("source"), "have not reached target/0; the deletion has begun")
		c.intercept(nil)
		require.NoError(t, follower.Delete("source"), "the topic is still there")
	})
}
