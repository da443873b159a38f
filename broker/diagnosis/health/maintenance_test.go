package health

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/adminwire"
)

func TestOnlyATaskThatKeepsFailingIsAProblem(t *testing.T) {
	var now time.Duration
	m, at, cause := NewMaintenance(func() int64 { return int64(now) }), Place{"t", 1}, errors.New("no luck")
	problems := func() []adminwire.HealthProblem {
		var r Report
		m.AddTo(&r, func(error) bool { return false })
		require.EqualValues(t, len(r.Problems(nil)), r.FailingTasks())
		return r.Problems(nil)
	}
	fail := func(task Task, at Place, rounds int) {
		for range rounds {
			now += 10 * time.Second
			m.Note(task, at, cause)
		}
	}

	fail(Retention, at, 2)
	m.Note(Retention, at, nil)
	fail(Retention, at, 2)
	require.Empty(t, problems(), "a success ends the streak")
	fail(Retention, at, 1)
	m.Note(Checkpoint, at, nil)
	require.Equal(t, []adminwire.HealthProblem{{Check: "maintenance", Topic: "t", Text: "t/1 is not maintained: retention has failed for 20s: no luck; until it succeeds, the log keeps growing"}}, problems())
	m.Forget(at)
	require.Empty(t, problems())

	fail(MetadataSnapshot, Place{}, 3)
	require.Equal(t, []adminwire.HealthProblem{{Check: "maintenance", Topic: "", Text: "saving a snapshot of the metadata has failed for 20s: no luck; until it succeeds, the metadata log keeps growing"}}, problems())
	now += usualMemory + 1
	require.Empty(t, problems(), "it is no longer tried")
}

func TestSlowTasksKeepFailingHoweverLongAnAttemptTakes(t *testing.T) {
	for _, task := range []Task{Compaction, ReplicaFiles} {
		var now time.Duration
		m, at := NewMaintenance(func() int64 { return int64(now) }), Place{"t", 1}
		for range 2 {
			m.Note(task, at, errors.New("no luck"))
			now += time.Hour
		}
		require.Len(t, m.failures(), 1)
		m.Note(task, at, nil)
		require.Empty(t, m.failures())
	}
}
