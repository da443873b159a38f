package activity

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// explainCounts explains a queue with a worker, as another node would report it.
func explainCounts(t *testing.T, r Reading, counts Counts) Queue {
	r.Partitions, r.Account = 1, Account{Partitions: 1, Counts: counts}
	r.AddWorker("w", WorkerReading{Connected: true})
	sent, err := json.Marshal(&r)
	require.NoError(t, err)
	var received, sum Reading
	require.NoError(t, json.Unmarshal(sent, &received))
	sum.Add(&received)
	return Explain(&sum, Coverage{Partitions: 1}, Subject{Topic: "t"})
}

func TestEveryLineIsShownOnceAndEndsIdle(t *testing.T) {
	require.Equal(t, Idle, explainCounts(t, Reading{}, Counts{}).State)
	usual := setOf(Stored, Scheduled, BecameDue, Replayed, WaitsForWorker, WaitsForKey, WaitsForRate, Leased, Delivered, DeliveryAcked, JobAcked, BacklogBefore, LeasedBefore, Filtered, Unexamined,
		Delayed, DelayedBatches)
	for line := range Lines {
		var counts Counts
		counts[line] = 1234
		got := explainCounts(t, Reading{}, counts)
		require.NotEqual(t, Idle, got.State, line)

		m, unusual := got.LastMinute, false
		shown := m.Jobs.Before + m.Leases.Before + m.Leases.Added
		for _, section := range m.Sections {
			for _, entry := range section.Lines {
				require.NotEmpty(t, entry.Label)
				shown += entry.Count
				unusual = unusual || entry.Unusual
			}
		}
		require.EqualValues(t, 1234, shown, line)
		require.Equal(t, usual&setOf(line) == 0, unusual, line)
		if unusual {
			require.Contains(t, got.Diagnosis, "1,234 "+lineSpecs[line].many)
		}
	}
}

func TestALineIsNamedWhenItsFindingHasNoRoomInTheSentence(t *testing.T) {
	r := Reading{Rates: Rates{Acked: 9, Expired: 3, Dead: 3, Failed: 3, Withdrawn: 2, Superseded: 1}}
	got := explainCounts(t, r, Counts{JobAcked: 540, JobExpired: 180, JobDead: 180, JobPurged: 120, JobReplaced: 60})
	require.Regexp(t, `expire before.*jobs die.*purged or dead-lettered 120 jobs in the last minute; in the last minute, 60 jobs were replaced\.$`, got.Diagnosis)
}

// Two relays of an outbox can each publish every row.
func TestDuplicatesBesideOtherWorkAreNotMentioned(t *testing.T) {
	require.NotContains(t, explainCounts(t, Reading{}, Counts{Stored: 50, Duplicate: 50}).Diagnosis, "duplicate")
	require.Contains(t, explainCounts(t, Reading{}, Counts{Duplicate: 2}).Diagnosis, "2 publishes were duplicates")
}

func TestDelaysAreMentionedOnlyWithoutOtherWork(t *testing.T) {
	require.Contains(t, explainCounts(t, Reading{}, Counts{DelayedBatches: 8}).Diagnosis, "8 delayed publishes are not due yet")
	require.NotContains(t, explainCounts(t, Reading{}, Counts{DelayedBatches: 8, Stored: 1}).Diagnosis, "delayed")
}

func TestQuotedCommandsAreListed(t *testing.T) {
	require.Empty(t, explainCounts(t, Reading{}, Counts{}).Commands)
	require.Equal(t, []Command{{"cron ls", "millrace cron ls"}}, explainCounts(t, Reading{}, Counts{BlockedSchedules: 1}).Commands)
	dying := Explain(&Reading{Partitions: 1, Rates: Rates{Acked: 1, Dead: 1}}, Coverage{Partitions: 1}, Subject{Topic: "t", Queue: "a b"})
	require.Equal(t, []Command{{"dlq ls", "millrace dlq ls t --queue 'a b'"}}, dying.Commands)
}

func TestOnlySomeUnusualLinesNeedAttention(t *testing.T) {
	for _, test := range []struct {
		counts Counts
		state  State
	}{
		{Counts{BlockedSchedules: 1}, Unusual},
		{Counts{Stored: 50, Duplicate: 50}, Healthy},
		{Counts{Duplicate: 9}, Healthy},
		{Counts{Stored: 1, Duplicate: 10}, Unusual},
		{Counts{DeliveryAcked: 60_000, DeliveryReleased: 60}, Healthy},
		{Counts{DeliveryAcked: 99, ResultDropped: 1}, Unusual},
	} {
		require.Equal(t, test.state, explainCounts(t, Reading{}, test.counts).State, test.counts)
	}
}

func TestOneLongJobIsHangingOnlyAfterAnHour(t *testing.T) {
	stateWith := func(jobs int, age time.Duration) State {
		r, w := Reading{Leased: uint64(jobs), Rates: Rates{Acked: 1}, Slowest: time.Second}, WorkerReading{Held: uint64(jobs), HeldFor: age}
		w.LongHeld.Add(age, jobs)
		r.AddWorker("w", w)
		return explainCounts(t, r, Counts{}).State
	}
	require.Equal(t, Healthy, stateWith(1, 59*time.Minute))
	require.Equal(t, Hanging, stateWith(1, time.Hour), "alerts on hanging must still find a job that never ends")
	require.Equal(t, Hanging, stateWith(2, time.Minute))
}

func TestUnusualLinesAreNamedBesideAWorkerThatMayHaveDied(t *testing.T) {
	r := Reading{Partitions: 1, Ready: 5, Leased: 1, Oldest: time.Minute}
	r.Account = Account{Partitions: 1, Counts: Counts{BlockedSchedules: 1}}
	r.AddWorker("w", WorkerReading{Held: 1, HeldFor: 20 * time.Second, Seen: 20 * time.Second})
	got := Explain(&r, Coverage{Partitions: 1}, Subject{})
	require.Equal(t, Stalled, got.State)
	require.Regexp(t, `^1 worker that holds 1 job .* may have died; 1 schedule is blocked`, got.Diagnosis)
}

func TestJobsBehindATransactionAreInTheAccount(t *testing.T) {
	for age, unusual := range map[time.Duration]bool{time.Second: false, time.Minute: true} {
		got := explainCounts(t, Reading{Held: Held{Messages: 23, Age: age}}, Counts{})
		require.Equal(t, unusual, got.Drain == nil, "short transactions leave no gaps in the metric")
		lines := map[string][]Entry{}
		for _, section := range got.LastMinute.Sections {
			lines[section.Name] = section.Lines
		}
		require.Contains(t, lines["upcoming"], Entry{Name: "behind_transaction", Label: "behind a transaction", Count: 23, Unusual: unusual})
	}
}

func TestAccountLeavesOutPartitionsWithoutOne(t *testing.T) {
	var sum Reading
	sum.Add(&Reading{Partitions: 2})
	require.Nil(t, Explain(&sum, Coverage{Partitions: 2}, Subject{}).LastMinute)
	sum.Add(&Reading{Partitions: 1, Account: Account{Partitions: 1, Covered: Window, Counts: Counts{DelayedBatches: 1}, NextDue: 5 * time.Hour}})
	sum.Add(&Reading{Partitions: 1, Account: Account{Partitions: 1, Covered: Interval}})
	got := Explain(&sum, Coverage{Partitions: 4}, Subject{})
	require.Equal(t, 2, got.LastMinute.Partitions)
	require.Equal(t, Interval.Seconds(), got.LastMinute.Seconds)
	require.Contains(t, got.Diagnosis, "none within 5 hours")
}
