//go:build !skiplong

package cluster

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/manifest"
)

func TestRecoveryGathersAMergedSegmentThatIsSmallerThanItsFirstPart(t *testing.T) {
	segment := func(first, last uint64, size int64) manifest.Segment {
		return manifest.Segment{FirstIndex: first, EndIndex: last, Size: size}
	}
	have := []manifest.Segment{segment(1, 2, 500), segment(7, 8, 500), segment(9, 10, 100)}
	merged, compacted, fuller, lost := segment(1, 6, 300), segment(7, 8, 300), segment(9, 10, 300), segment(11, 20, 300)
	require.Equal(t, []manifest.Segment{merged, fuller}, worthGathering([]manifest.Segment{merged, compacted, fuller, lost}, have, 15))
}
