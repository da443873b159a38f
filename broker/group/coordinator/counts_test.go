package coordinator

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A counter that goes back looks like a restart.
func TestCountsOutliveTheirGroups(t *testing.T) {
	var c clock
	b := groupBroker(t, vfs.NewMem(), &c, 4)
	last := b.Groups.Counts()
	require.Zero(t, last)
	for round := range 3 {
		one := member(t, b, "g", 1, "t")
		settleGroup(t, b, &c, []*fakeMember{one}, func() bool { return len(one.own()) == 4 })
		members := map[string]int{}
		b.EachGroup(func(name string, n int) { members[name] = n })
		require.Equal(t, map[string]int{"g": 1}, members)
		now := b.Groups.Counts()
		require.Equal(t, uint64(4*(round+1)), now.Granted)
		require.Greater(t, now.Targets, last.Targets)
		require.NoError(t, one.k.Leave())
		settleGroup(t, b, &c, nil, func() bool { return b.Groups.Len() == 0 })
		last = b.Groups.Counts()
		require.GreaterOrEqual(t, last.Targets, now.Targets)
		require.Equal(t, now.Granted, last.Granted)
		b.EachGroup(func(string, int) { t.Error("nobody is a member") })
	}
}

func TestClassicMembersAreCounted(t *testing.T) {
	b := groupBroker(t, vfs.NewMem(), new(clock), 1)
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // the join does not wait for its generation
	_, err := b.Groups.Call(ctx, protocol.OpGroupCall, "", "g", []byte(`{"verb":"join","member":1,"joining":{"protocols":[{"name":"own"}],"session":60000000000}}`), nil)
	require.NoError(t, err)
	members := map[string]int{}
	b.EachGroup(func(name string, n int) { members[name] = n })
	require.Equal(t, map[string]int{"g": 1}, members)
}
