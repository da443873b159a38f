package server_test

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// Guarantee: a rebalance pauses only the partitions that move.
func TestGroupRebalancePausesOnlyMovedPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		admin := connect(t, b)
		admin.create("t", partitions(4))
		one := joinGroup(t, b, "g", 1, "t")
		require.Equal(t, []string{"t/0", "t/1", "t/2", "t/3"}, one.owning(4))
		for _, e := range one.owns {
			require.Equal(t, uint32(1), e)
		}
		require.Equal(t, protocol.NoStop, one.starts["t/0"], "the group has never committed")
		two := joinGroup(t, b, "g", 2, "t")
		one.owning(2)
		moved := two.owning(2)
		for _, p := range moved {
			require.NotContains(t, one.owns, p)
			require.Equal(t, uint32(2), two.owns[p], "a change of hands raises the epoch")
		}
		for _, e := range one.owns {
			require.Equal(t, uint32(1), e, "what stays goes on under its epoch")
		}
		require.Equal(t, protocol.OK, first(two.ask(protocol.OpGroupLeave, "g", &protocol.GroupReleased{Member: 2})).Status())
		one.owning(4)
		require.Nil(t, one.ended)
	})
}

func first(h *protocol.Header, _ []byte) *protocol.Header { return h }

func TestGroupReplacesAMemberWhoseConnectionIsKilled(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		connect(t, b).create("t", partitions(2))
		one := joinGroup(t, b, "g", 1, "t")
		one.owning(2)
		two := joinGroup(t, b, "g", 2, "t")
		two.owning(1)
		one.owning(1)
		require.NoError(t, two.nc.Close())
		one.owning(2) // after the grace of a lost connection
	})
}

func TestGroupMemberReconnectsWithoutAPause(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		connect(t, b).create("t", partitions(2))
		one := joinGroup(t, b, "g", 1, "t")
		one.owning(2)
		held := one.held("t", 2)
		again := newMember(t, b, "g", 1)
		again.start(&protocol.GroupJoin{Member: 1, Topics: []string{"t"}, Held: held})
		again.until(func() bool { return again.sequence == 1 })
		require.Empty(t, again.owns, "what agrees is not told again")
		one.until(func() bool { return one.ended != nil })
		require.Equal(t, protocol.Exists, one.ended.Code, "the former connection is told")
		require.Nil(t, again.commit("t", 0, held[0].Items[0].Epoch, 0))
		require.Equal(t, protocol.OK, first(again.ask(protocol.OpGroupHeartbeat, "g", &protocol.GroupHeartbeat{Member: 1, Sequence: 1, Told: true, Held: held})).Status())
		e := one.refused(one.ask(protocol.OpGroupHeartbeat, "g", &protocol.GroupHeartbeat{Member: 1}))
		require.Equal(t, protocol.Fenced, e.Code)
	})
}

