package wait_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/wait"
)

func TestAPoolHoldsEachOnceAndTellsWhenItIsFilled(t *testing.T) {
	l := wait.NewPool[int]()
	require.Empty(t, l.Take())
	l.Put(1)
	l.Put(2)
	l.Put(1)
	<-l.Filled
	require.Empty(t, l.Filled, "told once")
	l.Keep(func(p int) bool { return p == 1 })
	require.Equal(t, []int{1}, l.Take())
	require.Empty(t, l.Take())
	l.PutBack([]int{3, 3})
	require.Empty(t, l.Filled, "what is put back is for later")
	require.Equal(t, []int{3}, l.Take())
}
