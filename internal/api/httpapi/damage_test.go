package httpapi_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
)

func TestReceiveSurvivesDamageOnTheLeader(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[1].ok("POST" + q + "/receive")
		on[1].ok("PATCH"+q, `{"settings":{"max_attempts":1}}`)
		on[1].ok("POST /v1/topics/t/messages?partition=0", strings.Repeat("a", 3000))
		testenv.Sleep(3 * time.Second) // until the frame has left the write buffer
		leader := c.Nodes[0]
		f, err := leader.Disk.OpenWrite(catalog.Dir("t", leader.Member.Topic("t").ID) + "/0/00000000000000000000-0.wal")
		require.NoError(t, err)
		_, err = f.WriteAt([]byte("X"), 2500)
		require.NoError(t, errors.Join(err, f.Sync(), f.Close()))
		on[1].do("POST"+q+"/receive").has("code", "THROTTLED")
		testenv.Sleep(time.Second)
		leased := on[1].ok("POST" + q + "/receive?wait=10s")
		on[1].ok("POST"+q+"/ack", leased.receipts()).has("count", "1")
		require.NotEqual(t, leader.Index, c.Leader("t", 0).Index)
	})
}
