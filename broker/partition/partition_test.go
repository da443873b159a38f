package partition

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"path"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/producers"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/broker/partition/schema"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// plainTopic is a topic with default settings. Its other methods are not implemented.
type plainTopic struct {
	Topic
	settings catalog.Settings
}

func (*plainTopic) Wants(protocol.Headers) bool         { return true }
func (*plainTopic) FilterHeaders() []string             { return nil }
func (*plainTopic) ShareMark(uint32) string             { return "" }
func (*plainTopic) DiscardsBacklog(uint32, string) bool { return false }
func (*plainTopic) FilterOutdated(uint32, string) bool  { return false }
func (*plainTopic) Name() string                        { return "t" }
func (*plainTopic) ID() uint64                          { return 1 }
func (*plainTopic) Level() meta.Level                   { return meta.CurrentLevel }
func (*plainTopic) RequireLevel(meta.Level) error       { return nil }
func (*plainTopic) HasSubscriptions() bool              { return false }
func (*plainTopic) Schema() *schema.Schema              { return nil }
func (*plainTopic) SubscriptionUsed(uint32)             {}
func (*plainTopic) SubscriptionName(uint32) string      { return "q" }
func (*plainTopic) CatchUp(context.Context) error       { return nil }
func (t *plainTopic) Settings() *catalog.Settings       { return &t.settings }

// openPartition opens a standalone partition in memory. No background loop runs.
func openPartition(t *testing.T) *Core { return openPartitionOn(t, vfs.NewMem()) }

func openPartitionOn(t *testing.T, disk vfs.FS) *Core { return openPartitionWith(t, disk, 0, nil) }

func openPartitionWith(t *testing.T, disk vfs.FS, writeBehind time.Duration, settings protocol.TopicSettings) *Core {
	now := func() int64 { return 1000 }
	store, err := storage.OpenStore(disk, storage.StoreOptions{Now: now, WriteBehindInterval: writeBehind})
	require.NoError(t, err)
	s, err := catalog.SettingsOf(settings, nil)
	require.NoError(t, err)
	p := New(NewRuntime(env.Config{Store: store, Now: now, Clock: env.NewWallClock(now, nil), Time: clusterapi.OwnClock(now, now), Log: slog.New(slog.DiscardHandler)}), &plainTopic{settings: s}, 0, 0)
	log, _, err := store.OpenLog("p", p.partLog.LogOptions(&s))
	require.NoError(t, err)
	require.NoError(t, p.Open(log, &s))
	t.Cleanup(func() {
		if p.partLog.Gone() == nil {
			require.NoError(t, p.Close(code.ErrDeleted))
		}
		require.NoError(t, store.Close())
	})
	return p
}

// batchOf returns a run of one message.
func batchOf(t *testing.T, prelude protocol.Prelude) storage.Entry {
	batch := protocol.Batch{Prelude: prelude}
	require.NoError(t, batch.Add(nil, []byte("v"), nil))
	run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	return storage.Entry{Run: run}
}

func TestACheckpointOfAnEarlierVersionIsRead(t *testing.T) {
	p := openPartition(t)
	st := p.lockState()
	body := bodyOf(st)
	defer st.Unlock()
	st.queues = nil
	old := slices.Clone(body[:len(body)-18]) // without its date and the part of producers: length, count 0, spent 0
	old = slices.Delete(old, 13, 17)         // and the number of removed generations, behind the parts of offsets and owners
	old[0] = checkpoint.VersionOwners
	table, err := st.restoreCheckpoint(old)
	require.NoError(t, err)
	require.Nil(t, table)
	body[0] = 0xFF
	_, err = st.restoreCheckpoint(body)
	require.ErrorIs(t, err, sealed.ErrNewer)
}

func TestProducersOfACheckpointThatCannotBeReadAreRefused(t *testing.T) {
	var d producers.Locked
	require.ErrorContains(t, d.Restore([]byte{0xFF, 0xFF, 0xFF, 0xFF}), "invalid producer state")
}

