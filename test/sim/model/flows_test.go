package model

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestARedriveIsRejectedOnlyIfTheBrokerCannotTellWhetherItIsOutdated(t *testing.T) {
	for _, c := range []struct {
		name     string
		settings FlowSettings
		key      string
		moved    bool
		allowed  bool
	}{
		{name: "the original may be removed", settings: FlowSettings{AnyLatest: true, Forgets: true}, key: "k", allowed: true},
		{name: "the key has moved", settings: FlowSettings{AnyLatest: true}, key: "k", moved: true, allowed: true},
		{name: "the log has all jobs of the key", settings: FlowSettings{AnyLatest: true}, key: "k"},
		{name: "the queue lacks latest", settings: FlowSettings{Forgets: true}, key: "k", moved: true},
		{name: "the job has no key", settings: FlowSettings{AnyLatest: true, Forgets: true}},
	} {
		t.Run(c.name, func(t *testing.T) {
			job := &FlowJob{Name: "0", Key: c.key, Runs: []*FlowRun{{Attempt: 1, HitBug: true}},
				Redriven: []uint64{0}, MayBeOutdated: true, KeyMoved: c.moved}
			h := Flows{FlowSettings: c.settings, Flows: []*Flow{{First: job, Publish: Call{Outcome: Done}}}}
			h.MaxAttempts = []int{0}
			violations := h.Check()
			if c.allowed {
				require.Empty(t, violations)
				return
			}
			require.Len(t, violations, 1)
			require.Contains(t, violations.Describe(), "flow/redrive")
		})
	}
}
