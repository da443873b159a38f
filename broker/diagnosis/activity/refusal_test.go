package activity

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOneRefusalDoesNotStallSlowJobs(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(*evidence)
		stalled bool
	}{
		"no job has finished yet": {func(*evidence) {}, false},
		"jobs take ten minutes":   {func(e *evidence) { e.Handled, e.HandlerSeconds = 1, 600 }, false},
		"noted twice":             {func(e *evidence) { e.Refusal.FirstAgo += time.Millisecond }, false},
		"jobs take a second":      {func(e *evidence) { e.Handled, e.HandlerSeconds = 1, 1 }, true},
		"refused again":           {func(e *evidence) { e.Refusal.Ago = time.Second }, true},
		"no job is leased":        {func(e *evidence) { e.Leased = 0 }, true},
	} {
		e := &evidence{Reading: &Reading{}, workers: 1}
		e.Ready, e.Leased = 5, 1
		e.Oldest = time.Hour
		e.LastFinish = Ago{Time: 50 * time.Second, Known: true}
		e.Refusal = &Refusal{Ago: 40 * time.Second, FirstAgo: 40 * time.Second}
		c.change(e)
		require.Equal(t, c.stalled, e.stalledByRefusals(), name)
	}
}
