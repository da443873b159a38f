package groups

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// world returns a group whose members 1, 2, … each own one partition with the given lag.
func world(lags ...uint64) *protocol.GroupInfo {
	info := &protocol.GroupInfo{Summary: protocol.GroupSummary{Name: "g", Phase: protocol.GroupStable}}
	for i, lag := range lags {
		id := uint64(i) + 1
		info.Members = append(info.Members, protocol.GroupMember{Member: id, Phase: protocol.GroupStable, SessionMillis: 6000, QuietMillis: 2000})
		info.Partitions = append(info.Partitions, protocol.GroupOwnership{Topic: "t", Partition: uint32(i), Owner: id, Committed: 1000 - lag, End: 1000, Lag: lag, LagMillis: lag})
	}
	return info
}

func marks(f Facts) (list []string) {
	for i := range f.Members {
		list = append(list, f.Members[i].Mark)
	}
	return list
}

func TestLaggingMembersAreMarked(t *testing.T) {
	once := func(info *protocol.GroupInfo) []string { return marks(factsOf(info, info, 0)) }
	require.Equal(t, []string{"", "", ""}, once(world(0, 0, 0)))
	require.Equal(t, []string{"", "", ""}, once(world(10, 10, 12)), "all of them lag")
	require.Equal(t, []string{"", "slow", ""}, once(world(10, 40, 10)), "twice the average of 20")
	require.Equal(t, []string{"", "", ""}, once(world(10, 39, 10)))
	require.Equal(t, []string{""}, once(world(1000)), "one alone is not slower than others")
	idle := world(10, 40)
	idle.Members = append(idle.Members, protocol.GroupMember{Member: 3, SessionMillis: 6000})
	require.Equal(t, []string{"", "", ""}, once(idle), "who has no partition counts for no average")
	w := world(10, 40, 10)
	w.Members[1].QuietMillis = 3001
	w.Members[2].Phase = protocol.GroupAbsent
	w.Members[2].QuietMillis = 5000
	require.Equal(t, []string{"", "quiet", "absent"}, once(w))
	w.Members[1].QuietMillis = 3000
	require.Equal(t, []string{"", "slow", "absent"}, once(w), "half of the session is not more than half")
	before := world(10, 10, 50)
	require.Equal(t, []string{"", "growing", ""}, marks(factsOf(world(10, 11, 12), before, time.Second)))
}

func TestRatesAndLagsFromTwoSamples(t *testing.T) {
	before, now := world(100, 50), world(40, 50)
	f := factsOf(now, before, 2*time.Second)
	require.EqualValues(t, 90, f.Lag)
	require.InDelta(t, 0.05, *f.LagSeconds, 1e-9)
	require.InDelta(t, 30, *f.Members[0].Rate, 1e-9)
	require.Zero(t, *f.Members[1].Rate)
	require.Nil(t, factsOf(now, now, 0).Members[0].Rate)
	now.Partitions[1].Committed, now.Partitions[1].LagMillis, now.Partitions[1].Owner = protocol.NoStop, protocol.LagUnknownMillis, 0
	f = factsOf(now, before, 2*time.Second)
	p := f.Partitions[1]
	require.Nil(t, p.Committed)
	require.Nil(t, p.LagSeconds)
	require.Nil(t, p.Owner)
	require.Nil(t, p.Rate)
	require.InDelta(t, 0.04, *f.LagSeconds, 1e-9, "what is known of the others")
	require.Zero(t, f.Members[1].Partitions)
}

func TestSeekTargetParsing(t *testing.T) {
	topic, p, err := parsePlace("orders/3")
	require.NoError(t, err)
	require.Equal(t, "orders", topic)
	require.EqualValues(t, 3, *p)
	_, p, err = parsePlace("orders")
	require.NoError(t, err)
	require.Nil(t, p)
	for _, bad := range []string{"orders/", "orders/-1", "orders/x", "orders/1/2", "orders/1024"} {
		_, _, err := parsePlace(bad)
		require.Error(t, err, bad)
	}
}
