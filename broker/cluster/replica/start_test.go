package replica

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestARestartedReplicaShowsWhatWasCommittedWithoutALeader(t *testing.T) {
	script(t, 3, func(s *sim) {
		s.serving(1, nil).publish(10)
		s.drain(nil)
		s.goQuiet()
		n := s.nodes[2]
		n.stopReplica()
		n.startReplica()
		require.EqualValues(t, 1, n.g.Log().Visible().Offset)
	})
}

func TestALogThatEndsBeforeItsCommitIndexIsDamaged(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		publish(t, c.node(1).writer(0), 10)
		pass(time.Second)
		n := c.node(3)
		require.NoError(t, n.group(0).Stop())
		state, _ := n.state.load(partition(0))
		state.Commit++
		_, err := n.state.save(state, nil)
		require.NoError(t, err)

		g, err := n.Start(n.config(0))
		require.NoError(t, err)
		require.ErrorIs(t, g.Status().Err, ErrDamaged)
		require.True(t, g.Status().Stopped)
	})
}

func TestStartRefusesAWrongConfiguration(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		n := c.node(3)
		_, err := n.Start(n.config(0))
		require.ErrorContains(t, err, "already running")

		require.NoError(t, n.group(0).Stop())
		replaced := n.config(0)
		replaced.Self--
		_, err = n.Start(replaced)
		require.ErrorContains(t, err, "replica 12 was replaced by 13")

		twice := n.config(1)
		twice.Members = []meta.Replica{{ID: 13, Node: 3}, {ID: 14, Node: 3}}
		_, err = n.Start(twice)
		require.ErrorContains(t, err, "must be distinct")
	})
}

func TestReconfigureRefusesAWrongRequest(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		for name, voters := range map[string][]meta.Replica{
			"no voter":             nil,
			"an ID twice":          {{ID: 11, Node: 1}, {ID: 14, Node: 2}, {ID: 14, Node: 3}},
			"a node twice":         {{ID: 11, Node: 1}, {ID: 14, Node: 1}},
			"a replica that moves": {{ID: 11, Node: 1}, {ID: 12, Node: 3}},
		} {
			require.ErrorIs(t, c.node(1).group(0).Reconfigure(t.Context(), voters, nil), protocol.BadRequest, name)
		}
		require.ErrorIs(t, c.node(2).group(0).Reconfigure(t.Context(), threeMembers[:2], nil), protocol.NotLeader)
		require.Len(t, c.node(1).group(0).Status().Members, 3)
	})
}

func TestReadmitRestoresOnlyTheStateOfALogThatHasNone(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		n, self := c.node(3), meta.Replica{ID: 20, Node: 3}
		require.NoError(t, n.Readmit(partition(0), self, "p0"))
		require.EqualValues(t, 13, n.StoredID(partition(0)))
		require.NoError(t, n.Readmit(partition(1), self, "p1"))
		require.Zero(t, n.StoredID(partition(1)))
		require.NoError(t, vfs.MakeDir(n.mem, "p1"))
		require.NoError(t, n.Readmit(partition(1), self, "p1"))
		require.EqualValues(t, 20, n.StoredID(partition(1)))
	})
}

func TestASuspendedNodeStopsEveryReplicaThatIsNotTrusted(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		n := c.node(3)
		stopped := func(cfg GroupConfig) bool {
			g, err := n.Start(cfg)
			require.NoError(t, err)
			pass(time.Millisecond)
			return g.Status().Stopped
		}
		n.Suspend("its disk was rolled back")
		require.True(t, stopped(n.config(1)))
		require.ErrorContains(t, n.group(0).Status().Err, "rolled back")
		trusted := n.config(2)
		trusted.Trusted = true
		require.False(t, stopped(trusted))
		n.Resume()
		require.False(t, stopped(n.config(3)))
	})
}

func TestAReplicaThatCannotStartReportsWhy(t *testing.T) {
	script(t, 1, func(s *sim) {
		n := s.nodes[1]
		reports := n.reports()
		require.NoError(t, n.node.MarkLost(simGroup, 20, "its disk was rolled back"))
		_, err := n.node.Start(GroupConfig{ID: simGroup, Dir: "p", Self: 20})
		require.NoError(t, err)
		n.node.queue.pop().run()
		require.Len(t, *reports, 1)
		require.ErrorIs(t, (*reports)[0], ErrDamaged)
		require.ErrorContains(t, (*reports)[0], "rolled back")
	})
}