// TestGroupFencesAZombieMember: a member that does not give a partition up loses it, and what it does with
// it afterwards is refused.
func TestGroupFencesAZombieMember(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		admin := connect(t, b)
		admin.create("t", partitions(2), floor(protocol.LevelWritten))
		for p := range uint32(2) {
			admin.publish(admin.open("t", p).Handle, protocol.LevelTopic, "a", "b", "c")
		}
		zombie := joinGroup(t, b, "g", 1, "t")
		zombie.owning(2)
		zombie.stubborn = true
		reader := connect(t, b) // the zombie reads on a connection of its own
		ids := make(map[uint64]uint32)
		for p := range uint32(2) {
			sub := protocol.GroupSubscribe{Group: "g", Epoch: 1, Subscribe: protocol.Subscribe{Subscription: p, From: protocol.Start, Credit: 1 << 20}}
			id := reader.send(protocol.OpGroupSubscribe, 0, 0, reader.open("t", p).Handle, "", &sub)
			ids[id] = p
			reader.must(reader.response(protocol.OpGroupSubscribe, id))
			reader.collect(0, 3)
			require.Nil(t, zombie.commit("t", p, 1, 1))
		}
		winner := joinGroup(t, b, "g", 2, "t")
		winner.owning(1)
		var moved uint32
		for p := range uint32(2) {
			if winner.owns[at("t", p)] != 0 {
				moved = p
			}
		}
		require.Equal(t, uint32(2), winner.owns[at("t", moved)])
		require.Equal(t, uint64(1), winner.starts[at("t", moved)], "it begins where the group stands")
		h, body := reader.frame()
		require.Equal(t, protocol.OpGroupSubscribe, h.Opcode())
		require.Equal(t, moved, ids[h.Correlation()])
		e := reader.refused(h, body)
		require.Equal(t, protocol.Fenced, e.Code, "its subscription ends")
		require.Equal(t, uint32(2), e.Epoch)
		refused := zombie.commit("t", moved, 1, 3)
		require.NotNil(t, refused)
		require.Equal(t, protocol.Fenced, refused.Status)
		require.Nil(t, winner.commit("t", moved, 2, 2))
		require.Equal(t, []protocol.GroupStart{{Partition: moved, Epoch: 2, Committed: 2}}, admin.committed("t", "g", moved))
		sub := protocol.GroupSubscribe{Group: "g", Epoch: 1, Subscribe: protocol.Subscribe{Subscription: 9, From: protocol.Start, Credit: 1}}
		e = reader.refused(reader.call(protocol.OpGroupSubscribe, 0, reader.open("t", moved).Handle, "", &sub))
		require.Equal(t, protocol.Fenced, e.Code)
		zombie.until(func() bool { return len(zombie.owns) == 1 })
		require.Nil(t, zombie.commit("t", 1-moved, 1, 2), "what it still owns goes on")
		reader.write(run(protocol.LevelTopic, reader.open("t", 1-moved).Handle, 1, batch("d")))
		for range 2 { // the ACK and the delivery, in whatever order
			h, _ := reader.frame()
			if h.Magic() == protocol.MagicDeliver {
				require.Equal(t, []string{"3:d"}, func() []string { d := reader.runOf(h); return d.records(3) }())
			}
		}
	})
}

