package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/wait"
)

func TestOnlyAFollowerWithReadersIsToldOfEachCommit(t *testing.T) {
	script(t, 3, func(s *sim) {
		h := s.serving(1, nil)
		read, unread := s.nodes[1].g, s.nodes[2].g
		require.Nil(t, h.life.g.View())
		view := read.View()
		require.Same(t, view, read.View())
		view.Release()
		s.drain(nil)
		woken := 0
		parked, err := view.Tail().Park(&wait.Waiter{Wake: func() { woken++ }}, 0)
		require.NoError(t, err)
		require.True(t, parked)

		h.publish(10)
		s.drain(nil)
		require.EqualValues(t, 1, view.Log().Visible().Offset)
		require.Equal(t, 1, woken)
		require.Zero(t, unread.log.Visible().Offset)

		view.Release()
		h.publish(10)
		s.drain(nil)
		require.Empty(t, h.life.g.read)
	})
}

func TestAViewEndsWithItsTerm(t *testing.T) {
	script(t, 3, func(s *sim) {
		s.serving(1, nil)
		g := s.nodes[2].g
		view := g.View()
		s.drain(nil)
		woken := false
		_, err := view.Tail().Park(&wait.Waiter{Wake: func() { woken = true }}, 0)
		require.NoError(t, err)

		s.serving(2, nil)
		require.True(t, view.Ended())
		require.True(t, woken)
		require.Empty(t, s.nodes[0].g.read)
		next := g.View()
		view.Release()
		require.False(t, next.Ended())
		require.Same(t, next, g.View())
	})
}
