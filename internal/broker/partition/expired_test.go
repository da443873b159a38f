package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestAQueueDropsRemovedMessagesInSteps(t *testing.T) {
	const removed = 2*trimStep + 1
	p := openPartition(t)
	p.applySubscription(p.log, &protocol.SubscriptionRecord{Action: protocol.SubscriptionCreated, Generation: 1}, 1)
	q := p.state.queues[1]
	var floors []uint64
	for more := true; more; {
		var err error
		more, err = q.trimOnce(p.log, removed)
		require.NoError(t, err)
		floors = append(floors, q.machine.Floor())
	}
	require.Equal(t, []uint64{trimStep, 2 * trimStep, removed}, floors)
	require.EqualValues(t, removed, q.uncounted)
	delete(p.state.queues, 1) // the log does not have these messages
}
