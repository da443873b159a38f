package replica

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestAppendsWaitDuringAPause(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		n := c.node(1)
		w, log := n.writer(0), n.group(0).Log()
		before := log.Written().Index
		resume := n.Pause()
		require.Nil(t, n.Pause(), "one pause at a time")
		results := make(chan error, 2)
		go func() { _, err := w.Append(messageEntry("k", nil), true); results <- err }()
		go func() { _, err := w.AppendMixed(control(protocol.ControlNoop, nil), true); results <- err }()
		synctest.Wait()
		require.Equal(t, before, log.Written().Index)
		require.True(t, resume())
		require.False(t, resume())
		require.NoError(t, <-results)
		require.NoError(t, <-results)
		require.Equal(t, before+2, log.Written().Index)
	})
}

func TestCutOfADeposedLeaderIsNotConfirmed(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		_, err := c.node(2).group(0).Image(t.Context(), 10)
		require.ErrorIs(t, err, protocol.NotLeader)
		_, err = c.node(1).group(0).Image(t.Context(), 0)
		require.ErrorContains(t, err, "files would be open")
		image, err := c.node(1).group(0).Image(t.Context(), 10)
		require.NoError(t, err)
		defer image.Close()
		c.isolate(1)
		_, err = c.node(1).writer(0).Append(messageEntry("k", nil), true)
		require.NoError(t, err)
		image.Cut()
		pass(3 * time.Second)
		require.Error(t, image.Confirm(t.Context()))
	})
}

func TestImageIncludesSegmentsThatBeganBeforeTheCut(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		w, g := c.node(1).writer(0), c.node(1).group(0)
		image, err := g.Image(t.Context(), 10)
		require.NoError(t, err)
		defer image.Close()
		for range 2 {
			require.NoError(t, g.Log().Seal())
			publish(t, w, 10)
		}
		image.Cut()
		require.NoError(t, g.Log().Seal())
		publish(t, w, 10)
		require.NoError(t, image.Confirm(t.Context()))
		files, err := image.Files(7)
		require.NoError(t, err)
		require.Len(t, files, 4, "three segments and the manifest")
		require.Contains(t, string(files[3].Data), `"epoch":7`)
		require.Contains(t, string(files[3].Data), `"end_offset":2`)
		require.NotContains(t, string(files[3].Data), `"end_offset":3`)
	})
}

func TestOnlyTheLeaderThatTookAnImageRecordsItsDamage(t *testing.T) {
	for name, deposed := range map[string]bool{"leader": false, "deposed": true} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(t *testing.T, c *testCluster) {
				g := c.node(1).group(0)
				image, err := g.Image(t.Context(), 100)
				require.NoError(t, err)
				defer image.Close()
				if deposed {
					require.NoError(t, g.Transfer(t.Context(), 2))
				}
				require.Equal(t, !deposed, image.MarkDamaged(t.Context(), errors.New("a wrong checksum")))
				pass(time.Second)
				require.Equal(t, !deposed, errors.Is(g.Status().Err, ErrDamaged))
				c.leaderAmong(0, 2, 3)
			})
		})
	}
}