func TestGroupCommitRules(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.create("t", partitions(2), floor(protocol.LevelWritten))
		p.publish(p.open("t", 0).Handle, protocol.LevelTopic, "a", "b")
		require.Nil(t, p.commit("t", "g", 0, 0, 2), "the end itself can be committed")
		require.Nil(t, p.commit("t", "g", 0, 0, 1), "and so can a lower position")
		for _, c := range []struct {
			name      string
			group     string
			partition uint32
			epoch     uint32
			offset    uint64
			want      protocol.Code
		}{
			{"beyond the end", "g", 0, 0, 3, protocol.OffsetOutOfRange},
			{"largest", "g", 0, 0, 1<<64 - 1, protocol.OffsetOutOfRange},
			{"unknown partition", "g", 2, 0, 0, protocol.UnknownPartition},
			{"an epoch that nobody gave", "g", 0, 1, 1, protocol.Fenced},
		} {
			r := p.commit("t", c.group, c.partition, c.epoch, c.offset)
			require.NotNil(t, r, c.name)
			require.Equal(t, c.want, r.Status, "%s: %s", c.name, r.Detail)
			require.NotEmpty(t, r.Detail)
			if c.want == protocol.OffsetOutOfRange {
				require.Contains(t, r.Detail, "[0, 2)", "the offsets that there are")
			}
		}
		long := strings.Repeat("g", protocol.MaxGroup)
		require.Nil(t, p.commit("t", long, 0, 0, 2))
		require.Equal(t, uint64(2), p.committed("t", long, 0)[0].Committed)
		for name, want := range map[string]protocol.Code{long + "g": protocol.BadName, "": protocol.BadName, "a\x00b": protocol.BadName} {
			m := protocol.Commit{Group: name, Items: []protocol.GroupStart{{}}}
			require.Equal(t, want, p.refused(p.call(protocol.OpCommit, 0, 0, "t", &m)).Code)
			require.Equal(t, want, p.refused(p.call(protocol.OpCommitted, 0, 0, "t", &protocol.Committed{Group: name})).Code)
			require.Equal(t, want, p.refused(p.call(protocol.OpSeek, 0, 0, "t", &protocol.Seek{Group: name, Items: []protocol.OffsetsItem{{}}})).Code)
			require.Equal(t, want, p.refused(p.call(protocol.OpGroupJoin, 0, 0, name, &protocol.GroupJoin{Member: 1, Topics: []string{"t"}})).Code)
			require.Equal(t, want, p.refused(p.call(protocol.OpGroupDescribe, 0, 0, name, &protocol.GroupDescribe{})).Code)
		}
		require.Equal(t, protocol.UnknownTopic, p.refused(p.call(protocol.OpCommit, 0, 0, "nope", &protocol.Commit{Group: "g", Items: []protocol.GroupStart{{}}})).Code)
		require.Equal(t, protocol.BadRequest, p.refused(p.call(protocol.OpCommit, 0, 0, "t", &protocol.Commit{Group: "g"})).Code)
		require.Equal(t, protocol.UnknownPartition, p.refused(p.call(protocol.OpCommitted, 0, 0, "t", &protocol.Committed{Group: "g", Partitions: []uint32{7}})).Code)
		m := protocol.Commit{Group: "g", Items: []protocol.GroupStart{stand(0, 0, 2), stand(5, 0, 0), stand(1, 0, 0), stand(1, 3, 0)}}
		var reply protocol.SettleReply
		require.NoError(t, reply.Decode(p.must(p.call(protocol.OpCommit, 0, 0, "t", &m))))
		require.Len(t, reply.Refused, 2, "each item holds for itself")
		require.Equal(t, []uint32{1, 3}, []uint32{reply.Refused[0].Item, reply.Refused[1].Item})
		require.Equal(t, []protocol.GroupStart{stand(0, 0, 2), stand(1, 0, 0)}, p.committed("t", "g"), "none = all")
		require.Equal(t, []protocol.GroupStart{stand(1, 0, protocol.NoStop), stand(0, 0, protocol.NoStop)}, p.committed("t", "other", 1, 0))
	})
}

func TestGroupWithMembersRefusesCommitsWithoutAnEpoch(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.create("t", partitions(1))
		require.Nil(t, p.commit("t", "g", 0, 0, 0))
		alone := protocol.GroupSubscribe{Group: "g", Subscribe: protocol.Subscribe{Subscription: 1, From: protocol.Start, Credit: 1}}
		id := p.send(protocol.OpGroupSubscribe, 0, 0, p.open("t", 0).Handle, "", &alone)
		p.must(p.response(protocol.OpGroupSubscribe, id))
		m := joinGroup(t, b, "g", 1, "t")
		m.owning(1)
		require.Equal(t, protocol.Fenced, p.refused(p.response(protocol.OpGroupSubscribe, id)).Code, "who read alone is told")
		require.Equal(t, protocol.Fenced, p.commit("t", "g", 0, 0, 0).Status)
		require.Nil(t, m.commit("t", 0, 1, 0))
		hello := protocol.LegacyHello{Kind: protocol.LegacyCommit, Group: "g", Topic: "t"}
		c := dialHermit(t, b.Addr(), hello)
		n, err := c.nc.Read(make([]byte, 1))
		require.Zero(t, n)
		require.Error(t, err, "the legacy protocol goes the same way")
		hello.Group = "h"
		one := make([]byte, 1)
		_, err = io.ReadFull(dialHermit(t, b.Addr(), hello).nc, one)
		require.NoError(t, err)
		require.EqualValues(t, protocol.LegacyCommitted, one[0])
	})
}

