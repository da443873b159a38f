package activity

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/queue"
)

func TestFindingsSurviveTheSumOfPartitionsAndHideTextFromNonReaders(t *testing.T) {
	private := &Job{Error: Quote("private")}
	for _, test := range []struct {
		reading  Reading
		state    State
		sentence string
	}{
		{Reading{Late: 3}, Stalled, "3 delayed or retrying jobs may be late"},
		{Reading{Retrying: 2, Unwritten: 2}, Dying, "2 dead jobs wait for the dead-letter topic"},
		{Reading{Rates: Rates{Acked: 9, Damaged: 1}, Death: private}, Dying, "10% of the jobs die."},
		{Reading{Rates: Rates{Acked: 999, Dead: 1, Failed: 1}}, Healthy, "; less than 1% of the jobs die."},
		{Reading{Rates: Rates{Acked: 9, Failed: 1}, Failure: private}, Repeating, "are repeated."},
		{Reading{Refused: Refusals{1, "QUOTA", private.Error, false}}, Refusing, "last with QUOTA."},
		{Reading{Rates: Rates{Published: 9, Acked: 9}, Refused: Refusals{Messages: 1}}, Healthy, "; less than 1% of the publishes"},
	} {
		sum := Reading{Partitions: 1}
		sum.AddWorker("w", WorkerReading{Connected: true})
		test.reading.Partitions = 1
		sum.Add(&test.reading)
		got := Explain(&sum, Coverage{Partitions: 2}, Subject{})
		require.Contains(t, got.Diagnosis, test.sentence)
		require.Equal(t, test.state, got.State, got.Diagnosis)
	}
}

func TestLostLeaseIsNotBlamedOnTheJobAlone(t *testing.T) {
	var e evidence
	e.Readable = true
	require.Contains(t, e.failures(&Job{Failures: 3, Error: Quote(queue.ReasonLost)}), "another job")
	require.NotContains(t, e.failures(&Job{Failures: 3, Error: Quote("timeout")}), "another job")
}

func TestJobsAreCountedOverTheTimeThatEachPartitionWasMeasured(t *testing.T) {
	var node Reading
	node.Add(&Reading{Partitions: 1, Measured: Window, Rates: Rates{Superseded: 1}})
	node.Add(&Reading{Partitions: 1, Measured: 5 * time.Second, Rates: Rates{Superseded: 20}}) // it has a new leader
	sent, err := json.Marshal(&node)
	require.NoError(t, err)
	var received, sum Reading
	require.NoError(t, json.Unmarshal(sent, &received))
	sum.Add(&received)
	sum.Add(&Reading{Partitions: 2, Measured: 10 * time.Second, Rates: Rates{Superseded: 4}})
	sum.AddWorker("w", WorkerReading{Connected: true})
	require.Contains(t, Explain(&sum, Coverage{Partitions: 4}, Subject{}).Diagnosis, "replaced 200 jobs in the last minute")
}
