package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestFastPathKeepsTheIndexesOfTheStatusCurrent(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, c *testCluster) {
		g, w := c.node(1).group(1), c.node(1).writer(1)
		publish(t, w, 10) // ends quiet
		synctest.Wait()
		resume := c.stallDisks(3)
		end, err := w.Append(messageEntry("k", nil), true)
		synctest.Wait()
		status, holders := g.Status(), w.Holders(end.Index)
		resume()
		synctest.Wait()
		require.NoError(t, err)
		require.Equal(t, []uint64{end.Index, end.Index}, []uint64{status.Commit, status.Last})
		require.Len(t, holders, 2)

		require.Len(t, w.Holders(end.Index), 3)
		g.mu.Lock()
		waiting := len(g.mail.messages)
		g.mu.Unlock()
		require.Equal(t, 1, waiting, "the third acknowledgement starts no run")
		require.Less(t, w.Replicated(), end.Index)
		pass(time.Second / electionTicks)
		require.Equal(t, end.Index, w.Replicated())
	})
}
