package lease

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheWaitListWakesMoreReceivesWhileThereIsABacklog(t *testing.T) {
	var l waitList
	l.init(0)
	waiters := make([]waiter, maxActive+5)
	for i := range waiters {
		waiters[i].list = &l
		waiters[i].park()
	}
	parked := func() (list []int) {
		for i := range waiters {
			select {
			case <-waiters[i].woken:
			default:
				list = append(list, i-maxActive)
			}
		}
		require.Len(t, l.active, maxActive)
		return list
	}
	waiters[0].gotMessages(true)
	waiters[0].deactivate()
	require.Equal(t, []int{1, 2, 3, 4}, parked())
	waiters[1].deactivate()
	require.Equal(t, []int{1, 2, 3}, parked())
	waiters[2].gotMessages(false)
	require.Equal(t, []int{3}, parked())
}
