package health

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/activity"
)

func TestStallsAreNamedOnlyToThoseWhoMayDescribeThem(t *testing.T) {
	all := func(string) bool { return true }
	none := func(string) bool { return false }
	stalls := []activity.NamedQueue{{Topic: "t", Name: "q", Figures: activity.Figures{Refusal: &activity.LastRefusal{}}}}
	require.Empty(t, DescribeStalls(stalls, none, all, false))
	require.Equal(t, []string{"refusals have stalled queues that are not shown"}, DescribeStalls(stalls, all, none, true))
	require.Len(t, DescribeStalls(slices.Repeat(stalls, 2*MaxNamed), all, all, false), MaxNamed+1)
}
