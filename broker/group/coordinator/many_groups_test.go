package coordinator

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// fakeCluster is a cluster of which this node coordinates the groups, and another leads all partitions. Both serve the
// same broker.
type fakeCluster struct {
	forward.Cluster // the methods that coordinators do not use

	intercept func(call) error // runs before each call; may be nil
	handler   func(context.Context, []byte) ([]byte, error)
	lookups   atomic.Int64 // calls of Leader
}

func (c *fakeCluster) Self() uint64                       { return 1 }
func (c *fakeCluster) MetaLeader() uint64                 { return 1 }
func (c *fakeCluster) Changed() <-chan struct{}           { return nil }
func (c *fakeCluster) Sync(context.Context) error         { return nil }
func (c *fakeCluster) Leaders() []uint64                  { return []uint64{2} }
func (c *fakeCluster) Leaderless(int) []forward.Partition { return nil }

func (c *fakeCluster) Leader(uint64, uint32) uint64 {
	c.lookups.Add(1)
	return 2
}

func (c *fakeCluster) Handle(_ protocol.Opcode, handler func(context.Context, []byte) ([]byte, error)) {
	c.handler = handler
}

func (c *fakeCluster) Call(ctx context.Context, _ uint64, _ protocol.Opcode, request []byte) ([]byte, error) {
	var asked call
	err := json.Unmarshal(request, &asked)
	if err == nil && c.intercept != nil {
		err = c.intercept(asked)
	}
	if err != nil {
		return nil, err
	}
	return c.handler(ctx, request)
}

// inBubble runs a test in virtual time, on a broker whose topics have one partition each.
func inBubble(t *testing.T, topics []string, test func(t *testing.T, w *world, c *fakeCluster)) {
	synctest.Test(t, func(t *testing.T) {
		b, err := broker.Open(broker.Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }, Upkeep: time.Hour})
		require.NoError(t, err)
		for _, name := range topics {
			_, err = b.Create(name, protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 1}})
			require.NoError(t, err)
		}
		c := new(fakeCluster)
		w := &world{b, NewMember(b, nil, c, b.OpenRosters())}
		defer func() { require.NoError(t, w.close()) }()
		test(t, w, c)
	})
}

func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// failOver replaces the coordinators with those of a node that has just taken over.
func (w *world) failOver(c *fakeCluster) {
	w.Groups.Close()
	w.Groups = NewMember(w.Broker, nil, c, w.Broker.OpenRosters())
}

// owners joins a member with the id 1 to each of so many groups, and waits until each owns the topic's partition.
func owners(t *testing.T, w *world, topic string, groups int) (members []*fakeMember) {
	for i := range groups {
		members = append(members, member(t, w, fmt.Sprint(topic, i), 1, topic))
	}
	pass(time.Second)
	for _, m := range members {
		require.Len(t, m.own(), 1)
		m.options.Flags |= protocol.GroupReturns
		m.options.Held = []protocol.GroupHeld{{Topic: topic, Items: []protocol.GroupPartition{{Epoch: 1}}}}
	}
	return members
}

