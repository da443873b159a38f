//go:build !skiplong

package group

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
)

// A process that was suspended may run its handler before its timers.
func TestContextOfACallEndsWithTheLeaseWithoutATimer(t *testing.T) {
	m := idler(0)
	m.leaseEnd.Store(0)
	inner, cancel := context.WithCancelCause(t.Context())
	defer cancel(nil)
	ctx := leasedContext{inner, m, cancel}
	require.NoError(t, inner.Err())
	require.ErrorIs(t, ctx.Err(), context.Canceled)
	require.ErrorIs(t, context.Cause(ctx), ErrFenced)
}
