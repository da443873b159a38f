package server_test

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// ledPartitions is how many partitions of each topic a loopLeader leads.
const ledPartitions = 6

// loopLeader is a node with one publish loop. It leads partitions of t, which has three replicas, and of solo, which has
// one and so commits even while the node is isolated. Another node leads the last partition of t.
type loopLeader struct {
	*clustertest.Node
	t       *testing.T
	cluster *clustertest.Cluster
	check   atomic.Pointer[obstacle] // blocks the check of a run
	blocker *publisher
}

func withLoopLeader(t *testing.T, test func(*testing.T, *loopLeader)) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	testenv.Run(t, func(t *testing.T) {
		l := &loopLeader{t: t}
		l.check.Store(newObstacle())
		l.cluster = clustertest.Start(t, clustertest.Options{Server: func(o *server.Options) {
			o.Refuse = func(string) error {
				l.check.Load().pass()
				return nil
			}
		}})
		l.Node = l.cluster.Nodes[0]
		joinNode(t, l.Node).create("solo", partitions(3*ledPartitions), protocol.Setting{ID: protocol.SettingReplicas, Value: 1})
		lead(t, l.cluster, append(make([]int, ledPartitions), 1)...)
		l.blocker = l.publisher("solo", 1)
		test(t, l)
	})
}

// publisher returns a connection in the loop, for n of the topic's partitions that the node leads.
func (l *loopLeader) publisher(topic string, n int) *publisher {
	u := &publisher{peer: joinNode(l.t, l.Node)}
	for i := uint32(0); len(u.handles) < n; i++ {
		if l.cluster.Leader(topic, i) == l.Node {
			u.handles = append(u.handles, u.open(topic, i).Handle)
		}
	}
	l.join(u)
	return u
}

// join publishes until the loop has served u.
func (l *loopLeader) join(u *publisher) {
	for i, before := 0, nodeStat(l.Node, "loop_runs"); nodeStat(l.Node, "loop_runs") == before; i++ {
		require.Less(l.t, i, 20, "the loop does not take the connection")
		u.post()
		u.requireAcks(protocol.OK)
		synctest.Wait()
	}
}

// answered returns how many runs the loop has finished with after the writes, which it reads in one pass. No time
// passes meanwhile.
func (l *loopLeader) answered(writes ...func()) int {
	synctest.Wait() // the previous pass may still be counting its runs
	before, o := nodeStat(l.Node, "loop_runs"), newObstacle()
	l.check.Store(o)
	o.hold(l.blocker.post)
	for _, write := range writes {
		write()
	}
	o.release()
	synctest.Wait()
	return int(nodeStat(l.Node, "loop_runs")-before) - 1
}

func TestRunsThatArriveDuringACommitWaitShareOneAppend(t *testing.T) {
	withLoopLeader(t, func(t *testing.T, l *loopLeader) {
		a, b := l.publisher("t", ledPartitions), l.publisher("t", ledPartitions)
		l.Isolate()
		require.Zero(t, l.answered(a.post, b.post))
		appends := nodeStat(l.Node, "appends")
		for _, u := range []*publisher{a, b} {
			u.post()
			synctest.Wait()
		}
		l.cluster.Heal()
		for _, u := range []*publisher{a, a, b, b} {
			u.requireAcks(protocol.OK)
		}
		require.EqualValues(t, ledPartitions, nodeStat(l.Node, "appends")-appends)
	})
}

func TestADeposedLeaderAnswersNoRunOfACommitWait(t *testing.T) {
	withLoopLeader(t, func(t *testing.T, l *loopLeader) {
		a, b := l.publisher("t", ledPartitions), l.publisher("t", ledPartitions)
		l.Isolate()
		require.Zero(t, l.answered(a.post, b.post))
		a.eof()
		b.eof()
	})
}

func TestRunsKeepTheirOrderBetweenCommitWaitsReadersAndForwarding(t *testing.T) {
	withLoopLeader(t, func(t *testing.T, l *loopLeader) {
		var all []*publisher
		for range 6 {
			u := l.publisher("t", ledPartitions)
			u.handles = append(u.handles, u.open("t", ledPartitions).Handle)
			all = append(all, u)
		}
		before := nodeStat(l.Node, "loop_runs")
		var producers sync.WaitGroup
		for i, u := range all {
			producers.Go(func() { u.changePaths(uint64(i + 1)) })
		}
		producers.Wait()
		require.Greater(t, nodeStat(l.Node, "loop_runs"), before)
	})
}

func TestALightLoadHasNoCommitWaits(t *testing.T) {
	for name, widths := range map[string][]int{"one connection": {6}, "few partitions": {2, 4}} {
		t.Run(name, func(t *testing.T) {
			withLoopLeader(t, func(t *testing.T, l *loopLeader) {
				var writes []func()
				for _, n := range widths {
					writes = append(writes, l.publisher("t", n).post)
				}
				l.Isolate()
				require.Equal(t, 6, l.answered(writes...))
			})
		})
	}
}

