package group

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCallsGrowOnlyIfTheHandlerIsSlowWhateverItGets(t *testing.T) {
	const hold = 5 * time.Minute
	limitAfterCalls := func(overhead, each time.Duration) int {
		size := callSize{limit: firstCallRecords}
		size.adapt(1, time.Second, hold) // one quick call does not count for ever
		for range 40 {
			size.adapt(size.limit, overhead+time.Duration(size.limit)*each, hold)
		}
		return size.limit
	}
	require.Equal(t, maxCallRecords, limitAfterCalls(12*time.Second, 0))
	require.Equal(t, maxCallRecords, limitAfterCalls(40*time.Second, 0))
	require.Equal(t, 1, limitAfterCalls(0, 20*time.Second), "one record still finishes at a stop")
	require.Equal(t, 100, limitAfterCalls(0, 100*time.Millisecond))
}
