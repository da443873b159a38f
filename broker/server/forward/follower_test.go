package forward

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// stuckView is a follower whose log stays empty, as on a hung disk.
type stuckView struct {
	View
	log storage.Log
}

func (v *stuckView) Log() *storage.Log { return &v.log }

func TestAReadingFailsWhenItsReplicaLacksThePreviousEnd(t *testing.T) {
	for name, checks := range map[string][]LogState{
		"behind":        {{Led: true}, {Led: true}, {Led: true, End: 5}, {Led: true, End: 5}},
		"silent leader": {{Led: true}, {}},
	} {
		woken := 0
		r := &Reading{view: new(stuckView), wake: func() { woken++ }}
		for i := range checks {
			require.Zero(t, woken, "%s: before check %d", name, i)
			r.compare(&checks[i])
		}
		require.Equal(t, 1, woken, name)
		_, err := r.Next(new(storage.Cursor), protocol.NoStop, 1)
		require.ErrorIs(t, err, protocol.NotLeader, name)
	}
}
