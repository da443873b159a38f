package classic

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

const second = int64(time.Second)

func joining(protocols ...string) kafkawire.Joining {
	j := kafkawire.Joining{Type: "consumer", Session: time.Minute, Rebalance: 10 * time.Second}
	for _, name := range protocols {
		j.Protocols = append(j.Protocols, kafkawire.Protocol{Name: name})
	}
	return j
}

func (g *Group) save() { g.Saved(g.edits) }

// stable returns a group in generation 1 at one second. Its follower is static.
func stable(t *testing.T) (g *Group, leader, follower kafkawire.Caller) {
	g = New(0, meta.Roster{})
	leader, follower = kafkawire.Caller{Member: 1, Generation: 1}, kafkawire.Caller{Member: 2, Instance: "two", Generation: 1}
	g.Join(0, leader, joining("x", "a"))
	g.Join(0, follower, joining("a"))
	g.Tick(second)
	require.Equal(t, kafkawire.Pending, g.AwaitJoin(second, leader).Outcome, "the roster is not durable")
	g.save()
	require.Equal(t, "a", g.AwaitJoin(second, leader).Protocol)
	require.Equal(t, kafkawire.Rebalancing, g.BeginCommit(second, leader))
	require.Equal(t, kafkawire.Pending, g.Sync(second, follower, nil).Outcome)
	g.Sync(second, leader, map[uint64]kafkawire.MemberAssignment{2: {Assignment: []byte("work")}})
	return g, leader, follower
}

func TestNextGenerationWaitsForCommitsAndNativeMembers(t *testing.T) {
	g, leader, follower := stable(t)
	require.Equal(t, kafkawire.OK, g.BeginCommit(second, follower))
	g.Block(second, true)
	g.Remove(second, follower)
	g.Join(second, leader, joining("a"))
	g.Tick(20 * second)
	require.Equal(t, kafkawire.Preparing, g.Status().State)
	g.Block(20*second, false)
	g.save()
	require.Equal(t, kafkawire.Pending, g.AwaitJoin(20*second, leader).Outcome)
	g.EndCommit()
	require.EqualValues(t, 2, g.AwaitJoin(20*second, leader).Generation)
	require.Equal(t, kafkawire.OldGeneration, g.BeginCommit(20*second, leader))
}

func TestMembersThatHoldUpARebalanceAreRemoved(t *testing.T) {
	g, leader, follower := stable(t)
	third := kafkawire.Caller{Member: 3}
	g.Join(second, third, joining("a"))
	require.Equal(t, kafkawire.Rebalancing, g.Heartbeat(10*second, leader))
	require.Equal(t, 11*second, g.Next())
	g.Tick(11 * second)
	g.save()
	require.Equal(t, kafkawire.UnknownMember, g.Heartbeat(11*second, leader))
	require.Len(t, g.AwaitJoin(11*second, third).Members, 2, "the static member stays")
	g.Tick(21 * second)
	require.Equal(t, kafkawire.UnknownMember, g.Heartbeat(21*second, third), "it led and did not assign")
	g.Tick(61 * second)
	g.save()
	require.Equal(t, kafkawire.UnknownMember, g.Heartbeat(61*second, follower))
	require.True(t, g.Idle())
}

func TestRestartedStaticMemberKeepsItsShareAndFencesItsPredecessor(t *testing.T) {
	g, leader, follower := stable(t)
	next, j := kafkawire.Caller{Member: 9, Instance: "two", Generation: 1}, joining("a")
	j.Restarts = true
	g.Join(second, next, j)
	require.True(t, g.Unsaved())
	require.Equal(t, "work", string(g.Sync(second, next, nil).Assignment))
	require.Equal(t, kafkawire.OK, g.Heartbeat(second, leader))
	require.Equal(t, kafkawire.FencedInstance, g.BeginCommit(second, follower))
	require.Equal(t, kafkawire.FencedInstance, g.Remove(second, follower))
	require.Equal(t, kafkawire.FencedInstance, g.Join(second, follower, joining("a")))
}

func TestRefusedJoinsLeaveTheGroupStable(t *testing.T) {
	g, _, _ := stable(t)
	other, large := joining("a"), joining("a")
	other.Type, large.Protocols[0].Metadata = "connect", make([]byte, MaxBytes)
	third := kafkawire.Caller{Member: 3}
	require.Equal(t, kafkawire.Inconsistent, g.Join(second, third, joining("x")))
	require.Equal(t, kafkawire.Inconsistent, g.Join(second, third, other))
	require.Equal(t, kafkawire.Full, g.Join(second, third, large))
	require.Equal(t, kafkawire.Stable, g.Status().State)
}

func TestRestoredMembersGetTimeToReconnect(t *testing.T) {
	g := New(0, meta.Roster{Type: "consumer", Generation: 4, Members: []meta.RosterMember{{ID: 1, Session: 10 * time.Second, Rebalance: time.Minute}}})
	g.Join(0, kafkawire.Caller{Member: 2}, joining("a"))
	g.Tick(19 * second)
	require.Equal(t, kafkawire.Preparing, g.Status().State)
	g.Tick(20 * second)
	require.EqualValues(t, 5, g.Status().Generation)
}
