package wire

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSlotIsClearedWhenItsListGrows(t *testing.T) {
	var s Slot[string]
	list := s.Append(nil, "a")
	list = s.Append(list[:0], "b")
	require.Same(t, &s[0], &list[0])
	list = s.Append(list, "c")
	require.Equal(t, []string{"b", "c"}, list)
	require.Zero(t, s)
	require.Zero(t, testing.AllocsPerRun(10, func() { list = s.Append(s.Append(list[:0], "d"), "e") }))
}

func TestSparesAreBoundedAndTheNewestComesFirst(t *testing.T) {
	var s Spares[int]
	for i := 1; i <= 4; i++ {
		require.Equal(t, i <= 3, s.Keep(i, 3))
	}
	require.Equal(t, []int{3, 2, 1, 0}, []int{s.Take(), s.Take(), s.Take(), s.Take()})
}

func TestInFlightRunsKeepHandlesApart(t *testing.T) {
	var f inFlightRuns
	runs := []*Run{{Handle: 18}, {Handle: 2}, {Handle: 18}, {Handle: 2}} // they share a bucket
	for _, r := range runs {
		f.add(r)
	}
	require.Nil(t, f.oldest(34, true))
	take := func(order ...int) {
		for _, i := range order {
			require.Same(t, runs[i], f.oldest(runs[i].Handle, false))
			require.Same(t, runs[i], f.oldest(runs[i].Handle, true))
		}
	}
	take(1, 0, 2)
	f.add(runs[1]) // stays after the other run of its handle
	take(3, 1)
	require.Nil(t, f.oldest(2, true))
	require.Zero(t, f.runs)
}
