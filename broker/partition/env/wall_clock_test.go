package env_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/env"
)

func TestSteadyTimeIsNotSet(t *testing.T) {
	now, passed := int64(1000), int64(5)
	c := env.NewWallClock(func() int64 { return now }, func() int64 { return passed })
	now, passed = now+70, passed+20
	require.EqualValues(t, 1020, c.Steady())
	at, offset := c.Read()
	require.EqualValues(t, 1070, at)
	require.EqualValues(t, 1045, offset)
	now = -5
	require.EqualValues(t, 1020, c.Steady())

	c = env.NewWallClock(func() int64 { return now }, nil)
	now = 9
	require.EqualValues(t, 9, c.Steady())
	_, offset = c.Read()
	require.Zero(t, offset)
}

func TestSlewingIsNotSetting(t *testing.T) {
	for by, want := range map[int64]bool{0: false, 999_999_999: false, -999_999_999: false, 1_000_000_000: true, -1_000_000_000: true} {
		require.Equal(t, want, env.ClockWasSet(by), "%d", by)
	}
}

func TestEndsLastFromNowWhenTheClockWasSetBack(t *testing.T) {
	require.EqualValues(t, 130, env.RebaseDeadline(130, 100, 100))
	require.EqualValues(t, 130, env.RebaseDeadline(130, 100, 120), "time has passed")
	require.EqualValues(t, 70, env.RebaseDeadline(130, 100, 40), "30 from now")
	require.EqualValues(t, 70, env.RebaseDeadline(70, 100, 50), "reckoned by the clock that was set back")
	require.EqualValues(t, 0, env.RebaseDeadline(0, 100, 50))
}
