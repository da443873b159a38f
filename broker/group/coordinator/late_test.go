package coordinator

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/storage/offset"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// at is what the member was told of a partition.
func (m *fakeMember) at(key string) protocol.GroupStart {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.owns[key]
}

// A partition that came to be after the group began in its topic is assigned at its start: nothing that was published
// there before a member came is skipped, also by members that begin at the end. It is on disk with the owner.
func TestAPartitionBornAfterItsGroupBeginsAtItsStart(t *testing.T) {
	for _, here := range []string{"running", "away", "away, and the broker was restarted"} {
		t.Run(here, func(t *testing.T) {
			var c clock
			disk := vfs.NewMem()
			b := groupBroker(t, disk, &c, 2)
			one := member(t, b, "g", 1, "t")
			settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 2 })
			topic, err := b.Topic("t")
			require.NoError(t, err)
			require.Equal(t, protocol.GroupStart{Epoch: 1, Committed: offset.None}, one.at("t/0"), "at the beginning members say where")
			publish(t, topic.Partitions()[0], "a", "b")
			require.NoError(t, commit(topic.Partitions()[0], "g", 1, 2)) // t/1 has no commit, and an owner: it is not new
			if here != "running" {
				require.NoError(t, one.k.Leave())
				settleGroup(t, b, &c, nil, func() bool { return b.find("g") == nil })
			}
			topic, err = b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}})
			require.NoError(t, err)
			publish(t, topic.Partitions()[2], "first")
			if here == "away, and the broker was restarted" {
				require.NoError(t, b.close())
				b = groupBroker(t, disk, &c, 2)
			}
			if here != "running" {
				one = member(t, b, "g", 2, "t")
			}
			settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 3 })
			require.Equal(t, protocol.GroupStart{Partition: 2, Epoch: 1, Committed: 0}, one.at("t/2"))
			require.Equal(t, offset.None, one.at("t/1").Committed)
			topic, err = b.Topic("t")
			require.NoError(t, err)
			require.NoError(t, commit(topic.Partitions()[2], "g", 1, 1))

			two := member(t, b, "g", 3, "t") // what changes hands later is where it is
			settleGroup(t, b, &c, []*fakeMember{one, two}, func() bool { return len(two.own()) > 0 && len(one.own())+len(two.own()) == 3 })
			require.NoError(t, one.k.Leave())
			settleGroup(t, b, &c, []*fakeMember{two}, func() bool { return len(two.own()) == 3 })
			require.EqualValues(t, 1, two.at("t/2").Committed)

			b = groupBroker(t, disk.CrashClean(), &c, 2)
			topic, err = b.Topic("t")
			require.NoError(t, err)
			require.EqualValues(t, 1, topic.Partitions()[2].Groups().State("g").Committed)
		})
	}
}

// The grant of an added partition can fail while its member leaves. The release is then the partition's first OWNER record.
func TestAnAddedPartitionWhoseFirstRecordIsAReleaseBeginsAtItsStart(t *testing.T) {
	var c clock
	disk := vfs.NewMem()
	b := groupBroker(t, disk, &c, 1)
	topic, err := b.Topic("t")
	require.NoError(t, err)
	added := topic.Partitions()[0]
	publish(t, added, "first")
	release := &protocol.OwnerRecord{Group: "g", Epoch: 2}
	for range 2 { // a coordinator repeats a record whose outcome it does not know
		_, err = own(added, release, true)
		require.NoError(t, err)
		require.EqualValues(t, 2, stateOf(added, "g").Epoch)
	}
	require.NoError(t, b.close())

	b = groupBroker(t, disk, &c, 1)
	one := member(t, b, "g", 1, "t")
	settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 1 })
	require.Equal(t, protocol.GroupStart{Epoch: 3, Committed: 0}, one.at("t/0"))
}

