package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

func TestRemovalThroughACutOffNodeReportsWhatHappened(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.Options{Nodes: 4})
		c.Settle()
		c.Nodes[0].Isolate()
		testenv.Sleep(5 * time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		addrs := c.Nodes[0].Addr + "," + c.Nodes[1].Addr
		got := startOnMemnet(ctx, addrs, nil, "cluster", "remove", c.Nodes[3].Addr, "--no-wait", "--timeout", "30s").wait()
		require.Regexp(t, "is being removed, with|was removed", got.stdout, got.stderr)
		got = startOnMemnet(ctx, addrs, nil, "cluster", "remove", c.Nodes[3].Addr, "--timeout", "30s").wait()
		require.Contains(t, got.stdout, "was removed", got.stderr)
		got = startOnMemnet(ctx, c.Nodes[0].Addr, nil, "cluster", "status").wait()
		require.Contains(t, got.stdout, "may be out of date", got.stderr)
	})
}

func TestAStaleStatusDoesNotMakeAMoveLookCancelled(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := clienttest.ListenWith(t, memnet.Listen)
		r := startOnMemnet(t.Context(), s.Addr(), nil, "cluster", "move", "t/0", "--from", "aaaa", "--to", "bbbb", "--no-wait")
		conn := s.Greet()
		conn.Reply(conn.Request(protocol.OpClusterChange), &adminwire.ChangeReply{Node: "bbbb", Changed: true})
		conn.Reply(conn.Request(protocol.OpClusterStatus), &adminwire.Status{Stale: true, Metadata: adminwire.Partition{Leader: "a:1"},
			Partitions: []adminwire.Partition{{Replicas: []adminwire.Replica{{Node: "aaaa"}}}}})
		got := r.wait()
		require.Zero(t, got.code, got.stderr)
		require.Contains(t, got.stdout, "is recorded; its progress is unknown")
	})
}

func TestRefusedRemovalNamesTheTopicToLower(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.Options{Nodes: 6})
		run := func(line string) outcome {
			return startOnMemnet(t.Context(), c.Nodes[0].Addr, nil, strings.Fields(line)...).wait()
		}
		c.Settle()
		require.Zero(t, run("topics create wide -p 6 --replicas 5").code)
		c.Settle()
		c.Nodes[4].Kill()
		c.Nodes[5].Kill()
		testenv.Sleep(5 * time.Second)
		const advice = "topics set wide replicas=3"
		require.Contains(t, run("cluster remove "+c.Nodes[4].Addr).stderr, advice)
		for _, line := range []string{advice, "cluster remove " + c.Nodes[4].Addr, "cluster remove " + c.Nodes[5].Addr} {
			got := run(line)
			require.Zero(t, got.code, got.stderr)
		}
	})
}
