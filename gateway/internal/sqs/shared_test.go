//go:build !skiplong

package sqs

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestOnlyTheEndOfALargeLogIsTraced(t *testing.T) {
	for size, want := range map[uint64]uint64{0: 1000, 1 << 20: 1000, 10 << 20: 1900, 1 << 40: 1999} {
		require.Equal(t, want, startOfLast(protocol.PartitionInfo{Start: 1000, End: 2000, Bytes: size}, 1<<20))
	}
}
