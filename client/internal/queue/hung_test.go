//go:build !skiplong

package queue

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// The timer of a grace period can fire just as its handler returns, too late to be stopped.
func TestALateEndOfGraceLeavesTheNextJobAlone(t *testing.T) {
	returned := new(Delivery)
	next := job{d: new(Delivery), ctx: t.Context(), hasTimeout: true}
	r := &runner{job: next}
	new(workerGroup).endGrace(r, returned)
	require.Equal(t, next, r.job)
}
