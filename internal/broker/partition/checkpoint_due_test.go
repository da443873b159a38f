package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestAStandaloneCheckpointIsDueByBytesIncludingThoseBeforeACrash(t *testing.T) {
	disk := vfs.NewMem()
	batch := batchOf(t, protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: 7})
	end, err := openPartitionOn(t, disk).log.Append([]storage.Entry{batch}, false)
	require.NoError(t, err)

	p := openPartitionOn(t, disk.CrashClean())
	p.grew(restartBytes - uint64(len(batch.Run.Bytes)) - 1)
	p.rt.MaintainUrgent(t.Context())
	require.Zero(t, p.state.saved.index)
	p.grew(1)
	p.rt.MaintainUrgent(t.Context())
	require.Equal(t, end.Index, p.state.saved.index)
}
