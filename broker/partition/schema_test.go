package partition

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/schema"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
	"github.com/millrace-mq/millrace/storage"
)

func (r *running) requireNumbers(warn bool) {
	r.topic.schema = schema.New(schemawire.History{{Number: 1, Warn: warn, Document: `{"type":"number"}`}})
}

// withValues returns a run of one frame. An empty value is a tombstone. With ids, each message has its value as its ID.
func withValues(t *testing.T, ids bool, values ...string) storage.Entry {
	var batch protocol.Batch
	if ids {
		batch.Prelude.MarkIDs(1)
	}
	for _, text := range values {
		var value []byte
		if text != "" {
			value = []byte(text)
		}
		headers, err := protocol.Headers(nil).Append(protocol.IDHeader, value)
		require.NoError(t, err)
		require.NoError(t, batch.Add([]byte("key"), value, headers))
	}
	run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	return storage.Entry{Run: run}
}

func (r *running) store(e storage.Entry) error {
	return r.p.AppendOnce([]storage.Entry{e}, true, nil)[0].Err
}

// requireViolation checks the records that a refusal names.
func (r *running) requireViolation(err error, from, to uint64) {
	r.Helper()
	require.ErrorIs(r, err, protocol.SchemaViolation)
	refusal := code.Of(err)
	require.Equal(r, []uint64{from, to}, []uint64{refusal.From, refusal.To})
}

func TestASchemaRefusesARunAndNamesItsFirstViolations(t *testing.T) {
	withRunning(t, func(r *running) {
		r.requireNumbers(false)
		r.requireViolation(r.store(withValues(r.T, false, "1", "[]", "[]", "2", "[]")), 1, 3)
		require.Zero(r, r.end())
		require.NoError(r, r.store(withValues(r.T, false, "1", "")), "a tombstone has no value to check")

		_, err := r.p.cron.Put(r.Context(), everyMinute("s"), "")
		require.ErrorIs(r, err, protocol.SchemaViolation)
		r.requireSchedules(0, 0)
	})
}

func TestAScheduleIsBlockedWhileALaterSchemaRefusesItsValue(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		valid := everyMinute("valid")
		valid.Value = "1"
		r.putSchedule(valid)
		r.putSchedule(everyMinute("s"))
		r.requireNumbers(false)
		r.pass(time.Second)
		interrupt(r)
		r.pass(2 * time.Minute)
		require.Equal(r, 2, r.end())
		require.Zero(r, r.schedule("s").Fired)
		require.Contains(r, r.schedule("s").Problem, "violates version 1 of the topic's schema")
		require.NotZero(r, r.topic.schema.Violations.Load())
		r.requireSchedules(2, 1)

		valid.Name = "s"
		r.putSchedule(valid)
		r.pass(time.Second)
		require.EqualValues(r, 1, r.schedule("s").Fired, "the latest missed occurrence")
		r.requireSchedules(2, 0)
	})
}

func TestAScheduleShowsAViolationBeforeItIsDueAndFiresWithoutTheSchema(t *testing.T) {
	withRunning(t, func(r *running) {
		r.putSchedule(everyMinute("s"))
		r.requireNumbers(false)
		r.p.cron.Review()
		r.requireSchedules(1, 1)
		r.topic.schema = nil
		r.pass(time.Minute)
		require.Equal(r, 1, r.end())
		r.requireSchedules(1, 0)

		r.topic.schema = schema.New(schemawire.History{{Number: 2, Warn: true, Document: `{"type":"number"}`}})
		r.pass(time.Minute)
		require.Equal(r, 2, r.end(), "a schema that only warns")
		require.EqualValues(r, 1, r.topic.schema.Violations.Load())
	})
}

func TestASchemaAppliesToCompressedValues(t *testing.T) {
	withRunning(t, func(r *running) {
		r.requireNumbers(false)
		store := func(last string) error {
			plain := withValues(r.T, false, append(slices.Repeat([]string{"12345678"}, 100), last)...)
			frame, compressed := protocol.AppendCompressed(nil, plain.Run.Bytes)
			require.True(r, compressed)
			run, err := protocol.CheckRun(frame, protocol.DefaultMessageBytes)
			require.NoError(r, err)
			return r.store(storage.Entry{Run: run})
		}
		require.NoError(r, store("1"))
		r.requireViolation(store("[]"), 100, 101)
	})
}

func TestASchemaThatWarnsCountsViolationsAndStoresThem(t *testing.T) {
	withRunning(t, func(r *running) {
		r.requireNumbers(true)
		require.NoError(r, r.store(withValues(r.T, false, "[]", "1", "{}")))
		require.Equal(r, 3, r.end())
		require.EqualValues(r, 2, r.topic.schema.Violations.Load())
	})
}

func TestANewSchemaDoesNotRefuseRepeats(t *testing.T) {
	withRunning(t, func(r *running) {
		require.NoError(r, r.store(withValues(r.T, true, "[]")))
		r.putSchedule(everyMinute("s"))
		r.requireNumbers(false)
		require.NoError(r, r.store(withValues(r.T, true, "[]", "1")))
		require.False(r, r.putSchedule(everyMinute("s")).Changed)
		r.requireViolation(r.store(withValues(r.T, true, "[]", "2", "{}")), 2, 3)
		require.Equal(r, 2, r.end())
	})
}

func TestASchemaThatCannotBeCompiledRefusesAllValues(t *testing.T) {
	withRunning(t, func(r *running) {
		r.topic.schema = schema.New(schemawire.History{{Number: 1, Document: `{"type":`}})
		require.ErrorContains(r, r.store(withValues(r.T, false, "1")), "set the schema again")
	})
}
