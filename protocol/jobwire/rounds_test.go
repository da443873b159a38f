package jobwire_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

func TestRoundsFollowTheKeys(t *testing.T) {
	for name, c := range map[string]struct {
		keys         []int
		window, busy int   // partition 0 is busy for that many requests
		want         []int // pairs of partition and messages
	}{
		"one for each key":   {[]int{2, 1}, 1, 0, []int{0, 1, 0, 1, 1, 1, 0, 1}},
		"a large window":     {[]int{3, 1}, 100, 0, []int{0, 75, 1, 25, 0, 75}},
		"a lone partition":   {[]int{3}, 100, 0, []int{0, 100, 0, 100}},
		"very many keys":     {[]int{100_000, 1}, 1000, 0, []int{0, 1000, 0, 23, 1, 1}},
		"one round is saved": {[]int{2, 3}, 9, 3, []int{1, 3, 1, 3, 1, 3, 0, 4, 0, 2}},
	} {
		var r jobwire.Rounds
		for i, keys := range c.keys {
			status := protocol.PoolStatus{Ready: [protocol.Lanes]uint32{1 << 20}}
			jobwire.PackKeys(&status, [protocol.Lanes]int{keys, keys})
			require.Positive(t, int32(status.Ready[0]), "as a released 32-bit client reads it")
			require.Equal(t, [protocol.Lanes]uint32{1<<16 - 1}, r.Report(i, &status))
		}
		var got []int
		for request := range len(c.want) / 2 {
			p, most := r.Pick(0, len(c.keys), c.window, func(i int) (bool, bool) { return true, i == 0 && request < c.busy })
			r.Charge(0, p, min(most, c.window))
			got = append(got, p, min(most, c.window))
		}
		require.Equal(t, c.want, got, name)
	}
}

func TestPartitionKeepsItsTurnWhileAnotherIsRefilled(t *testing.T) {
	var r jobwire.Rounds
	var served [2]int
	for range 10 {
		// Partition 0 gets one job at a time, and the consumer also picks while it is empty.
		r.Pick(protocol.LaneNormal, 2, 1, func(i int) (ready, busy bool) { return i == 1, false })
		i, _ := r.Pick(protocol.LaneNormal, 2, 1, func(int) (ready, busy bool) { return true, false })
		r.Charge(protocol.LaneNormal, i, 1)
		served[i]++
	}
	require.Equal(t, [2]int{5, 5}, served)
}
