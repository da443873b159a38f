package client_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestCompactionOfAnIdleTopicEnds(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := pressedTopic(t, clustertest.Start(t).Client(), client.TopicCleanup(protocol.CleanupCompact),
			client.TopicSegmentAge(time.Second), client.TopicDeleteRetention(0), client.TopicMinDirty(0))
		for range 3 {
			require.NoError(t, p.send(client.Message{Key: []byte("k"), Value: []byte("v")}))
		}
		statusAfter := func(d time.Duration) protocol.CleanupItem {
			testenv.Sleep(d)
			items, err := p.c.Compaction(t.Context(), "t", 0)
			require.NoError(t, err)
			return items[0]
		}
		settled := statusAfter(time.Minute)
		require.Positive(t, settled.Runs)
		require.Equal(t, settled, statusAfter(time.Minute))
	})
}
