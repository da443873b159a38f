package txnidstate

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

func (o *owner) initAs(user, id string) error {
	return o.do(o.Init(id, user, &txn.Init{Timeout: time.Minute}, o.in()))
}

// fill gives a user IDs until it is refused, and returns their number.
func (o *owner) fill(t *testing.T, user string) int {
	for n := 0; ; n++ {
		id := fmt.Sprint(user, n)
		if _, err := o.RoomFor(id, user); err != nil {
			require.ErrorIs(t, err, protocol.Quota)
			return n
		}
		require.NoError(t, o.initAs(user, id))
	}
}

func TestAUserWithManyIDsDisplacesOnlyItsOwn(t *testing.T) {
	var o owner
	require.NoError(t, o.initAs("shop", "nightly"))
	o.now += int64(MinRetention)
	require.InDelta(t, MaxIDs*7/8, o.fill(t, "flink"), 1)
	require.False(t, o.Evict("flink", "", o.now))
	require.Greater(t, o.fill(t, "other"), MaxIDs/10)
	o.fill(t, "")
	require.Equal(t, MaxIDs, o.Len(), "without authentication, nothing is reserved")

	o.now += int64(MinRetention)
	require.NoError(t, o.initAs("shop", "replayed"))
	require.Zero(t, o.producer("flink0"))
	require.True(t, o.Evict("shop", "", o.now))
	require.Zero(t, o.producer("flink1"))
	require.NotZero(t, o.producer("nightly"))

	require.NoError(t, o.initAs("heir", "nightly"))
	require.Equal(t, 1, o.idsOf("shop"))
	o.Expire(0, o.now)
	require.Empty(t, o.usages)
	require.Empty(t, o.sorted)
}

func TestAUserLeavesRoomForTheOpenPartitionsOfOthers(t *testing.T) {
	var o owner
	targets := partitions(0, 32)
	for n := 0; ; n++ {
		id := fmt.Sprint(n)
		require.NoError(t, o.initAs("flink", id))
		if err := o.add(id, false, targets...); err != nil {
			require.ErrorIs(t, err, protocol.Throttled)
			break
		}
	}
	require.NoError(t, o.initAs("shop", "a"))
	require.NoError(t, o.add("a", false, targets...))
	require.NoError(t, o.add("0", false, targets...), "it has them already")
}

func TestIDsStaySortedWhileTheyComeAndGo(t *testing.T) {
	var o owner
	random := rand.New(rand.NewPCG(1, 2))
	for range 10 {
		for range 3 * maxRun {
			o.now++
			require.NoError(t, o.init(fmt.Sprint(random.IntN(5000))))
		}
		o.Expire(time.Duration(1+random.IntN(6*maxRun)), o.now)
		var listed []string
		for m, more := new(txn.List), true; more; m.After = listed[len(listed)-1] {
			var page []txn.Status
			page, more = o.List(m)
			for _, s := range page {
				listed = append(listed, s.ID)
			}
		}
		require.Equal(t, slices.Sorted(maps.Keys(o.byID)), listed)
	}
}

func TestHasOpenNeedsTheEpochAndThePartition(t *testing.T) {
	var o owner
	targets := partitions(0, 2)
	require.NoError(t, o.init("a"))
	require.NoError(t, o.add("a", false, targets[0]))
	p := txn.Producer(o.producer("a"))
	for _, id := range []string{"a", ""} {
		require.True(t, o.HasOpen(id, p, targets[0]))
		require.False(t, o.HasOpen(id, p, targets[1]))
		require.False(t, o.HasOpen(id, txn.Producer{ID: p.ID, Epoch: 1}, targets[0]))
	}
}
