package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/memlimit"
)

func TestMemoryLimitIsBelowTwiceTheBudgetUnlessMoreIsNeeded(t *testing.T) {
	const budget = 256 << 20
	require.Less(t, memoryUse{needed: budget + 100<<20}.limit(budget, memlimit.None), int64(2*budget), "one request may exceed the budget")
	require.Greater(t, memoryUse{needed: 4 * budget}.limit(budget, memlimit.None), int64(5*budget))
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

func TestSteadyLoadOnASmallHeapForcesNoCollection(t *testing.T) {
	before := memoryUse{needed: maxBallast}
	now := memoryUse{needed: maxBallast, resident: idleAllocation / 2, allocated: idleAllocation / 2}
	require.False(t, now.releaseDue(before, before, time.Second))
	require.True(t, now.releaseDue(now, before, time.Second), "the load has ended")
}

func TestMemoryDefaultsFollowTheContainer(t *testing.T) {
	const usual, limit = 256 << 20, 192 << 20
	require.EqualValues(t, limit, memoryUse{needed: limit}.limit(usual, limit))

	g := &gateway{memoryLimit: limit, listeners: make([]*listener, 2)}
	require.EqualValues(t, limit/8, g.addBudget(usual, false))
	require.Zero(t, g.reservedForRequests())
	require.EqualValues(t, limit/2, g.addBudget(limit/2, true))
	require.EqualValues(t, limit/8*3, g.reservedForRequests())
}
