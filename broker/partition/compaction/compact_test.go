//go:build !skiplong

package compaction

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/memory/budget"
)

func TestTheMapOfCompactionFollowsTheBudget(t *testing.T) {
	for limit, want := range map[int64]int64{1: 1 << 20, 64 << 20: 16 << 20, budget.Unlimited: 64 << 20} {
		require.Equal(t, want, mapBytes(limit))
	}
}
