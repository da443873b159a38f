package wait_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/protocol"
)

func TestWaitersAreWokenOnceAndOnlyForWhatTheyWaitFor(t *testing.T) {
	var l wait.List
	var rung [3]int
	var w [3]wait.Waiter
	for i, index := range []uint64{5, 0, 9} {
		w[i].Wake = func() { rung[i]++ }
		ok, err := l.Park(&w[i], index)
		require.NoError(t, err)
		require.True(t, ok)
	}
	l.Wake(4)
	require.Equal(t, [3]int{0, 1, 0}, rung, "0 is any move")
	l.Wake(5)
	l.Wake(5)
	require.Equal(t, [3]int{1, 1, 0}, rung)
	require.False(t, l.Leave(&w[0]), "it was woken")
	require.True(t, l.Leave(&w[2]))
	l.Wake(9)
	require.Equal(t, [3]int{1, 1, 0}, rung)
	require.Zero(t, l.Len())
}

func TestNobodyParksInAListThatIsOver(t *testing.T) {
	var l wait.List
	n := 0
	w := wait.Waiter{Wake: func() { n++ }}
	_, err := l.Park(&w, 1<<60)
	require.NoError(t, err)
	require.Panics(t, func() { _, _ = l.Park(&w, 1) }, "it is parked already")
	l.End()
	require.Equal(t, 1, n)
	ok, err := l.Park(&w, 1)
	require.NoError(t, err)
	require.False(t, ok)
}

func TestParkedWaitersAreBounded(t *testing.T) {
	var l wait.List
	list := make([]wait.Waiter, wait.Most+1)
	for i := range wait.Most {
		_, err := l.Park(&list[i], 1)
		require.NoError(t, err)
	}
	_, err := l.Park(&list[wait.Most], 1)
	require.ErrorIs(t, err, protocol.Quota)
	require.Equal(t, wait.Most, l.Len())
}

func TestOnlyWhoWaitsAloneIsServed(t *testing.T) {
	var l wait.List
	var calls string
	wake, serve := func() { calls += "w" }, func() { calls += "s" }
	both := wait.Waiter{Wake: wake, Serve: serve}
	for _, c := range []struct {
		waiters []wait.Waiter
		move    func()
		want    string
	}{
		{[]wait.Waiter{both}, l.Serve, "s"},
		{[]wait.Waiter{both, both}, l.Serve, "ww"},
		{[]wait.Waiter{{Wake: wake}}, l.Serve, "w"},
		{[]wait.Waiter{both}, l.End, "w"},
	} {
		calls = ""
		for i := range c.waiters {
			_, err := l.Park(&c.waiters[i], 0)
			require.NoError(t, err)
		}
		c.move()
		require.Equal(t, c.want, calls)
		require.Zero(t, l.Len())
	}
}