// Guarantee: a seek moves the running members of a group.
func TestGroupSeekMovesRunningMembers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.create("t", partitions(2), floor(protocol.LevelWritten))
		for n := range uint32(2) {
			p.publish(p.open("t", n).Handle, protocol.LevelTopic, "a", "b", "c")
		}
		m := joinGroup(t, b, "g", 1, "t")
		m.owning(2)
		require.Nil(t, m.commit("t", 0, 1, 3))
		seek := protocol.Seek{Group: "g", Flags: protocol.SeekPreview, Items: []protocol.OffsetsItem{{Partition: 0, Position: protocol.Last(2)}, {Partition: 1, Position: protocol.End}}}
		var r protocol.SeekReply
		require.NoError(t, r.Decode(p.must(p.call(protocol.OpSeek, 0, 0, "t", &seek))))
		require.Equal(t, []protocol.SeekItem{{Partition: 0, Before: 3, After: 1}, {Partition: 1, Before: protocol.NoStop, After: 3}}, r.Items)
		require.Equal(t, uint64(3), p.committed("t", "g", 0)[0].Committed, "a preview changes nothing")
		require.Nil(t, m.commit("t", 0, 1, 3))
		seek.Flags = 0
		r = protocol.SeekReply{}
		require.NoError(t, r.Decode(p.must(p.call(protocol.OpSeek, 0, 0, "t", &seek))))
		require.Equal(t, []protocol.SeekItem{{Partition: 0, Before: 3, After: 1}, {Partition: 1, Before: protocol.NoStop, After: 3}}, r.Items)
		require.Equal(t, protocol.Fenced, m.commit("t", 0, 1, 3).Status, "the former epoch cannot undo it")
		require.EqualValues(t, 1, b.Broker.Meters().CommitsFenced.Load())
		m.until(func() bool { return m.owns["t/0"] == 3 && m.owns["t/1"] == 3 })
		require.Equal(t, uint64(1), m.starts["t/0"])
		require.Equal(t, uint64(3), m.starts["t/1"])
		require.Nil(t, m.commit("t", 0, 3, 2))
		seek.Items = []protocol.OffsetsItem{{Partition: 0, Position: protocol.Start}, {Partition: 1, Position: protocol.At(4)}}
		e := p.refused(p.call(protocol.OpSeek, 0, 0, "t", &seek))
		require.Equal(t, []any{protocol.OffsetOutOfRange, uint64(0), uint64(3)}, []any{e.Code, e.From, e.To}, "what there is")
		bad := append((&protocol.Seek{Group: "g", Items: seek.Items[:1]}).AppendTo(nil)[:11], 9) // a position of no kind
		require.Equal(t, protocol.BadRequest, p.refused(p.call(protocol.OpSeek, 0, 0, "t", encoded(append(bad, make([]byte, 8)...)))).Code)
		require.Equal(t, protocol.UnknownPartition, p.refused(p.call(protocol.OpSeek, 0, 0, "t", &protocol.Seek{Group: "g", Items: []protocol.OffsetsItem{{Partition: 2}}})).Code)
		require.Equal(t, uint64(2), p.committed("t", "g", 0)[0].Committed, "all or nothing")
		seek.Group, seek.Items = "alone", seek.Items[:1]
		p.must(p.call(protocol.OpSeek, 0, 0, "t", &seek))
		require.Equal(t, []protocol.GroupStart{stand(0, 0, 0)}, p.committed("t", "alone", 0))
		require.Nil(t, p.commit("t", "alone", 0, 0, 1), "a group that never had members has no epoch")
	})
}

func TestGroupInvalidDeletionsAreRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.create("t", partitions(1), floor(protocol.LevelWritten))
		require.Nil(t, p.commit("t", "alone", 0, 0, 0))
		m := joinGroup(t, b, "g", 1, "t")
		m.owning(1)
		e := p.refused(p.call(protocol.OpGroupDelete, 0, 0, "g", nil))
		require.Equal(t, []any{protocol.Exists, uint64(1)}, []any{e.Code, e.Actual})
		require.Contains(t, e.Hint, "stop them")
		for name, want := range map[string]protocol.Code{"": protocol.BadName, strings.Repeat("g", protocol.MaxGroup+1): protocol.BadName} {
			require.Equal(t, want, p.refused(p.call(protocol.OpGroupDelete, 0, 0, name, nil)).Code)
		}
		require.Equal(t, protocol.BadRequest, p.refused(p.call(protocol.OpGroupDelete, 0, 0, "alone", encoded("x"))).Code)
		var gone protocol.GroupDeleted
		for _, want := range []uint32{1, 0} {
			require.NoError(t, gone.Decode(p.must(p.call(protocol.OpGroupDelete, 0, 0, "alone", nil))))
			require.Equal(t, want, gone.Partitions)
		}
		require.Equal(t, protocol.NoStop, p.committed("t", "alone", 0)[0].Committed)
		require.Nil(t, m.commit("t", 0, 1, 0), "others go on")
	})
}

