package replica

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAFollowerIsInSyncWhileItReachesEachCommitIndexInTime(t *testing.T) {
	var p syncTracker
	for _, step := range []struct {
		match, commit, now uint64
		inSync             bool
	}{
		{0, 0, 0, false}, // nothing is known of it
		{10, 10, 0, true},
		{10, 20, 1, true},
		{20, 30, syncTicks, true}, // always behind, but in time
		{25, 40, 2*syncTicks - 1, true},
		{25, 40, 2 * syncTicks, false},
		{30, 40, 2 * syncTicks, false}, // too late
		{40, 50, 2*syncTicks + 1, true},
	} {
		p.update(step.match, step.commit, step.now)
		require.Equal(t, step.inSync, p.inSync, "%+v", step)
	}
}
