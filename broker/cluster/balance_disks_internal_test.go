//go:build !skiplong

package cluster

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

func TestDiskUseFollowsReplicasAtOnceAndOtherFilesOnlyIfTheyStay(t *testing.T) {
	var h diskHistory
	start := time.Unix(1, 0)
	for minute, step := range []struct{ replica, other, want int64 }{
		{30, 10, 40},
		{50, 35, 60}, // a replica has arrived, and a compaction runs
		{50, 10, 60},
		{50, 30, 60},
		{50, 30, 60},
		{50, 30, 60},
		{50, 30, 80},
	} {
		disks := map[meta.NodeID]meta.Disk{1: {Size: 100, Used: step.replica + step.other, Replicas: map[meta.PartitionID]int64{{Topic: 1}: step.replica}}}
		h.sample(disks, start.Add(time.Duration(minute)*time.Minute), 2*time.Minute)
		h.steady(disks)
		require.Equal(t, step.want, disks[1].Used, "minute %d", minute)
		require.Equal(t, step.replica+step.other-step.want, disks[1].Recent, "minute %d", minute)
	}
}
