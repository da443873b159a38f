package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestAwaitEndsWhenANodeAnswersOrAtItsLimit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.Options{Nodes: 3})
		c.Settle()
		node := c.Nodes[0]
		node.Kill()
		require.Equal(t, cli.ExitUnreachable, startOnMemnet(t.Context(), node.Addr, nil, "cluster", "await").wait().code)

		waiting := startOnMemnet(t.Context(), node.Addr, nil, "cluster", "await")
		testenv.Sleep(time.Minute)
		node.Start()
		got := waiting.wait()
		require.Zero(t, got.code, got.stderr)
	})
}

// test/deploy runs the command against real nodes.
func TestCheckMembersNeedsTheSameCountFromEveryNode(t *testing.T) {
	node := func(stats string) string {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintf(w, `{"stats":{%s}}`, stats) }))
		t.Cleanup(s.Close)
		return s.Listener.Addr().String()
	}
	ofTwo, ofThree, starting := node(`"cluster_nodes":2`), node(`"cluster_nodes":3`), node("")
	check := func(second string) outcome {
		return startIn(t.Context(), cli.World{Now: time.Now}, "cluster", "check-members", ofTwo, second).wait()
	}
	require.Zero(t, check(ofTwo).code)
	for second, want := range map[string]string{ofThree: "has 3 members, and only 2 would stay", starting: "has joined no cluster"} {
		got := check(second)
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, want)
	}
}