func TestAnIncompleteRunStartsNoCommitWait(t *testing.T) {
	withLoopLeader(t, func(t *testing.T, l *loopLeader) {
		whole, slow := l.publisher("t", ledPartitions), l.publisher("t", 1)
		l.Isolate()
		firstBytes := func() { slow.write(run(protocol.LevelTopic, slow.handles[0], 1, batch("v"))[:protocol.HeaderSize/2]) }
		require.Equal(t, ledPartitions, l.answered(whole.post, firstBytes))
	})
}

func TestACommitWaitDoesNotWaitForAPartitionWithoutAQuorum(t *testing.T) {
	withLoopLeader(t, func(t *testing.T, l *loopLeader) {
		stuck, healthy := l.publisher("t", 1), l.publisher("solo", ledPartitions)
		l.Isolate()
		require.Equal(t, 1+ledPartitions, l.answered(stuck.post, healthy.post))
		healthy.requireAcks(protocol.OK)
		stuck.requirePong()
	})
}

func TestManyPartitionsWithoutAQuorumDelayOnlyOnePass(t *testing.T) {
	withLoopLeader(t, func(t *testing.T, l *loopLeader) {
		stuck, healthy := l.publisher("t", ledPartitions), l.publisher("solo", ledPartitions)
		l.Isolate()
		require.Zero(t, l.answered(stuck.post, healthy.post))
		healthy.requireAcks(protocol.OK)
		require.Equal(t, 2*ledPartitions, l.answered(stuck.post, healthy.post))
		healthy.requireAcks(protocol.OK)
		stuck.requirePong()
	})
}

func TestCommitWaitsBackOffWhileCommitsAreSlow(t *testing.T) {
	withLoopLeader(t, func(t *testing.T, l *loopLeader) {
		a, b := l.publisher("t", ledPartitions), l.publisher("t", ledPartitions)
		waitsForSlowCommit := func() bool {
			l.Isolate()
			waits := l.answered(a.post, b.post) == 0
			testenv.Sleep(30 * time.Millisecond)
			l.cluster.Heal()
			a.requireAcks(protocol.OK)
			b.requireAcks(protocol.OK)
			return waits
		}
		for range 8 {
			require.True(t, waitsForSlowCommit())
		}
		require.False(t, waitsForSlowCommit())
		testenv.Sleep(time.Second)
		require.True(t, waitsForSlowCommit())
	})
}

func TestAnUnconfirmedRefusalDelaysOnlyItsConnection(t *testing.T) {
	withLoopLeader(t, func(t *testing.T, l *loopLeader) {
		refused, healthy := l.publisher("t", 1), l.publisher("solo", 1)
		refused.write(run(protocol.LevelTopic, refused.handles[0], 1, numbered(0, 0, "first")))
		refused.requireAcks(protocol.OK)
		l.Isolate()
		l.answered(func() { refused.write(run(protocol.LevelTopic, refused.handles[0], 2, numbered(0, 9, "gap"))) }, healthy.post)
		healthy.requireAcks(protocol.OK)
		l.join(healthy)
		l.cluster.Heal()
		refused.requireAcks(protocol.OutOfSequence)
	})
}

func TestAcksAheadOfTheCommitSkipTheCommitWait(t *testing.T) {
	withLoopLeader(t, func(t *testing.T, l *loopLeader) {
		u := l.publisher("t", ledPartitions)
		_, err := l.Broker.Alter("t", protocol.TopicSettings{{ID: protocol.SettingReplicaAck, Value: uint64(protocol.ReplicaAckLeader)}})
		require.NoError(t, err)
		before := nodeStat(l.Node, "loop_runs")
		for range 20 {
			u.post()
			u.requireAcks(protocol.OK)
			synctest.Wait()
		}
		require.Equal(t, before, nodeStat(l.Node, "loop_runs"))
	})
}

func TestAForwardedRunLeavesTheLoop(t *testing.T) {
	withLoopLeader(t, func(t *testing.T, l *loopLeader) {
		u := l.publisher("t", 1)
		remote := u.open("t", ledPartitions).Handle
		l.join(u)
		require.Zero(t, u.publish(remote, protocol.LevelTopic, "v"))
	})
}

func TestAnIdleConnectionInALoopIsNotPingedAsBusy(t *testing.T) {
	withLoopLeader(t, func(t *testing.T, l *loopLeader) {
		sent := nodeStat(l.Node, "bytes_out")
		require.NotZero(t, sent)
		testenv.Sleep(2 * time.Second)
		require.Equal(t, sent, nodeStat(l.Node, "bytes_out"))
	})
}
