package partition

import (
	"errors"
	"path"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestAStandaloneCheckpointIsDueByBytesIncludingThoseBeforeACrash(t *testing.T) {
	disk := vfs.NewMem()
	batch := batchOf(t, protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: 7})
	end, err := openPartitionOn(t, disk).log.Append([]storage.Entry{batch}, false)
	require.NoError(t, err)

	p := openPartitionOn(t, disk.CrashClean())
	p.appender.CountReplay(appender.TakeoverBytes - uint64(len(batch.Run.Bytes)) - 1)
	p.rt.MaintainUrgent(t.Context())
	require.Zero(t, idleState(p).saved.Index)
	p.appender.CountReplay(1)
	p.rt.MaintainUrgent(t.Context())
	require.Equal(t, end.Index, idleState(p).saved.Index)
}

func TestSlowCheckpointsArePostponedUpToALimit(t *testing.T) {
	var now atomic.Int64
	p := openPartitionOn(t, vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpSyncDir {
			now.Add(int64(time.Millisecond))
		}
		return nil
	}))
	p.rt.Clock = env.NewWallClock(now.Load, nil)
	saves := func(bytes uint64) bool {
		end, err := p.log.Append([]storage.Entry{batchOf(t, protocol.Prelude{})}, false)
		require.NoError(t, err)
		p.appender.CountReplay(bytes)
		p.rt.MaintainUrgent(t.Context())
		return idleState(p).saved.Index == end.Index
	}
	require.True(t, saves(appender.TakeoverBytes))
	require.False(t, saves(appender.TakeoverBytes))
	require.True(t, saves(checkpoint.RestartBytes-appender.TakeoverBytes))
	now.Add(int64(time.Second))
	require.True(t, saves(appender.TakeoverBytes))
}

// Such a checkpoint would lack the segment's records, and would keep them from being replayed once the file is back.
func TestNoCheckpointIsSavedWhileASegmentIsMissing(t *testing.T) {
	disk := vfs.NewMem()
	log := openPartitionOn(t, disk).log
	for producer := range uint64(2) {
		_, err := log.Append([]storage.Entry{batchOf(t, protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: producer + 1})}, false)
		require.NoError(t, err)
		require.NoError(t, log.Seal())
	}
	files, err := disk.ReadDir("p")
	require.NoError(t, err)
	first := slices.IndexFunc(files, func(e vfs.Entry) bool { return path.Ext(e.Name) == ".wal" })
	for name, save := range map[string]func(*testing.T, *Core){
		"after a long replay": func(t *testing.T, p *Core) {
			p.appender.CountReplay(checkpoint.RestartBytes)
			p.rt.MaintainUrgent(t.Context())
		},
		"at shutdown": func(t *testing.T, p *Core) { require.NoError(t, p.Close(storage.ErrClosed)) },
	} {
		t.Run(name, func(t *testing.T) {
			crashed := disk.CrashClean()
			require.NoError(t, crashed.Remove("p/"+files[first].Name))
			p := openPartitionOn(t, crashed)
			save(t, p)
			require.Zero(t, idleState(p).saved.Index)
		})
	}
}

func TestRetentionKeepsTheWholeLogAfterATakeoverWithDamagedCheckpoints(t *testing.T) {
	disk := vfs.NewMem()
	p := openPartitionOn(t, disk)
	var saved []uint64
	for _, group := range []string{"a", "b"} {
		require.NoError(t, p.groups.Commit(t.Context(), group, 0))
		require.NoError(t, p.checkpoints.Save(true))
		saved = append(saved, idleState(p).saved.Index)
	}
	for _, index := range saved {
		f, err := disk.OpenWrite("p/" + checkpointfile.Name(index))
		require.NoError(t, err)
		_, err = f.WriteAt([]byte("damage"), 40)
		require.NoError(t, errors.Join(err, f.Close()))
	}
	next := New(NewRuntime(p.rt.Config), p.topic, 0, 0)
	require.NoError(t, next.Open(p.log, p.topic.Settings()))
	require.EqualValues(t, 1, next.checkpoints.Pin())
}
