package wait_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/wait"
)

func TestConsumersAreWokenInTheirOrderAndFullOnesPassedOver(t *testing.T) {
	var w wait.Turns
	var woken []int
	list := make([]*wait.Turn, 6)
	for i := range list {
		list[i] = &wait.Turn{Wake: func() { woken = append(woken, i) }}
		w.Add(list[i], i == 1 || i == 2)
	}
	w.Remove(list[3])
	w.Remove(list[3])
	w.Remove(list[5])
	w.Add(list[1], true) // has its place already
	require.Equal(t, 4, w.Len())
	for range 3 {
		w.Wake()
	}
	require.Equal(t, []int{0, 4}, woken)
	w.Refresh()
	w.Add(list[1], true) // looked, and is full again
	w.Add(list[5], false)
	w.Wake()
	require.Equal(t, []int{0, 4, 2}, woken)
	w.Add(list[2], false)
	w.End()
	require.Equal(t, []int{0, 4, 2, 1, 5, 2}, woken)
	require.Zero(t, w.Len())
	w.Wake()
	require.Len(t, woken, 6)
}