func TestGroupListAndDescribe(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.create("t", partitions(2), floor(protocol.LevelWritten))
		h := p.open("t", 0).Handle
		p.publish(h, protocol.LevelTopic, "a")
		p.publish(h, protocol.LevelTopic, "b")
		p.publish(h, protocol.LevelTopic, "c")
		require.Nil(t, p.commit("t", "alone", 0, 0, 1))
		m := joinGroup(t, b, "g", 5, "t")
		m.owning(2)
		require.Nil(t, m.commit("t", 0, 1, 3))
		var l protocol.GroupListReply
		require.NoError(t, l.Decode(p.must(p.call(protocol.OpGroupList, 0, 0, "", &protocol.TopicList{Limit: 1}))))
		require.True(t, l.More)
		require.Equal(t, []protocol.GroupSummary{{Name: "alone"}}, l.Items)
		require.NoError(t, l.Decode(p.must(p.call(protocol.OpGroupList, 0, 0, "", &protocol.TopicList{After: "alone"}))))
		require.False(t, l.More)
		require.Equal(t, []protocol.GroupSummary{{Name: "g", Phase: protocol.GroupStable, Members: 1, Topics: 1, Partitions: 2, Epoch: 1}}, l.Items)

		var d protocol.GroupInfo
		require.NoError(t, d.Decode(p.must(p.call(protocol.OpGroupDescribe, 0, 0, "g", &protocol.GroupDescribe{Limit: 2}))))
		require.True(t, d.More)
		require.Len(t, d.Members, 1)
		require.Equal(t, uint64(5), d.Members[0].Member)
		require.Equal(t, "test", d.Members[0].Client)
		require.Equal(t, uint32(2), d.Members[0].Owned)
		require.Equal(t, []protocol.GroupOwnership{{Topic: "t", Epoch: 1, Owner: 5, Target: 5, Committed: 3, End: 3}}, d.Partitions)
		require.NoError(t, d.Decode(p.must(p.call(protocol.OpGroupDescribe, 0, 0, "g", &protocol.GroupDescribe{Member: 5, Topic: "t", Partition: 1}))))
		require.Equal(t, []protocol.GroupOwnership{{Topic: "t", Partition: 1, Epoch: 1, Owner: 5, Target: 5, Committed: protocol.NoStop}}, d.Partitions)
		require.NoError(t, d.Decode(p.must(p.call(protocol.OpGroupDescribe, 0, 0, "alone", &protocol.GroupDescribe{}))))
		require.Len(t, d.Partitions, 2, "every partition of a topic that the group reads")
		require.Equal(t, uint64(2), d.Partitions[0].Lag)
		require.NotEqual(t, protocol.LagUnknownMillis, d.Partitions[0].LagMillis)
		require.NoError(t, d.Decode(p.must(p.call(protocol.OpGroupDescribe, 0, 0, "nowhere", &protocol.GroupDescribe{}))))
		require.Equal(t, protocol.GroupInfo{Summary: protocol.GroupSummary{Name: "nowhere"}}, d)
	})
}

