package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestAGroupExpiresOnlyAfterATimeWithoutCommitsAndReaders(t *testing.T) {
	withRunning(t, func(r *running) {
		groups := &r.p.groups
		expire := func() (bool, error) { return groups.Expire(r.Context(), "g", time.Minute) }
		r.pass(time.Second)
		require.NoError(r, r.p.Commit(r.Context(), "g", 0))
		r.pass(time.Second)
		require.Equal(r, time.Second, groups.Idle("g"))

		first, second := groups.Hold("g"), groups.Hold("g")
		first()
		r.pass(2 * time.Minute)
		_, err := expire()
		require.ErrorIs(r, err, protocol.Exists)
		second()
		r.pass(time.Second)
		require.Equal(r, time.Second, groups.Idle("g"))

		r.crash()
		groups = &r.p.groups
		r.pass(time.Minute)
		require.Equal(r, time.Minute, groups.Idle("g"), "since the start")
		for _, want := range []bool{true, false} {
			known, err := expire()
			require.NoError(r, err)
			require.Equal(r, want, known)
			r.requireDurable()
		}
		r.crash()
		require.False(r, r.p.Knows("g"))
	})
}
