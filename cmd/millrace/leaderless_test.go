package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/protocol"
)

func TestTopicsLsMarksTopicsWithPartitionsWithoutALeader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		for name, replicas := range map[string]uint64{"single": 1, "triple": 3} {
			_, err := c.Nodes[0].Broker.Create(name, protocol.TopicSettings{{ID: protocol.SettingReplicas, Value: replicas}})
			require.NoError(t, err)
		}
		c.Settle()
		dead := c.Leader("single", 0)
		dead.Kill()
		c.Leader("", 0)
		c.Leader("triple", 0)
		testenv.Sleep(time.Second)

		got := startOnMemnet(t.Context(), c.Others(dead)[0].Addr, nil, "topics", "ls", "--no-routing").wait()
		require.Regexp(t, `single .* no-leader\ntriple .* ok\n`, got.stdout)
		require.Contains(t, got.stderr, "records and bytes of single leave out 1 partition without a leader")

		got = startOnMemnet(t.Context(), c.Others(dead)[0].Addr, nil, "groups", "ls", "--no-routing").wait()
		require.Contains(t, got.stderr, "groups may be missing")
		got = startOnMemnet(t.Context(), c.Others(dead)[0].Addr, nil, "top", "-b", "-n", "1", "--no-routing").wait()
		require.Contains(t, got.stdout, "groups may be missing", got.stderr)
		require.Contains(t, got.stdout, "the queues of 1 topic are missing")
		got = startOnMemnet(t.Context(), c.Others(dead)[0].Addr, nil, "groups", "show", "billing", "--no-routing").wait()
		require.Contains(t, got.stderr, "was not found, but a partition's leader does not answer")
	})
}