// The same for a topic that is made again while the group has members: what was published before they notice is theirs.
func TestATopicMadeAgainWhileItsGroupLivesBeginsAtItsStart(t *testing.T) {
	var c clock
	b := groupBroker(t, vfs.NewMem(), &c, 1)
	one := member(t, b, "g", 1, "t")
	settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 1 })
	for round := range 2 {
		require.NoError(t, b.Broker.Delete("t"))
		if round == 1 { // noticed in between
			settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 0 })
		}
		topic, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 1}})
		require.NoError(t, err)
		publish(t, topic.Partitions()[0], "first")
		want := protocol.GroupStart{Epoch: uint32(round) + 2, Committed: 0}
		settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 1 && one.at("t/0") == want })
	}
}

// One topic of several is deleted: a member that comes back goes on with the others, and neither makes it again nor is
// refused because of it; when it is made again the member gets it.
func TestAMemberThatReturnsNeitherMakesNorNeedsATopicThatIsGone(t *testing.T) {
	var c clock
	b := groupBroker(t, vfs.NewMem(), &c, 1)
	b.Reconfigure(broker.Live{AutoCreate: func(string) bool { return true }, Topics: 10, Partitions: 10})
	_, err := b.Create("u", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 1}})
	require.NoError(t, err)
	one := member(t, b, "g", 1, "t", "u")
	settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 2 })
	require.NoError(t, b.Broker.Delete("u"))
	one.k.Close()
	one.options.Flags = protocol.GroupReturns
	one.options.Held = []protocol.GroupHeld{{Topic: "t", Items: []protocol.GroupPartition{{Epoch: 1}}}, {Topic: "u", Items: []protocol.GroupPartition{{Epoch: 1}}}}
	one.join()
	settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 1 })
	require.Equal(t, []string{"t/0"}, one.own())
	_, err = b.Topic("u")
	require.ErrorIs(t, err, code.ErrUnknownTopic)
	topic, err := b.Create("u", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 1}})
	require.NoError(t, err)
	publish(t, topic.Partitions()[0], "first")
	settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 2 })
	require.Equal(t, protocol.GroupStart{Epoch: 2, Committed: 0}, one.at("u/0"))
}

// splitCluster is a cluster in which partition 0 can lose its leader while the others keep theirs.
type splitCluster struct {
	hungCluster
	firstIsDown atomic.Bool
}

func (c *splitCluster) Leader(_ uint64, partition uint32) uint64 {
	if partition == 0 && c.firstIsDown.Load() {
		return 0
	}
	return soundNode
}

// joinForStarts joins the group g as member 1, and returns the starts of the partitions that it is assigned.
func joinForStarts(t *testing.T, w *world, flags uint16, held ...protocol.GroupHeld) <-chan protocol.GroupStart {
	return startsOfJoin(t, w, &protocol.GroupJoin{Flags: flags, Held: held})
}

// startsOfJoin is joinForStarts for a request, which it completes.
func startsOfJoin(t *testing.T, w *world, join *protocol.GroupJoin) <-chan protocol.GroupStart {
	starts := make(chan protocol.GroupStart, 2)
	join.Member, join.SessionMillis, join.Topics = 1, 300_000, []string{"t"}
	options := MemberOptions{
		Push: func(p *protocol.GroupPush) {
			for _, a := range p.Assign {
				for _, start := range a.Items {
					starts <- start
				}
			}
		},
		End: func(*protocol.Error) {},
	}
	require.Eventually(t, func() bool {
		_, _, err := w.Join("g", join, options)
		return err == nil
	}, time.Hour, time.Second)
	return starts
}