// TestGroupMembersKeepTheirPartitionsAcrossRestart: a broker that ends, in order or not, and
// starts again finds owners and positions; members that join in time never pause.
func TestGroupMembersKeepTheirPartitionsAcrossRestart(t *testing.T) {
	for name, clean := range map[string]bool{"stopped": true, "killed": false} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				p := connect(t, b)
				p.create("t", partitions(3), floor(protocol.LevelWritten))
				for n := range uint32(3) {
					p.publish(p.open("t", n).Handle, protocol.LevelDurable, "a", "b", "c")
				}
				one := joinGroup(t, b, "g", 1, "t")
				one.owning(3)
				for n := range uint32(3) {
					require.Nil(t, one.commit("t", n, 1, uint64(n)))
				}
				held := one.held("t", 3)
				b.Restart(clean)
				p = connect(t, b)
				require.Equal(t, []protocol.GroupStart{stand(0, 1, 0), stand(1, 1, 1), stand(2, 1, 2)}, p.committed("t", "g"))
				again := newMember(t, b, "g", 1)
				again.start(&protocol.GroupJoin{Member: 1, Topics: []string{"t"}, Held: held})
				require.Nil(t, again.commit("t", 2, 1, 3), "it goes on under its epoch")
				again.until(func() bool { return again.sequence > 0 })
				require.Empty(t, again.owns)
				require.Equal(t, []protocol.GroupStart{stand(0, 1, 0), stand(1, 1, 1), stand(2, 1, 3)}, p.committed("t", "g"))
			})
		})
	}
}

func TestGroupFollowsTopicGrowthAndDeletion(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.create("t", partitions(1))
		m := joinGroup(t, b, "g", 1, "t", "u")
		m.owning(2)
		raise := protocol.TopicSettings{partitions(3)}
		p.must(p.call(protocol.OpTopicAlter, 0, 0, "t", &raise))
		m.owning(4)
		p.must(p.call(protocol.OpTopicDelete, 0, 0, "t", nil))
		require.Equal(t, []string{"u/0"}, m.owning(1))
		p.create("t", partitions(2))
		m.owning(3)
		require.Equal(t, uint32(2), m.owns["t/0"], "it is another topic, and no epoch of the former one comes again")
		require.NotNil(t, m.commit("t", 0, 1, 0))
		require.Nil(t, m.commit("t", 0, 2, 0))
	})
}

func TestGroupInvalidJoinsAreRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.AutoCreate = func(name string) bool { return name != "nope" } }})
		p := connect(t, b)
		join := func(j protocol.GroupJoin) protocol.Code {
			return p.refused(p.call(protocol.OpGroupJoin, 0, 0, "g", &j)).Code
		}
		require.Equal(t, protocol.BadRequest, join(protocol.GroupJoin{Member: 0, Topics: []string{"t"}}))
		require.Equal(t, protocol.BadRequest, join(protocol.GroupJoin{Member: 1}))
		require.Equal(t, protocol.UnknownTopic, join(protocol.GroupJoin{Member: 1, Topics: []string{"nope"}}))
		require.Equal(t, protocol.BadName, join(protocol.GroupJoin{Member: 1, Topics: []string{"a/b"}}))
		require.Equal(t, protocol.BadName, join(protocol.GroupJoin{Member: 1, Topics: []string{"t"}, Instance: strings.Repeat("i", 201)}))
		require.Equal(t, protocol.Unsupported, join(protocol.GroupJoin{Flags: 1 << 15, Member: 1, Topics: []string{"t"}}))
		require.Equal(t, protocol.Fenced, p.refused(p.call(protocol.OpGroupHeartbeat, 0, 0, "g", &protocol.GroupHeartbeat{Member: 1})).Code)
		require.Equal(t, protocol.Fenced, p.refused(p.call(protocol.OpGroupReleased, 0, 0, "g", &protocol.GroupReleased{Member: 1})).Code)
		require.Equal(t, protocol.Fenced, p.refused(p.call(protocol.OpGroupLeave, 0, 0, "g", &protocol.GroupReleased{Member: 1})).Code)
		var l protocol.GroupListReply
		require.NoError(t, l.Decode(p.must(p.call(protocol.OpGroupList, 0, 0, "", &protocol.TopicList{}))))
		require.Empty(t, l.Items, "nothing is left of them")
	})
}

