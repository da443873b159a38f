package integration

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
)

// Small segments show the automatic reserve, which itself grows only with hundreds of MiB.
func TestTheReserveIsAutomaticByDefault(t *testing.T) {
	onChunkSite(t, 1, "", func(site *chunkSite) {
		s := flowSite{chunkSite: site}
		q, err := s.cl.Queue("t", "q")
		require.NoError(s, err)
		_, err = q.Ensure(s.Context())
		require.NoError(s, err)
		s.Nodes[0].Disk.SetSpace(32<<20, 1<<30)
		testenv.Sleep(time.Minute)
		for range 4 {
			s.enqueue("t", step(strings.Repeat("x", 300<<10)))
		}
		_, segments := s.leaderOf("t").Log().Size()
		require.Greater(s, segments, 1)
	})
}
