package health

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
)

func TestStallsAreNamedOnlyToThoseWhoMayDescribeThem(t *testing.T) {
	all := func(string) bool { return true }
	none := func(string) bool { return false }
	stalls := []activity.NamedQueue{{Topic: "t", Name: "q", Figures: activity.Figures{Refusal: &activity.LastRefusal{}}}}
	require.Empty(t, Reader{none, all, none, nil, false}.Stalls(stalls))
	require.Equal(t, []string{"refusals have stalled queues that are not shown"}, Reader{all, none, none, nil, true}.Stalls(stalls))
	require.Len(t, Reader{all, all, none, nil, false}.Stalls(slices.Repeat(stalls, 2*MaxNamed)), MaxNamed+1)
}
