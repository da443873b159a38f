package sim

import (
	"context"
	"path"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// checkpointDelay is the time for a round of maintenance, and for the followers to copy its checkpoint.
const checkpointDelay = 15 * time.Second

// checkReplay bounds what a restart or a new leader would replay. It measures the files, so it also finds appends that the
// broker does not count.
func (r *run) checkReplay(ctx context.Context) error {
	bound := model.ReplayBound(r.Limit(workload.CheckpointBytes))
	if bound == 0 { // no run writes enough for the default
		return nil
	}
	if r.On("commit_burst", 8) {
		if err := r.commitOffsets(ctx, bound); err != nil {
			return err
		}
		r.Reach("burst of commits")
	}
	if len(r.cluster.judgeReplays(bound)) > 0 {
		r.cluster.pass(checkpointDelay)
		r.Report(r.cluster.judgeReplays(bound))
	}
	return nil
}

// commitOffsets appends more than the given bytes to a new partition, in commits alone.
func (r *run) commitOffsets(ctx context.Context, bytes int64) error {
	const topic = "bookmarks"
	p, err := r.env.Connect(ctx, "committer")
	if err != nil {
		return err
	}
	defer p.Exit()
	if _, err := p.EnsureTopic(ctx, topic, client.TopicPartitions(1)); err != nil {
		return err
	}
	producer, err := p.NewProducer()
	if err != nil {
		return err
	}
	if _, err := producer.Send(ctx, client.Message{Topic: topic}); err != nil { // so that the offset can alternate
		return err
	}
	group := strings.Repeat("g", protocol.MaxGroup) // each record has the name
	for i := range uint64(bytes / protocol.MaxGroup) {
		commit := func() error { return p.CommitGroup(ctx, group, topic, map[uint32]uint64{0: i % 2}) }
		if err := workload.Eventually(ctx, commit); err != nil {
			return err
		}
	}
	return nil
}

func (c *simCluster) judgeReplays(bound int64) (v model.Verdict) {
	for _, n := range c.members() {
		segments := map[string][]string{} // by directory
		for _, name := range segmentsOf(n.Disk) {
			segments[path.Dir(name)] = append(segments[path.Dir(name)], name)
		}
		for dir, names := range segments {
			index, size := newestCheckpoint(n.Disk, dir)
			replay := model.Replay{Node: n.String(), Partition: dir, Checkpoint: size}
			for _, name := range names {
				replay.Records += stateBytesAfter(n.Disk, name, index)
			}
			v = append(v, replay.Check(bound)...)
		}
	}
	return v
}

// newestCheckpoint returns zeros if a directory has no checkpoint.
func newestCheckpoint(disk vfs.FS, dir string) (index uint64, size int64) {
	entries, _ := disk.ReadDir(dir) // it may have been removed
	for _, e := range entries {
		if at, ok := checkpointfile.Index(e.Name); ok && at > index {
			index, size = at, e.Size
		}
	}
	return index, size
}

// stateBytesAfter adds up the frames of a segment that follow index, except the plain messages and results, which a replay
// skips.
func stateBytesAfter(disk vfs.FS, segment string, index uint64) (bytes int64) {
	rest, _ := sealed.ReadFile(disk, segment) // it may have been removed
	for {
		size, err := protocol.CheckStored(rest, protocol.MaxDataFrame)
		if err != nil { // the end of the frames
			return bytes
		}
		f := protocol.Frame(rest[:size])
		rest = rest[size:]
		plain := f.Opcode() == protocol.ControlNone && f.Prelude().Flags&(protocol.FlagsMarked|protocol.FlagProducer) == 0
		if f.Index() > index && !plain && f.Opcode() != protocol.ControlResult {
			bytes += int64(size)
		}
	}
}
