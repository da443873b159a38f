package consume

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAFailureJustBeforeTheSignalBelongsToTheStop(t *testing.T) {
	for _, c := range []struct {
		terminated bool
		signalIn   time.Duration
		want       bool
	}{
		{false, 0, true},
		{false, 49 * time.Millisecond, true},
		{false, 51 * time.Millisecond, false},
		{true, 999 * time.Millisecond, true},
		{true, 1001 * time.Millisecond, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			stop, cancel := context.WithTimeout(t.Context(), c.signalIn)
			defer cancel()
			require.Equal(t, c.want, failedByStop(stop, jobResult{Exit: 1, Terminated: c.terminated}), "%+v", c)
		})
	}
}