func TestRequestsAndTheClockVisitOnlyTheirOwnGroups(t *testing.T) {
	inBubble(t, []string{"busy", "idle"}, func(t *testing.T, w *world, c *fakeCluster) {
		owners(t, w, "idle", 100)
		require.Zero(t, allocated(w.Groups.Tick), "no group is due")
		for _, g := range w.list() { // a visit would block the test
			g.mu.Lock()
			defer g.mu.Unlock()
		}
		m := owners(t, w, "busy", 1)[0]
		_, err := w.Alter("busy", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
		require.NoError(t, err)
		_, err = w.Create("unread", nil)
		require.NoError(t, err)
		pass(time.Second)
		require.Len(t, m.own(), 2)

		c.lookups.Store(0)
		info, err := w.DescribeComplete(m.group, &protocol.GroupDescribe{}, nil)
		require.NoError(t, err)
		require.Len(t, info.Partitions, 2)
		require.EqualValues(t, 2, c.lookups.Load(), "only the group's partitions are looked up")
	})
}

func TestGroupsThatHaveEndedLeaveNothingBehind(t *testing.T) {
	inBubble(t, []string{"t"}, func(t *testing.T, w *world, _ *fakeCluster) {
		members := owners(t, w, "t", 3)
		require.EqualValues(t, 3*(coordinatorMemory+memberMemory+partitionMemory), w.memory())
		require.NoError(t, members[0].k.Leave())
		w.find(members[1].group).resign()
		pass(10 * time.Second) // the third expires
		require.Zero(t, w.Len())
		require.Zero(t, w.memory())
		require.Empty(t, w.timers.queue)
		require.Empty(t, w.watchers.byTopic)
	})
}

func TestATopicThatIsCreatedAgainDuringAJoinReachesTheGroup(t *testing.T) {
	inBubble(t, []string{"t"}, func(t *testing.T, w *world, c *fakeCluster) {
		var once sync.Once
		c.intercept = func(call) error {
			once.Do(func() {
				require.NoError(t, w.Broker.Delete("t"))
				_, err := w.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
				require.NoError(t, err)
			})
			return nil
		}
		m := member(t, w, "g", 1, "t")
		pass(time.Second)
		require.Len(t, m.own(), 2)
	})
}

func TestAbsentMembersKeepTheirPartitionsWhileManyOthersReturn(t *testing.T) {
	for name, test := range map[string]struct {
		pause time.Duration // between the returns
		keeps bool
	}{
		"50 a second": {20 * time.Millisecond, true},
		"10 a second": {100 * time.Millisecond, false},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, []string{"t"}, func(t *testing.T, w *world, c *fakeCluster) {
				members := owners(t, w, "t", 2+int(7*time.Second/test.pause))
				late, dead := members[0], members[1]
				w.failOver(c)
				for _, absent := range []*fakeMember{late, dead} { // another member, or an operator, has restored the group
					require.NoError(t, w.Restore(absent.group))
				}
				for _, m := range members[2:] {
					m.join()
					time.Sleep(test.pause)
				}
				late.join()
				pass(time.Second)
				require.Len(t, late.own(), 1)
				require.Equal(t, test.keeps, late.at("t/0").Epoch == 1)

				pass(6 * time.Second)
				require.Nil(t, w.find(dead.group), "the wait ends a session after the last return")
			})
		})
	}
}

func TestTheWaitForAbsentMembersIsBounded(t *testing.T) {
	inBubble(t, []string{"t"}, func(t *testing.T, w *world, _ *fakeCluster) {
		members := owners(t, w, "t", 2)
		members[0].k.Close()
		for range 200 {
			members[1].join()
			time.Sleep(5 * time.Millisecond)
		}
		require.Nil(t, w.find(members[0].group), "one member that returns again and again holds up no other")

		members[1].k.Close()
		for range 62 {
			w.returns.mu.Lock()
			w.returns.until = w.Steady() + int64(6*time.Second)
			w.returns.mu.Unlock()
			pass(time.Second)
		}
		require.Nil(t, w.find(members[1].group), "a group waits for a minute at most")
	})
}

func TestAReturningMemberLosesNothingToALeaderThatIsOverloaded(t *testing.T) {
	inBubble(t, []string{"t"}, func(t *testing.T, w *world, c *fakeCluster) {
		members := owners(t, w, "t", 10)
		w.failOver(c)
		for _, m := range members[1:] {
			m.join()
		}
		synctest.Wait()
		m := members[0]
		c.intercept = func(call) error { return &protocol.Error{Code: protocol.Throttled} }
		_, _, err := w.Join(m.group, &m.options, MemberOptions{Push: func(*protocol.GroupPush) {}, End: func(*protocol.Error) {}})
		require.ErrorIs(t, err, protocol.NoQuorum)
		c.intercept = nil
		m.join()
		pass(time.Second)
		require.EqualValues(t, 1, m.at("t/0").Epoch)
	})
}

func TestCallsBeyondTheLimitOfANodeWait(t *testing.T) {
	inBubble(t, []string{"t"}, func(t *testing.T, w *world, c *fakeCluster) {
		var running atomic.Int64
		answer := make(chan struct{})
		c.intercept = func(call) error {
			running.Add(1)
			<-answer
			return nil
		}
		done := make(chan error)
		for range maxCalls + 1 {
			go func() {
				_, err := w.leaders.names(call{Verb: verbTopics, Group: "g"})
				done <- err
			}()
		}
		synctest.Wait()
		started := running.Load()
		close(answer)
		for range maxCalls + 1 {
			require.NoError(t, <-done)
		}
		require.EqualValues(t, maxCalls, started)
	})
}
