package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestCheckLagSaysThatAnUnavailableTopicMayBeMissing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		node := c.Nodes[0]
		run := func(line string) outcome {
			return startOnMemnet(t.Context(), node.Addr, nil, strings.Fields(line+" --no-routing")...).wait()
		}
		for _, line := range []string{"topics create single replicas=1", "produce single a b c", "consume single -g g -n 1", "produce triple a", "consume triple -g g -n 1"} {
			got := run(line)
			require.Equal(t, cli.ExitOK, got.code, "%s: %s", line, got.stderr)
		}
		c.Settle()
		assert.Regexp(t, `CRITICAL - g: at most 2 records, .* most in single/0 \|`, run("check lag g --crit 2").stdout)

		dead := c.Leader("single", 0)
		node = c.Others(dead)[0]
		dead.Kill()
		testenv.Sleep(10 * time.Second)
		assert.Regexp(t, `UNKNOWN - g: 0 records in the readable partitions, .* topics may be missing.* lag=U`, run("check lag g --crit 2").stdout)
		assert.Regexp(t, `UNKNOWN .* leader does not answer`, run("check lag g single --crit 2").stdout)
		assert.Regexp(t, `OK - g of triple: 0 records, 0.0 s behind \|`, run("check lag g triple --crit 2").stdout)
	})
}

func TestTopicsCompactFailsWhileAPartitionIsUnavailable(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		node := c.Nodes[0]
		run := func(line string) outcome {
			return startOnMemnet(t.Context(), node.Addr, nil, strings.Fields(line+" --no-routing")...).wait()
		}
		require.Equal(t, cli.ExitOK, run("topics create t replicas=1 partitions=3 cleanup=compact").code)
		dead := c.Leader("t", 0)
		node = c.Others(dead)[0]
		dead.Kill()
		testenv.Sleep(10 * time.Second)
		for _, line := range []string{"topics compact t", "topics compact t --dry-run", "topics compact t --wait"} {
			got := run(line)
			assert.Equal(t, cli.ExitRuntime, got.code, line)
			assert.Contains(t, got.stderr, "NO_QUORUM", line)
		}
	})
}

func TestGroupsRmWaitsForALeaderUntilItsTimeout(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		node := c.Nodes[0]
		start := func(line string) func() outcome {
			return startOnMemnet(t.Context(), node.Addr, nil, strings.Fields(line+" --no-routing")...).wait
		}
		for _, line := range []string{"topics create single replicas=1", "produce triple a", "consume triple -g g -n 1"} {
			got := start(line)()
			require.Equal(t, cli.ExitOK, got.code, "%s: %s", line, got.stderr)
		}
		testenv.Sleep(5 * time.Second) // the member's partition is released after it has left
		dead := c.Leader("single", 0)
		node = c.Others(dead)[0]
		dead.Kill()
		testenv.Sleep(10 * time.Second)

		got := start("groups rm g --yes")()
		assert.Equal(t, cli.ExitTimeout, got.code)
		assert.Contains(t, got.stderr, "single/0 has no leader")

		wait := start("groups rm g --yes --timeout 1m")
		testenv.Sleep(10 * time.Second)
		dead.Start()
		got = wait()
		assert.Equal(t, cli.ExitOK, got.code, got.stderr)
	})
}
