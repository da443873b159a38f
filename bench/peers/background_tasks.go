package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// rollSegments gives the measured topic segments that last for four fifths of a turn.
func rollSegments(ctx context.Context, b *background) (func() error, error) {
	c := b.measured
	perTurn := float64(c.rate*c.size/c.partitions) * c.window.Seconds()
	if err := b.alter(ctx, c.topic, client.TopicSegmentBytes(int64(perTurn*4/5))); err != nil {
		return nil, err
	}
	before, err := b.stat(ctx, "segments_rolled")
	return func() error { return b.awaitStat(ctx, "segments_rolled", before+c.partitions) }, err
}

func (b *background) alter(ctx context.Context, topic string, option client.TopicOption) error {
	settings, err := client.TopicSettings(option)
	if err == nil {
		_, err = b.client.AlterTopic(ctx, topic, settings)
	}
	return err
}

// deleteSegment uses a trim, which deletes as retention does, but at a known time.
func deleteSegment(ctx context.Context, b *background) (func() error, error) {
	messages, err := b.fill(ctx, 1000<<20)
	return func() error {
		trimmed, err := b.client.TrimTopic(ctx, b.topic, 0, protocol.End, false)
		if err != nil {
			return err
		}
		return requireAtLeast("bytes deleted", int(trimmed[0].Freed), messages*b.measured.size)
	}, err
}

// deleteUncachedSegment is the usual case of retention, which deletes the oldest data.
func deleteUncachedSegment(ctx context.Context, b *background) (func() error, error) {
	work, err := deleteSegment(ctx, b)
	if err != nil {
		return nil, err
	}
	if err := b.evict(); err != nil {
		return nil, err
	}
	// A virtual machine may keep freed pages until it has 1 GiB of them. It must return these before the turn.
	return work, b.measured.prepare(int64(b.scaled(1 << 30)))
}

func compactTopic(ctx context.Context, b *background) (func() error, error) {
	messages, err := b.fill(ctx, 128<<20, client.TopicCleanup(protocol.CleanupCompact))
	if err != nil {
		return nil, err
	}
	before, err := b.stat(ctx, "compaction_records")
	return func() error {
		if _, err := b.client.CompactTopic(ctx, b.topic, 0); err != nil {
			return err
		}
		return b.awaitStat(ctx, "compaction_records", before+messages/5)
	}, err
}

// saveCheckpoints forces checkpoints with trims, which must save the IDs of the messages that they remove.
func saveCheckpoints(ctx context.Context, b *background) (func() error, error) {
	const trims = 4
	if _, err := b.client.EnsureTopic(ctx, b.topic, client.TopicPartitions(1)); err != nil {
		return nil, err
	}
	ids := 0
	withNewID := func(int) client.Message {
		ids++
		return client.Message{Topic: b.topic, ID: fmt.Sprint(ids)}
	}
	err := b.publish(ctx, b.scaled(300_000), withNewID)
	return func() error {
		var newest []string
		for range trims {
			if err := b.publish(ctx, 1, withNewID); err != nil {
				return err
			}
			if _, err := b.client.TrimTopic(ctx, b.topic, 0, protocol.End, false); err != nil {
				return err
			}
			names, err := b.files(".state")
			if err != nil {
				return err
			}
			newest = append(newest, slices.Max(names))
			time.Sleep(b.measured.window / (trims + 2))
		}
		return requireAtLeast("checkpoints", len(slices.Compact(newest)), trims)
	}, err
}

func backUpTopic(ctx context.Context, b *background) (func() error, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	server := b.measured.server
	program := filepath.Join(cmp.Or(server.programs, filepath.Dir(self)), "millrace")
	archive := filepath.Join(server.dir, b.topic+".tar")
	b.topic = "backed-up" // the same in every turn
	messages, err := b.fill(ctx, 512<<20)
	return func() error {
		output, err := exec.CommandContext(ctx, program, "backup", b.dataDir(), archive, "--topic", b.topic).CombinedOutput()
		if err != nil {
			return fmt.Errorf("backup: %w: %s", err, output)
		}
		info, err := os.Stat(archive)
		if err != nil {
			return err
		}
		return requireAtLeast("bytes in the archive", int(info.Size()), messages*b.measured.size)
	}, err
}

func readUncached(ctx context.Context, b *background) (func() error, error) {
	b.topic = "uncached" // the same in every turn
	messages, err := b.fill(ctx, 1<<30)
	if err != nil {
		return nil, err
	}
	before, err := b.diskReads()
	return func() error {
		if err := b.measured.driver.read(ctx, b.topic, messages, func([]byte) {}); err != nil {
			return err
		}
		after, err := b.diskReads()
		return cmp.Or(err, requireAtLeast("bytes read from the disk", after-before, messages*b.measured.size*9/10))
	}, errors.Join(err, b.evict())
}

// addReplicas makes replicas catch up without the failover that stopping a node would cause.
func addReplicas(ctx context.Context, b *background) (func() error, error) {
	messages, err := b.fill(ctx, 128<<20)
	if err != nil {
		return nil, err
	}
	before, err := b.stat(ctx, "cluster_copied_bytes")
	return func() error {
		if err := b.alter(ctx, b.topic, client.TopicReplicas(3)); err != nil {
			return err
		}
		return b.awaitStat(ctx, "cluster_copied_bytes", before+2*messages*b.measured.size*9/10)
	}, err
}
