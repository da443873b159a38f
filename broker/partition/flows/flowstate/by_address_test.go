package flowstate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/flow"
)

func TestARewindForgetsOnlyTheCancelledJobsThatItReplays(t *testing.T) {
	var table Table
	step := flow.Death{Offset: 6, Fingerprint: 99, CallbackOf: flow.NoBatch}
	table.ApplyDeadSteps(&flow.DeadSteps{Deaths: []flow.Death{DeathByAddress(1), DeathByAddress(5), step}}, 0)
	table.ForgetByAddress(2, 10)
	for job, want := range map[uint64]bool{1: true, 5: false, 6: true} {
		_, known := table.FateOf(job)
		require.Equal(t, want, known, job)
	}
}
