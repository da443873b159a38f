//go:build !skiplong

package group

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestCallsGrowOnlyIfTheHandlerIsSlowWhateverItGets(t *testing.T) {
	const hold = 5 * time.Minute
	type call struct {
		records int
		took    time.Duration
	}
	for name, earlier := range map[string][]call{
		"no call":              nil,
		"a quick call":         {{1, time.Second}},
		"a slow single record": {{1, 12 * time.Second}},
		"a cold start":         {{2, 15 * time.Second}, {1, 12 * time.Second}},
		"a quiet topic":        {{1, time.Millisecond}, {2, time.Millisecond}, {1, 12 * time.Second}},
		"a slowdown":           {{2, 20 * time.Millisecond}, {256, 2560 * time.Millisecond}, {1000, 19 * time.Second}},
	} {
		limitAfterBacklog := func(overhead, each time.Duration) int {
			size := callSize{limit: firstCallRecords}
			for _, c := range earlier {
				size.adapt(c.records, c.took, hold)
			}
			for range 40 {
				size.adapt(size.limit, overhead+time.Duration(size.limit)*each, hold)
			}
			return size.limit
		}
		assert.Equal(t, maxCallRecords, limitAfterBacklog(12*time.Second, 0), name)
		assert.Equal(t, maxCallRecords, limitAfterBacklog(40*time.Second, 0), name)
		assert.Equal(t, 1, limitAfterBacklog(0, 20*time.Second), "one record still finishes at a stop, after %s", name)
		assert.Equal(t, 100, limitAfterBacklog(0, 100*time.Millisecond), name)
	}
}
