package guard

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestStalePasswordsStopNewUsersOnlyWhileTheyAreTried(t *testing.T) {
	var now time.Duration
	g, err := Open(vfs.NewMem(), func() int64 { return int64(now) }, discard)
	require.NoError(t, err)
	from := netip.MustParseAddr("192.0.2.1")
	const users = 3 * auth.FailuresAtOnce
	for i := range users {
		g.RightPassword(from, fmt.Sprint(i), false)
	}
	for now < time.Hour {
		now += nameInterval
		for i := range users {
			_, err := g.AttemptPassword(from, fmt.Sprint(i))
			require.NoError(t, err)
			g.WrongPassword(from, fmt.Sprint(i))
		}
	}
	g.RightPassword(from, fmt.Sprint(users-1), true) // its failure was not counted, so this must free no attempt
	wait, _ := g.AttemptPassword(from, "new")
	require.Equal(t, auth.FailureInterval, wait)
}
