package partition

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

var compactedTopic = protocol.Setting{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}

func (r *running) compact() {
	runs := r.p.compaction.Cleanup().Runs
	require.NoError(r, r.p.compaction.Soon())
	synctest.Wait()
	it := r.p.compaction.Cleanup()
	require.Equal(r, protocol.OK, it.Status)
	require.Greater(r, it.Runs, runs)
}

// compactControlRecords also removes obsolete control records, which stay for as long as tombstones.
func (r *running) compactControlRecords() {
	r.compact()
	r.clockStep.Add(int64(2 * r.topic.settings.DeleteRetention))
	r.compact()
}

// countRecords counts the control records of one kind in the log.
func (r *running) countRecords(op protocol.ControlOpcode) (n int) {
	require.NoError(r, r.p.log.Replay(0, func(f protocol.Frame) error {
		if f.Opcode() == op {
			n++
		}
		return nil
	}))
	return n
}

func TestCompactionKeepsOnlyTheRecordsOfCurrentSchedulesAndOwners(t *testing.T) {
	withRunning(t, func(r *running) {
		for epoch := uint32(1); epoch <= 3; epoch++ {
			spec := everyMinute("s")
			spec.Expression = "0 0 1 7 *" // not during this test
			spec.HasKey, spec.Key, spec.Value = true, "key", fmt.Sprint(epoch)
			r.putSchedule(spec)
			_, _, err := r.p.groups.Reposition(&protocol.OwnerRecord{Group: "g", Member: 1, Epoch: epoch}, nil)
			require.NoError(r, err)
		}
		r.publish("a", "a")
		r.compactControlRecords()
		require.Equal(r, 1, r.countRecords(protocol.ControlCron))
		require.Equal(r, 1, r.countRecords(protocol.ControlOwner))
		r.crash()
		require.Equal(r, "3", r.schedule("s").Spec.Value)
		require.EqualValues(r, 3, r.p.groups.Epoch("g"))
	}, compactedTopic)
}

func TestCompactionRemovesAbortedMessagesAndTheMarkersOfEndedTransactions(t *testing.T) {
	withRunning(t, func(r *running) {
		r.publish("a")
		aborted := producerNumber(1)
		r.mark(1, (&txn.Begin{Producer: aborted}).Frame())
		batch := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: aborted.ID}}
		require.NoError(r, batch.Add([]byte("a"), []byte("aborted"), nil))
		run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
		require.NoError(r, err)
		run.Transactional = true
		require.NoError(r, r.store(storage.Entry{Run: run}))
		r.mark(2, (&txn.End{Producer: aborted}).Frame())
		r.publish("b")

		r.compactControlRecords()
		r.crash()
		require.Zero(r, r.countRecords(protocol.ControlTxnBegin))
		require.Equal(r, 2, r.countMessages(), "an aborted message replaces no other")
		require.EqualValues(r, 3, r.p.tracker.Stable().Offset)
	}, compactedTopic)
}

func TestCountsAndTracesPassOverCompactedMessages(t *testing.T) {
	withRunning(t, func(r *running) {
		r.publish("a", "b", "a")
		require.NoError(r, r.store(withValues(r.T, false, "1", "2", "3")))
		r.publish("last")
		r.compact()
		require.Equal(r, 4, r.countMessages())
		require.Equal(r, [][]uint64{{2}}, tracePages(r.T, r.p, byKey("a"), protocol.TracePublished))
		_, err := r.p.Trace(r.Context(), &protocol.Trace{Kind: protocol.TraceOffset})
		require.ErrorIs(r, err, protocol.OffsetOutOfRange)
	}, compactedTopic)
}

func TestCompactionDoesNotStartWhileItIsHeldOrInAPlainTopic(t *testing.T) {
	withRunning(t, func(r *running) {
		require.ErrorIs(r, r.peer.p.compaction.Soon(), protocol.BadRequest)
		r.publish("a", "a", "b")
		release := r.p.compaction.Hold()
		require.NoError(r, r.p.compaction.Soon())
		synctest.Wait()
		require.Equal(r, 3, r.countMessages())
		release()
		r.compact()
		require.Equal(r, 2, r.countMessages())
	}, compactedTopic)
}
