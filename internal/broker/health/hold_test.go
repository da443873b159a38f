package health

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHoldsAreNamedWithinRightsAndLimits(t *testing.T) {
	all := func(string) bool { return true }
	only := func(want string) func(string) bool { return func(name string) bool { return name == want } }
	holds := []Hold{{Topic: "a", Queue: []byte("q"), Compaction: true}, {Topic: "b", Queue: []byte("r")}}
	const (
		first  = "queue q holds back the compaction of topic a; run its workers, or purge or delete it; see millrace topics show a"
		second = "a queue holds back the retention of topic b; run its workers, or purge or delete it; see millrace topics show b"
		others = "queues that are not shown hold back compaction or retention"
	)
	require.Equal(t, []string{first, second}, DescribeHolds(holds, all, only("q"), true))
	require.Equal(t, []string{first, others}, DescribeHolds(holds, only("a"), all, true))
	require.Equal(t, []string{first}, DescribeHolds(holds, only("a"), all, false))
	require.Equal(t, append(slices.Repeat([]string{first}, MaxNamed), others), DescribeHolds(slices.Repeat(holds[:1], MaxNamed+1), all, all, false))
}