func TestABatchOfAKnownProducerAllocatesNothing(t *testing.T) {
	p := openPartition(t)
	producer := protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: 7}
	runs := []storage.Entry{batchOf(t, producer), batchOf(t, producer)}
	var receipts []Receipt
	next := uint32(0)
	require.Zero(t, testing.AllocsPerRun(1000, func() {
		for i := range runs {
			binary.BigEndian.PutUint32(runs[i].Run.Bytes[protocol.HeaderSize+protocol.PreludeSize+10:], next)
			next++
		}
		d := p.producers.Lock() // all but the log, which a memory disk lets grow
		receipts = d.TakeAll(runs, receipts[:0], 0)
		d.Answer(runs, receipts, 1, nil)
		d.Done()
		d.Unlock()
	}))
	require.NoError(t, receipts[1].Err)
}

// TestWhatComesAfterThePinIsKept schedules a message when retention has looked at a partition where nothing
// waits, and has not yet taken what it may: its record lies behind what may be taken.
func TestWhatComesAfterThePinIsKept(t *testing.T) {
	p := openPartition(t)
	_, err := p.Append([]storage.Entry{batchOf(t, protocol.Prelude{})}, true)
	require.NoError(t, err)
	pin, saved := p.checkpoints.Pin(), p.checkpoints.RecoveryPin()
	compact, err := p.retention.Pin(retention.ByKey)
	require.NoError(t, err)
	ticket, _, err := p.Schedule(batchOf(t, protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(time.Hour)}).Run, false)
	require.NoError(t, err)
	for _, pin := range []uint64{pin, saved, compact} {
		require.LessOrEqual(t, pin, ticket)
		require.Greater(t, pin, uint64(1), "what was there before may go")
	}
}

// A producer that has reconnected can send a batch again while its old connection has only staged it.
func TestADuplicateOfAStagedBatchIsWrittenBeforeItIsAnswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		p := openPartitionOn(t, disk)
		_, err := p.Append([]storage.Entry{batchOf(t, protocol.Prelude{})}, true)
		require.NoError(t, err)
		synctest.Wait() // space is prepared now
		survivors := func() uint64 {
			return openPartitionOn(t, disk.CrashClean()).Log().Written().Offset
		}

		producer := protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: 7}
		require.NoError(t, p.StageOnce([]storage.Entry{batchOf(t, producer)}, false, nil)[0].Err)
		require.EqualValues(t, 1, survivors())
		again := p.AppendOnce([]storage.Entry{batchOf(t, producer)}, false, nil)[0]
		require.NoError(t, again.Err)
		require.True(t, again.Parts[0].Duplicate)
		require.EqualValues(t, 2, survivors())
	})
}

// bodyOf encodes a checkpoint.
func bodyOf(st *state) []byte {
	d := st.part.producers.Lock()
	defer d.Unlock()
	return st.checkpointBody(d)
}

// idleState returns the state without its lock, for a test in which nothing else runs.
func idleState(p *Core) *state {
	defer p.state.Unlock()
	return p.state.Lock()
}

// damageFrame flushes the log of p, and overwrites a part of the frame at an index.
func damageFrame(t *testing.T, p *Core, disk vfs.FS, index uint64) {
	require.NoError(t, p.log.Sync(t.Context()))
	frame, err := p.log.ReadFrame(index, nil)
	require.NoError(t, err)
	files, err := disk.ReadDir("p")
	require.NoError(t, err)
	for _, file := range files {
		if path.Ext(file.Name) != ".wal" {
			continue
		}
		f, err := disk.OpenWrite(path.Join("p", file.Name))
		require.NoError(t, err)
		content := make([]byte, file.Size)
		_, err = f.ReadAt(content, 0)
		require.NoError(t, err)
		if at := bytes.Index(content, frame); at >= 0 {
			_, err = f.WriteAt([]byte("damage"), int64(at+protocol.HeaderSize+2))
			require.NoError(t, errors.Join(err, f.Sync()))
		}
		require.NoError(t, f.Close())
	}
}
