package forward

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// electing is a cluster in which no partition has a leader.
type electing struct {
	Cluster
	metaLeader uint64
}

func (*electing) Leader(uint64, uint32) uint64 { return 0 }
func (c *electing) MetaLeader() uint64         { return c.metaLeader }

func TestListsWaitForTheElectionsAfterAQuorumReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := new(electing)
		topics := func() []Partition { return []Partition{{Topic: Topic{ID: 1, Partitions: 1}}} }
		r := &Router{cluster: c, outages: outages{since: map[partitionID]time.Time{}}}
		loseQuorum := func(d time.Duration) {
			c.metaLeader = 0
			r.leaderless(topics)
			time.Sleep(d)
			require.False(t, r.givenUp(1, 0))
			c.metaLeader = 1
		}
		loseQuorum(time.Minute)
		require.False(t, r.givenUp(1, 0))
		r.leaderless(topics)
		time.Sleep(Patience)
		require.True(t, r.givenUp(1, 0))
		loseQuorum(Patience / 2)
		require.True(t, r.givenUp(1, 0), "an ordinary failover adds no wait")
	})
}