func TestAPartitionAddedWhileTheOlderOnesHaveNoLeaderBeginsAtItsStart(t *testing.T) {
	for _, coordinator := range []string{"same", "new"} {
		t.Run(coordinator, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b, err := broker.Open(broker.Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }, Upkeep: time.Hour})
				require.NoError(t, err)
				topic, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 1}})
				require.NoError(t, err)
				c := &splitCluster{}
				w := &world{b, NewMember(b, nil, c, b.OpenRosters())}
				defer func() { require.NoError(t, w.close()) }()

				var starts <-chan protocol.GroupStart
				if coordinator == "same" {
					starts = joinForStarts(t, w, 0)
					require.Equal(t, protocol.GroupStart{Epoch: 1, Committed: offset.None}, <-starts)
				} else {
					_, err = own(topic.Partitions()[0], &protocol.OwnerRecord{Group: "g", Member: 1, Epoch: 1}, false)
					require.NoError(t, err)
				}
				publish(t, topic.Partitions()[0], "a")
				require.NoError(t, commit(topic.Partitions()[0], "g", 1, 1))

				c.firstIsDown.Store(true)
				topic, err = b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
				require.NoError(t, err)
				publish(t, topic.Partitions()[1], "first")
				if coordinator == "new" {
					starts = joinForStarts(t, w, protocol.GroupReturns, protocol.GroupHeld{Topic: "t", Items: []protocol.GroupPartition{{Epoch: 1}}})
				}
				require.Equal(t, protocol.GroupStart{Partition: 1, Epoch: 1, Committed: 0}, <-starts)
				g := w.lockExisting("g")
				defer g.unlock()
				require.NotContains(t, g.late, group.Partition{Topic: "t"}, "the older partition keeps its start")
			})
		})
	}
}

// withGrownTopic runs test while partition 0 of "t" has no leader. Partition 1 has just been added, and has a message.
func withGrownTopic(t *testing.T, groupHasBegun bool, test func(t *testing.T, w *world, c *splitCluster)) {
	synctest.Test(t, func(t *testing.T) {
		now := func() int64 { return time.Now().UnixNano() }
		b, err := broker.Open(broker.Options{FS: vfs.NewMem(), Now: now, Upkeep: time.Hour})
		require.NoError(t, err)
		topic, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 1}})
		require.NoError(t, err)
		c := &splitCluster{}
		w := &world{b, NewMember(b, nil, c, b.OpenRosters())}
		defer func() { require.NoError(t, w.close()) }()
		if groupHasBegun {
			_, err = own(topic.Partitions()[0], &protocol.OwnerRecord{Group: "g", Epoch: 1}, true)
			require.NoError(t, err)
		}
		topic, err = b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
		require.NoError(t, err)
		publish(t, topic.Partitions()[1], "first")
		c.firstIsDown.Store(true)
		test(t, w, c)
	})
}

func TestMembersThatSkipWaitUntilItIsKnownWhetherTheirGroupHasBegun(t *testing.T) {
	for name, want := range map[string]uint64{"has begun": 0, "is new": offset.None} {
		t.Run(name, func(t *testing.T) {
			withGrownTopic(t, name == "has begun", func(t *testing.T, w *world, c *splitCluster) {
				var join protocol.GroupJoin
				require.NoError(t, kafkawire.GroupDetails{Skips: true}.AddTo(&join))
				starts := startsOfJoin(t, w, &join)
				time.Sleep(time.Minute)
				require.Empty(t, starts)
				c.firstIsDown.Store(false)
				require.Equal(t, want, (<-starts).Committed)
				require.Equal(t, want, (<-starts).Committed)
			})
		})
	}
}

func TestMembersThatSkipNothingBeginWhileTheFirstPartitionHasNoLeader(t *testing.T) {
	withGrownTopic(t, false, func(t *testing.T, w *world, _ *splitCluster) {
		require.Equal(t, protocol.GroupStart{Partition: 1, Epoch: 1, Committed: offset.None}, <-joinForStarts(t, w, 0))
	})
}

func TestAPartitionAddedBeforeTheFirstCommitBeginsAtItsStart(t *testing.T) {
	var c clock
	b := groupBroker(t, vfs.NewMem(), &c, 1)
	one := member(t, b, "g", 1, "t")
	require.NoError(t, kafkawire.GroupDetails{Skips: true}.AddTo(&one.options))
	one.join()
	settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 1 })
	topic, err := b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
	require.NoError(t, err)
	publish(t, topic.Partitions()[1], "first")
	settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 2 })
	require.Equal(t, protocol.GroupStart{Partition: 1, Epoch: 1, Committed: 0}, one.at("t/1"))
}
