package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestMemoryLimitIsBelowTwiceTheBudgetUnlessMoreIsNeeded(t *testing.T) {
	const budget = 256 << 20
	require.Less(t, memoryUse{needed: budget + 100<<20}.limit(budget), int64(2*budget), "one request may exceed the budget")
	require.Greater(t, memoryUse{needed: 4 * budget}.limit(budget), int64(5*budget))
}

func TestMemoryIsReturnedOnlyWhileIdle(t *testing.T) {
	before := readMemoryUse()
	require.Positive(t, before.resident)
	now := before
	require.False(t, now.releaseDue(before, before, time.Second))
	require.True(t, now.releaseDue(before, before, releaseInterval))
	now.resident += before.needed + 2*minGarbage
	require.True(t, now.releaseDue(before, before, time.Second))
	now.allocated += idleAllocation
	require.False(t, now.releaseDue(before, before, releaseInterval))
}
