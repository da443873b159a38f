package coordinator

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestExpiryKeepsACommitThatFollowsItsCheck(t *testing.T) {
	var c clock
	b := groupBroker(t, vfs.NewMem(), &c, 1)
	topic, err := b.Topic("t")
	require.NoError(t, err)
	p := topic.Partitions()[0]
	require.NoError(t, commit(p, "g", 0, 0))
	c.ns.Add(int64(time.Hour))
	require.True(t, b.idleFor("g", time.Minute))
	require.NoError(t, commit(p, "g", 0, 0))

	_, err = b.deleteIdle(t.Context(), "g", time.Minute)
	require.ErrorIs(t, err, protocol.Exists)
	leader := leaders{broker: b.Broker}
	_, err = leader.serve(t.Context(), &call{Verb: verbForget, Group: "g", Topic: "t", ID: topic.ID(), Partitions: []uint32{0}, MinIdle: time.Minute}, nil)
	require.ErrorIs(t, err, protocol.Exists)

	c.ns.Add(int64(time.Hour))
	partitions, err := b.deleteIdle(t.Context(), "g", time.Minute)
	require.NoError(t, err)
	require.Equal(t, 1, partitions)
}
