package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestAMemberThatHasLeftStaysAwayAfterAnImmediateRestart(t *testing.T) {
	withReader(t, clustertest.Options{}, nil, func(s *site, _ *client.Client) {
		s.publishPadded(1, 0)
		g, err := s.cl.JoinGroup("g", []string{"t"})
		require.NoError(s, err)
		for _, err := range g.Batches(s.Context()) {
			require.NoError(s, err)
			testenv.Sleep(time.Second)
			break
		}
		s.restartAll()
		s.Settle()
		_, err = s.cl.DeleteGroup(s.Context(), "g")
		require.NoError(s, err)
	})
}
