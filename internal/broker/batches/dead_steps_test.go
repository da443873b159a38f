package batches

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/message/flow"
)

func die(t *Table, offset, fingerprint uint64) {
	t.ApplyDeadSteps(&flow.DeadSteps{Deaths: []flow.Death{{Offset: offset, Fingerprint: fingerprint, CallbackOf: flow.NoBatch}}}, 0)
}

func TestTheOldestDeadStepsAreForgottenWithTheirEquals(t *testing.T) {
	table := new(Table)
	open(table, 0, 100)
	die(table, 100, 7)
	die(table, 101, 7)
	for i := range uint64(MaxDeadSteps - 1) {
		die(table, 1000+i, 1000+i)
	}
	require.EqualValues(t, (MaxDeadSteps-1)*deadStepMemory, table.DeadStepMemory())
	require.Equal(t, NoCopy, table.Redriven(1<<30, 7, true, 0))
}

func TestAPartThatWasDyingDuringTheCancellationIsCancelled(t *testing.T) {
	table := new(Table)
	open(table, 0, 100)
	table.Cancel(0, "cancelled")
	die(table, 100, 7)
	require.Equal(t, Skip, table.Redriven(200, 7, false, 0))
}

func TestACopyContinuesAnEqualStepThatIsNotCancelled(t *testing.T) {
	table := new(Table)
	die(table, 100, 7)
	die(table, 101, 7)
	table.Cancel(100, "cancelled")
	require.Equal(t, Deliver, table.Redriven(200, 7, true, 0))
	require.EqualValues(t, 200, table.Latest(101))
	require.Equal(t, Skip, table.Redriven(201, 7, true, 0))
}
