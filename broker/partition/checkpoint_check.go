package partition

import (
	"log/slog"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// scratchTopic is the topic of a partition that only restores a checkpoint, which calls no other method.
type scratchTopic struct {
	Topic
	settings catalog.Settings
}

func (*scratchTopic) ID() uint64                    { return 0 }
func (*scratchTopic) Name() string                  { return "" }
func (t *scratchTopic) Settings() *catalog.Settings { return &t.settings }

// CheckCheckpoint restores the body of a checkpoint, without the chunks that it refers to, and discards the state.
//
// Errors: sealed.ErrNewer; otherwise why no version can restore it.
func CheckCheckpoint(body []byte) error { return checkCheckpoint(body, nil) }

// checkCheckpoint finds out whether a checkpoint can be loaded, by restoring it into a temporary partition that has no
// log. The check therefore runs the same code as a real recovery.
func checkCheckpoint(body []byte, chunks checkpoint.ChunkLoader) error {
	now := func() int64 { return 1 }
	p := New(NewRuntime(env.Config{Now: now, Clock: env.NewWallClock(now, nil), Time: clusterapi.OwnClock(now, now), Log: slog.New(slog.DiscardHandler)}), &scratchTopic{}, 0, 0)
	p.scratchChunks = chunks
	p.groups.BeginRestore(1)
	st := p.lockState()
	defer p.state.Unlock()
	st.delays.Reset(now())
	d := p.producers.Lock()
	defer d.Unlock()
	return st.restoreWithProducers(d, body)
}

// CheckpointFaults lists the checkpoints in the log directory dir that cannot be restored, without changing anything.
// It tries each in a temporary partition; see checkpoint.Faults.
func CheckpointFaults(disk vfs.FS, dir string) ([]checkpoint.Fault, error) {
	return checkpoint.Faults(disk, dir, checkCheckpoint)
}
