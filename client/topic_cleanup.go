package client

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// CompactTopic starts key compaction of a partition, or of protocol.AllPartitions, regardless of min_dirty, and returns
// the status of each. AwaitCompaction waits for it.
func (c *Client) CompactTopic(ctx context.Context, topic string, partition uint32) ([]protocol.CleanupItem, error) {
	return c.cleanup(ctx, protocol.OpTopicCompact, 0, topic, &protocol.TopicCompact{Partition: partition})
}

// Compaction returns the compaction status of a partition, or of protocol.AllPartitions, and what the last
// compaction removed.
func (c *Client) Compaction(ctx context.Context, topic string, partition uint32) ([]protocol.CleanupItem, error) {
	return c.cleanup(ctx, protocol.OpTopicCompact, protocol.CleanupPreview, topic, &protocol.TopicCompact{Partition: partition})
}

const (
	minCompactionPoll = 20 * time.Millisecond // the first interval of AwaitCompaction
	maxCompactionPoll = time.Second           // the longest interval
)

// AwaitCompaction waits for the compactions that CompactTopic started and returns their results. It
// requests them again if the broker restarts. If tell is not nil, it is called with the status after each
// poll.
func (c *Client) AwaitCompaction(ctx context.Context, topic string, started []protocol.CleanupItem, tell func([]protocol.CleanupItem)) ([]protocol.CleanupItem, error) {
	items := slices.Clone(started)
	// A partition is done when its count of finished compactions reaches wantRuns.
	wantRuns := make([]uint32, len(items))
	for i := range items {
		wantRuns[i] = targetRuns(&items[i])
	}
	var failed error
	for i := range items {
		for interval := minCompactionPoll; items[i].Status == protocol.OK && items[i].Runs < wantRuns[i]; interval = min(2*interval, maxCompactionPoll) {
			if err := concurrent.Sleep(ctx, interval); err != nil {
				return items, err
			}
			current, err := c.Compaction(ctx, topic, items[i].Partition)
			// The partition is idle although the compaction has not run, so the broker has restarted. Request it again.
			if err == nil && current[0].State == protocol.CleanupIdle && (current[0].Runs < wantRuns[i] || current[0].Runs < items[i].Runs) {
				if current, err = c.CompactTopic(ctx, topic, items[i].Partition); err == nil {
					wantRuns[i] = targetRuns(&current[0])
				}
			}
			if err != nil {
				return items, err
			}
			if items[i] = current[0]; items[i].Runs < wantRuns[i] {
				// The requested compaction has not finished, so the status is that of an earlier one.
				items[i].Status = protocol.OK
			}
			if tell != nil {
				tell(items)
			}
		}
		if items[i].Status != protocol.OK {
			failed = errors.Join(failed, &protocol.Error{Code: items[i].Status, Detail: "compaction of topic " + topic, Actual: uint64(items[i].Partition), Setting: "partition"})
		}
	}
	return items, failed
}

// targetRuns returns the value of Runs at which the requested compaction has finished. A compaction that is already
// running started before the request, and does not count.
func targetRuns(it *protocol.CleanupItem) uint32 {
	if it.State == protocol.CleanupRunning {
		return it.Runs + 2
	}
	return it.Runs + 1
}

// TrimTopic durably removes the messages before a position, in one partition or in protocol.AllPartitions. With
// preview, it only reports what it would remove. With AllPartitions, each item has its own error code.
func (c *Client) TrimTopic(ctx context.Context, topic string, partition uint32, to protocol.Position, preview bool) ([]protocol.CleanupItem, error) {
	var flags uint16
	if preview {
		flags = protocol.CleanupPreview
	}
	return c.cleanup(ctx, protocol.OpTopicTrim, flags, topic, &protocol.TopicTrim{Partition: partition, To: to})
}

// cleanup sends a request that acts on the partitions of a topic, such as a compaction, trim, purge or rewind, and
// returns the result for each partition. A successful response has at least one.
func (c *Client) cleanup(ctx context.Context, op protocol.Opcode, flags uint16, topic string, ask interface{ AppendTo([]byte) []byte }) ([]protocol.CleanupItem, error) {
	if err := protocol.ValidTopic(topic); err != nil {
		return nil, err
	}
	reply, err := c.link.Request(ctx, op, flags, topic, ask.AppendTo(nil))
	if err != nil {
		return nil, err
	}
	var m protocol.CleanupReply
	err = m.Decode(reply)
	if err == nil && len(m.Items) == 0 {
		err = &protocol.Error{Code: protocol.BadFrame, Detail: op.String() + ": the response has no partitions"}
	}
	return m.Items, err
}
