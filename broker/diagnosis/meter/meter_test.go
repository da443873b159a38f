package meter

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

func TestEveryOutcomeOfALeaseEndsItsDelivery(t *testing.T) {
	verb := protocol.SettledAcked
	for ; !strings.ContainsAny(verb.String(), "0123456789"); verb++ { // an unknown one is a number
		_, ends := deliveryOutcome(&protocol.Settled{Verb: verb, Lease: 1})
		require.Equal(t, verb != protocol.SettledExtended, ends, verb)
	}
	require.Greater(t, verb, protocol.SettledSnoozed)
}

func TestCountingForTheAccountAllocatesNothing(t *testing.T) {
	q := Queue{Meter: new(Meter)}
	var in Intake
	items := []protocol.Settled{
		{Verb: protocol.SettledAcked, Lease: 1, Records: 1},
		{Verb: protocol.SettledAcked, Lease: 1, Records: 1, Reason: jobwire.NoResultReason("too large")},
		{Verb: protocol.SettledRetry, Lease: 1, Records: 1, Reason: "timeout"},
	}
	parts := []producerstate.Part{{Duplicate: true, Records: 1}}
	require.Zero(t, testing.AllocsPerRun(10, func() {
		q.Meter.Enter(3)
		q.countOutcomes(items, 1)
		in.AddDuplicates(parts)
	}))
	require.EqualValues(t, 11, q.Meter.Last(0, 0).Account()[activity.ResultDropped])
}
