package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/flows"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

func addQueue(t *testing.T, p *Core, generation uint32, name string) {
	_, err := p.ApplySubscription(&protocol.SubscriptionRecord{Action: protocol.SubscriptionCreated, Generation: generation,
		Spec: protocol.SubscriptionSpec{Name: name}})
	require.NoError(t, err)
}

// openWithDeadSteps returns a partition whose queue of generation 1 has dead steps. Their fingerprints are their offsets.
func openWithDeadSteps(t *testing.T, count uint64) *Core {
	p := openPartition(t)
	addQueue(t, p, 1, "q")
	st := p.lockState()
	defer st.Unlock()
	for i := range count {
		st.logDeadSteps(&flow.DeadSteps{Generation: 1, Deaths: []flow.Death{{Offset: i, Fingerprint: i, CallbackOf: flow.NoBatch}}})
	}
	_, err := st.appendRecords(false)
	require.NoError(t, err)
	return p
}

func TestDeadStepsAreForgottenWhenTheyOverdrawTheBudget(t *testing.T) {
	const count = 3 * flows.KeptDeadSteps
	p := openWithDeadSteps(t, count)
	p.shrink()
	p.shrink()
	require.Equal(t, count, idleState(p).queues[1].flows.Batches.DeadSteps())

	p.rt.Memory.SetLimit(overdrawnBudget)
	for _, left := range []int{count / 2, flows.KeptDeadSteps, flows.KeptDeadSteps} {
		p.shrink()
		require.NoError(t, p.Inspect().Rebuild())
		table := idleState(p).queues[1].flows.Batches
		require.Equal(t, left, table.DeadSteps())
		require.True(t, table.HasDied(count-1), "the newest")
		require.InDelta(t, table.DeadStepMemory(), p.memory.Bytes(budget.JobIndexes), 1024)
	}
}

func TestDeadStepsHideTheirCopiesFromAQueueWhoseBackfillRestarts(t *testing.T) {
	p := openWithDeadSteps(t, 1)
	addQueue(t, p, 2, "audit")
	st := p.lockState()
	defer st.Unlock()
	st.queues[2].backfill = new(backfill)
	st.routeCopy(1, 0, true, protocol.Prelude{})
	body := bodyOf(st)
	st.queues = nil
	_, err := st.restoreCheckpoint(body)
	require.NoError(t, err)
	audit := st.queues[2].machine
	audit.Extend(2)
	require.Equal(t, protocol.StateSettled, audit.State(1))
}
