package storage

import (
	"context"
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// setFree changes the free space of the replica's disk, and lets its store notice.
func (r *testReplica) setFree(bytes uint64) {
	r.mem.SetSpace(bytes, 1<<40)
	r.log.store.checkSpace()
}

// txnRecordOf returns a TXN record of that size with the opcode of its input.
func txnRecordOf(input protocol.ControlOpcode, size int) []byte {
	body := make([]byte, size)
	binary.BigEndian.PutUint16(body[txnInputOpcodeAt:], uint16(input))
	return protocol.AppendControl(nil, protocol.ControlTxn, nil, body)
}

func TestFollowerOnAFullDiskStoresOnlySmallControlRecords(t *testing.T) {
	for name, c := range map[string]struct {
		frame []byte
		want  error
	}{
		"a message":              {frameOf(t, plain, 1), ErrNoSpace},
		"a commit":               {frameOf(t, commit, 1), nil},
		"a result":               {protocol.AppendControl(nil, protocol.ControlResult, nil, []byte("result")), ErrNoSpace},
		"a small transaction":    {txnRecordOf(protocol.ControlOffset, 100), nil},
		"a large transaction":    {txnRecordOf(protocol.ControlOffset, 17<<10), ErrNoSpace},
		"a coordinator's record": {txnRecordOf(protocol.ControlTxnID, 17<<10), nil},
	} {
		t.Run(name, func(t *testing.T) {
			leader, follower := openTestReplica(t, vfs.NewMem(), 0), openTestReplica(t, vfs.NewMem(), 0)
			for _, frame := range []protocol.Frame{frameOf(t, commit, 0), c.frame} {
				_, err := leader.log.AppendMixed([]Entry{{Run: protocol.Run{Bytes: frame, Records: uint64(frame.Header().RecordCount())}}}, false)
				require.NoError(t, err)
			}
			follower.setFree(defaultReserve - 1)
			require.ErrorIs(t, follower.Append(leader.bytesOf(1, 2, 1<<20), false), c.want)
		})
	}
}

func TestFollowerThatIsNeededLeavesAQuarterOfTheReserve(t *testing.T) {
	leader, follower := openTestReplica(t, vfs.NewMem(), 0), openTestReplica(t, vfs.NewMem(), 0)
	leader.lead(2, 2)
	first, second := leader.bytesOf(1, 1, 1), leader.bytesOf(2, 2, 1)
	follower.SetNeeded(true)
	follower.setFree(defaultReserve/4 + uint64(len(first)) - 1)
	require.ErrorIs(t, follower.Append(first, false), ErrNoSpace)
	follower.setFree(defaultReserve/4 + uint64(len(first)))
	require.NoError(t, follower.Append(first, false))

	follower.SetNeeded(false)
	require.ErrorIs(t, follower.Append(second, false), ErrNoSpace)
	follower.setFree(1000)
	follower.UseReserve()
	require.NoError(t, follower.Append(second, false))
}

func TestFollowerOnAFullDiskRemovesSegmentsBeforeItCanInstallTheCheckpoint(t *testing.T) {
	leader, follower := followedLeader(t, 12)
	leader.shrink()
	follower.setFree(50)
	_, err := follower.Mirror(context.Background(), leader.Serve)
	require.ErrorIs(t, err, ErrNoSpace)
	require.EqualValues(t, 1, follower.Start(), "no segment goes without the checkpoint")

	follower.setFree(defaultReserve / 2)
	follower.requireMirror(leader, 15)
	require.EqualValues(t, 6, follower.Start())

	follower.SetCommitted(15)
	follower.requireMirror(leader, 0) // smaller segments may borrow from the reserve
	follower.requireLike(leader)
}

func TestChunksOfACopiedCheckpointTakeAtMostHalfOfTheFreeSpace(t *testing.T) {
	leader, follower := followedLeader(t, 15)
	chunk := make([]byte, 1000)
	require.NoError(t, leader.log.SaveChunk(chunk))
	require.NoError(t, leader.log.SaveChunkedCheckpoint(15, nil, []uint64{checkpointfile.IDOf(chunk)}, testChunkBytes))
	follower.setFree(3999) // a chunk has two copies
	_, err := follower.Mirror(context.Background(), leader.Serve)
	require.ErrorIs(t, err, ErrNoSpace)
	follower.setFree(4000)
	follower.requireMirror(leader, 0)
}

func TestPreparationIsRefusedOnAFullDisk(t *testing.T) {
	r := openTestReplica(t, vfs.NewMem(), 0)
	r.setFree(defaultReserve - 1)
	require.ErrorIs(t, r.Log().Prepare(Growth{Bytes: 1, Records: 1}), ErrNoSpace)
	require.Empty(t, r.log.segments())
}

func TestRemovalOnAFullDiskLetsTheNextAppendIn(t *testing.T) {
	r, _ := followedLeader(t, 0)
	r.setFree(defaultReserve - 1)
	r.mem.SetSpace(1<<30, 1<<40) // as the removal will leave it
	r.trim(10)
	require.False(t, r.log.store.Full())
}