func TestGroupMembershipsPerConnectionAreBounded(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.create("t", partitions(1))
		m := &groupMember{peer: p, group: "g", owns: map[string]uint32{}, starts: map[string]uint64{}, answers: map[uint64]*protocol.Header{}, payloads: map[uint64][]byte{}}
		for id := range uint64(100) {
			m.must(m.ask(protocol.OpGroupJoin, fmt.Sprint("g", id), &protocol.GroupJoin{Member: id + 1, Topics: []string{"t"}}))
		}
		one := &protocol.GroupJoin{Member: 1, Topics: []string{"t"}}
		require.Equal(t, protocol.Quota, m.refused(m.ask(protocol.OpGroupJoin, "g100", one)).Code)
		m.must(m.ask(protocol.OpGroupJoin, "g0", one)) // one that it has
		require.Equal(t, uint64(100), stat(b, "groups"))
		m.must(m.ask(protocol.OpGroupLeave, "g7", &protocol.GroupReleased{Member: 8}))
		m.must(m.ask(protocol.OpGroupJoin, "g100", one))
	})
}

// TestGroupPipelinedCommitsShareRecordsAndFlushes sends many commits at once: each is answered, and far
// fewer records and flushes than commits were made.
func TestGroupPipelinedCommitsShareRecordsAndFlushes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.create("t", partitions(1), floor(protocol.LevelWritten))
		p.publish(p.open("t", 0).Handle, protocol.LevelDurable, "a")
		before := protocol.Stats{Items: b.Server.Stats()}
		const n = 10_000
		var all []byte
		for i := range uint64(n) {
			all = append(all, request(protocol.OpCommit, 0, 0, 1000+i, 0, "t", &protocol.Commit{Group: "g", Items: []protocol.GroupStart{{Committed: i % 2}}})...)
		}
		go func() { _, err := p.nc.Write(all); requireNoError(t, err) }()
		answered := make(map[uint64]bool)
		for range n {
			h, body := p.frame()
			require.Equal(t, protocol.OpCommit, h.Opcode())
			require.Nil(t, refusalOf(t, p.must(h, body)))
			require.False(t, answered[h.Correlation()])
			answered[h.Correlation()] = true
		}
		require.Equal(t, uint64(1), p.committed("t", "g", 0)[0].Committed, "the last one counts")
		after := protocol.Stats{Items: b.Server.Stats()}
		require.Equal(t, uint64(n), after.Get("commits")-before.Get("commits"))
		require.Less(t, after.Get("commit_records")-before.Get("commit_records"), uint64(n/10))
		require.Less(t, after.Get("syncs")-before.Get("syncs"), uint64(n/10))
	})
}

// BenchmarkCommitDurable has one connection commit, each answered when durable.
func BenchmarkCommitDurable(b *testing.B) {
	br := brokertest.Start(b)
	p := connect(b, br)
	p.create("t", partitions(4), floor(protocol.LevelWritten))
	require.NoError(b, p.nc.SetDeadline(noDeadline))
	const window = 512
	var all []byte
	for i := range uint64(window) {
		all = append(all, request(protocol.OpCommit, 0, 0, i, 0, "t", &protocol.Commit{Group: "g", Items: []protocol.GroupStart{{Partition: uint32(i % 4)}}})...)
	}
	rounds := b.N/window + 1
	room := make(chan struct{}, 16)
	done := make(chan error, 1)
	b.ReportAllocs()
	b.ResetTimer()
	go func() {
		for range rounds {
			room <- struct{}{}
			if _, err := p.nc.Write(all); err != nil {
				done <- err
				return
			}
		}
		done <- nil
	}()
	answers := make([]byte, window*(protocol.HeaderSize+4))
	for range rounds {
		if _, err := io.ReadFull(p.nc, answers); err != nil {
			b.Fatal(err)
		}
		<-room
	}
	require.NoError(b, <-done)
	b.StopTimer()
	s := protocol.Stats{Items: br.Server.Stats()}
	b.ReportMetric(float64(rounds*window)/b.Elapsed().Seconds(), "commits/s")
	b.ReportMetric(float64(s.Get("commits"))/float64(max(1, s.Get("commit_records"))), "commits/record")
}
