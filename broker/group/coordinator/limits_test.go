package coordinator

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func addGroups(t *testing.T, p *broker.Partition, from, to int) {
	done := make(committing, to-from)
	for i := from; i < to; i++ {
		p.Groups().StartCommit(protocol.GroupOffset{Group: fmt.Sprint(i)}, commits.AnyOffset, done, 0)
	}
	for range to - from {
		require.NoError(t, <-done)
	}
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestAFullPartitionRefusesNewGroups(t *testing.T) {
	var c clock
	b := groupBroker(t, vfs.NewMem(), &c, 1)
	warnings := func() string { return fmt.Sprint(b.Broker.Warnings()) }
	early := member(t, b, "early", 1, "t")
	settleGroup(t, b, &c, []*fakeMember{early}, func() bool { return len(early.own()) == 1 })

	b.turn.Lock() // the new partition fills up before the coordinator sees it
	topic, err := b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
	require.NoError(t, err)
	p := topic.Partitions()[1]
	addGroups(t, p, 0, 8000)
	nearLimit := warnings()
	addGroups(t, p, 8000, commits.MaxGroups)
	b.turn.Unlock()
	require.Contains(t, nearLimit, "at least 8000 of the 10000 consumer groups allowed [t]")
	// The warning expires, and any amount of the clock's time can pass before the group is gone.
	settleGroup(t, b, &c, []*fakeMember{early}, func() bool { return strings.Contains(warnings(), `refused at the limit "groups"`) })
	settleGroup(t, b, &c, []*fakeMember{early}, func() bool { return b.Len() == 0 })
	require.ErrorIs(t, early.over(), protocol.Quota)
	require.Contains(t, warnings(), "at the limit of 10000 [t]")

	_, _, err = b.Join("new", &protocol.GroupJoin{Member: 1, Topics: []string{"t"}}, MemberOptions{})
	require.ErrorIs(t, err, protocol.Quota)
	require.ErrorContains(t, err, "t/1")
	request, err := json.Marshal(kafkawire.GroupCall{Verb: kafkawire.Join, Caller: kafkawire.Caller{Member: 1}, Joining: &kafkawire.Joining{Session: time.Minute, Topics: []string{"t"}}})
	require.NoError(t, err)
	_, err = b.Call(t.Context(), protocol.OpGroupCall, "", "classic", request, func(string) error { return nil })
	require.ErrorIs(t, err, protocol.Quota)

	c.ns.Add(int64(time.Hour))
	require.NotContains(t, warnings(), "was refused")
	require.ErrorIs(t, commit(p, "new", 0, 0), protocol.Quota)
	require.Contains(t, warnings(), "was refused")

	_, err = b.Groups.Delete(t.Context(), "0")
	require.NoError(t, err)
	for _, name := range []string{"new", "1"} { // "1" has an entry already
		m := member(t, b, name, 1, "t")
		settleGroup(t, b, &c, []*fakeMember{m}, func() bool { return len(m.own()) == 2 })
	}
}

func TestOnlyUnusedGroupsExpire(t *testing.T) {
	var c clock
	b := groupBroker(t, vfs.NewMem(), &c, 2)
	parts := b.current("t").Partitions()
	for _, name := range []string{"commits", "joins", "reads", "unused"} {
		require.NoError(t, commit(parts[0], name, 0, 0))
	}
	claim, err := parts[0].Groups().Claim("reads", 0, func(error) {})
	require.NoError(t, err)
	after := func(d time.Duration) []string {
		c.ns.Add(int64(d))
		b.expire(time.Hour)
		return b.GroupNames()
	}
	after(0)
	require.Len(t, after(40*time.Minute), 4)
	require.NoError(t, commit(parts[1], "commits", 0, 0))
	k, _, err := b.Join("joins", &protocol.GroupJoin{Member: 1, Topics: []string{"missing"}, Flags: protocol.GroupReturns},
		MemberOptions{Push: func(*protocol.GroupPush) {}})
	require.NoError(t, err)
	require.NoError(t, k.Leave()) // it left no trace in any partition
	settleGroup(t, b, &c, nil, func() bool { return b.Len() == 0 })
	require.Equal(t, []string{"commits", "joins", "reads"}, after(40*time.Minute))
	require.Zero(t, parts[0].Groups().State("commits").Committed, "a commit in one partition keeps all")
	claim.Release()
	require.Equal(t, []string{"joins", "reads"}, after(40*time.Minute))
	require.Empty(t, after(40*time.Minute))
}
