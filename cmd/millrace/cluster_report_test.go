package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestRecoveryPreviewNamesDamagedCopies(t *testing.T) {
	var out strings.Builder
	last := time.Unix(60, 0).UTC()
	printRecovery(&out, &cluster.Recovery{Outcome: cluster.Previewed,
		Metadata: cluster.KeptMetadata{From: "a", Unused: []cluster.DamagedCopy{{From: "b", Newer: true, End: 4, Last: last, Damage: "why"}}},
		Partitions: []cluster.KeptPartition{{Topic: "t", From: "a", End: 3,
			Unused: []cluster.DamagedCopy{{From: "b", Newer: true, End: 9, Last: last, Damage: "why"}, {From: "c", Damage: "why"}}}}}, "a")
	require.Contains(t, out.String(), `not used: a NEWER, damaged copy of t/0 in b; it reaches at least offset 8, appended 1970-01-01T00:01:00.000Z (why)
not used: a damaged copy of t/0 in c; its end is unknown (why)
not used: a NEWER, damaged copy of the metadata in b; it reaches at least 1970-01-01T00:01:00.000Z (why)
`)
}

func TestVerifySummaryCountsFramesThatWereNotCompared(t *testing.T) {
	var out strings.Builder
	v := verification{Incomplete: 1, Frames: 5, Skipped: 2, Partitions: []*adminwire.Comparison{{Topic: "t", Frames: 5, Skipped: 2}}}
	v.print(&out)
	require.Contains(t, out.String(), "t/0: 2 frames not compared")
	require.Contains(t, out.String(), "1 incomplete; 2 frames NOT compared\n")
}

func TestVerifyIncludesTheTransactionCoordinators(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		verify := func() string {
			c.Settle()
			got := startOnMemnet(t.Context(), c.Nodes[0].Addr, nil, "cluster", "verify", "-o", "json").wait()
			require.Zero(t, got.code, got.stderr)
			return got.stdout
		}
		require.NotContains(t, verify(), txn.Topic)
		_, err := c.Client().NewTransactionalProducer(t.Context(), "billing")
		require.NoError(t, err)
		require.Contains(t, verify(), txn.Topic)
	})
}
