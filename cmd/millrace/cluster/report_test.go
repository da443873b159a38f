package cluster

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/protocol/adminwire"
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

func TestStatusNamesFullFollowersAndCriticalZones(t *testing.T) {
	var out strings.Builder
	printClusterStatus(&out, &adminwire.Status{ZoneDependent: 3, ZoneExamples: map[string]string{"t/1": "a"},
		Partitions: []adminwire.Partition{{Topic: "t", CriticalZone: "b", Replicas: []adminwire.Replica{{Client: "h:1", State: adminwire.InSync, DiskFull: true}}}}})
	require.Contains(t, out.String(), "t/0 needs zone b for its majority\n  t/1 needs zone a for its majority\n  and 1 more")
	require.Contains(t, out.String(), "h:1 disk-full")
}

func TestStatusShowsHowFarNodesHaveCaughtUp(t *testing.T) {
	var out strings.Builder
	printClusterStatus(&out, &adminwire.Status{Nodes: []adminwire.Node{
		{Client: "a:1"},
		{Client: "b:1", CopyBytesLeft: 3 << 30, CopyBytesTotal: 4 << 30, CopyBytesPerSecond: 64 << 20, CopySecondsLeft: 48},
		{Client: "c:1", CopyBytesLeft: 1 << 20, CopyBytesTotal: 1 << 20},
	}})
	require.Equal(t, 2, strings.Count(out.String(), "catching up: "))
	require.Contains(t, out.String(), "catching up: b:1 has 1.00 GiB of 4.00 GiB (25%); about 48s left at 64.0 MiB/s\n")
	require.Contains(t, out.String(), "(0%); the remaining time is not known yet\n")
}
