package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/sealed"
)

// commitAndSave commits an offset and saves a checkpoint. A bad one has a valid checksum, but cannot be restored.
func (r *running) commitAndSave(offset uint64, bad bool) {
	r.publish("a")
	require.NoError(r, r.p.groups.Commit(r.Context(), "g", offset))
	if !bad {
		require.NoError(r, r.p.checkpoints.Save(true))
		return
	}
	st := r.p.lockState()
	body := bodyOf(st)
	st.Unlock()
	require.NoError(r, r.p.log.SaveChunkedCheckpoint(r.p.log.Written().Index, body[:len(body)/2], nil, checkpointfile.ChunkBytes))
}

func (r *running) checkpointFaults() []checkpoint.Fault {
	faults, err := CheckpointFaults(r.disk, "p")
	require.NoError(r, err)
	return faults
}

func TestTheOlderCheckpointReplacesOneThatCannotBeRestored(t *testing.T) {
	withRunning(t, func(r *running) {
		r.commitAndSave(1, false)
		require.Empty(r, r.checkpointFaults())
		r.commitAndSave(2, true)
		r.kill()
		faults := r.checkpointFaults()
		require.Len(r, faults, 1)
		require.ErrorIs(r, faults[0].Err, clusterapi.ErrCheckpoint)
		require.False(r, faults[0].Fatal)

		require.ErrorIs(r, r.open(), checkpoint.ErrFellBack)
		require.NoError(r, r.open())
		committed, _ := r.p.groups.Committed("g")
		require.EqualValues(r, 2, committed)
		require.Empty(r, r.checkpointFaults())
	})
}

func TestAPartitionIsRefusedIfNothingReplacesItsBadCheckpoints(t *testing.T) {
	withRunning(t, func(r *running) {
		r.commitAndSave(1, false)
		_, err := r.p.retention.Trim(protocol.End, binding.Unlimited, retention.Erase)
		require.NoError(r, err)
		r.commitAndSave(2, true)
		r.commitAndSave(3, true)
		r.kill()
		faults := r.checkpointFaults()
		require.Len(r, faults, 2)
		require.True(r, faults[0].Fatal)
		require.EqualValues(r, 1, faults[0].Before)
		require.ErrorIs(r, r.open(), checkpoint.ErrFellBack)
		require.ErrorIs(r, r.open(), clusterapi.ErrCheckpoint)
	})
}

func TestACheckpointOfANewerVersionIsLeftInPlace(t *testing.T) {
	withRunning(t, func(r *running) {
		r.commitAndSave(1, false)
		r.publish("b")
		body := bodyOf(idleState(r.p))
		body[0] = 0xFF
		require.NoError(r, r.p.log.SaveChunkedCheckpoint(r.p.log.Written().Index, body, nil, checkpointfile.ChunkBytes))
		r.kill()
		require.ErrorIs(r, r.open(), sealed.ErrNewer)
		_, err := CheckpointFaults(r.disk, "p")
		require.ErrorIs(r, err, sealed.ErrNewer)
		require.Contains(r, Finding(health.Damaged, "t", 0, err).Advice, "version")
	})
}
