package kafka

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// This file keeps a producer's view of its topics current.

const (
	settingsAge = 5 * time.Second  // how long a producer relies on the settings of a topic, unless this gateway changes them
	logStartAge = 30 * time.Second // how long it relies on the start offset of a partition
)

// produceConfigs are the Kafka configs that the gateway applies to a batch. The topic stores them as labels.
type produceConfigs struct {
	bounds      timeBounds
	maxBatch    int // bytes; 0 = only the broker has a limit
	compression protocol.Compression
}

// writerSettings is everything about a topic that decides how a writer converts a batch.
type writerSettings struct {
	configs    produceConfigs
	items      uint32 // see native.Partition
	maxMessage uint32 // bytes
}

// readSettings is what one writer has read from the broker, and when it asked.
type readSettings struct {
	settings writerSettings
	at       time.Time
}

// settings returns the current settings of a writer whose partition is open.
func (w *partitionWriter) settings() writerSettings {
	return writerSettings{w.configs, w.partition.Items, w.partition.MaxMessage}
}

// outdated reports whether a writer must open its partition or read its topic's settings again before its next batch.
// changes is the current Server.topicChanges, so a change through this gateway takes effect at once. Other changes are
// noticed after settingsAge.
//
// Asking costs two round trips, so a writer skips it if another writer of the topic has recently read the same
// settings. It never adopts different settings from that writer, because the leaders of two partitions can run
// different releases.
func (p *producer) outdated(w *partitionWriter, topic string, changes uint64) bool {
	if w.partition == nil || w.changes != changes {
		return true
	}
	if !w.partition.Older(settingsAge) {
		return false
	}
	latest := p.topics[topic]
	return time.Since(latest.at) > settingsAge || latest.settings != w.settings() || w.partition.Older(logStartAge)
}

// openWriters opens the writers that are not open, and renews the settings of those that are outdated.
func (p *produceCall) openWriters(ctx context.Context, batches []*batch) {
	var due []*batch
	changes := p.x.conn.server.topicChanges.Load()
	for _, b := range batches {
		if b.err == nil && p.producer.outdated(b.writer, b.name.topic, changes) {
			b.writer.changes = changes
			due = append(due, b)
		}
	}
	if len(due) > 0 {
		p.renew(ctx, due)
	}
}

// renew opens the partitions of the batches, or reads their settings again if they are open. It then reads the Kafka
// configs of each topic. After an error, an open writer keeps the settings that it had.
func (p *produceCall) renew(ctx context.Context, batches []*batch) {
	asked := time.Now()
	failed := make([]bool, len(batches))
	native.InParallel(len(batches), 1, func(i int) {
		if b := batches[i]; b.writer.partition != nil {
			// If the refresh fails, no error is set here, because the batch then meets the same one.
			failed[i] = !native.Refresh(ctx, b.writer.partition)[0]
		} else {
			p.openWriter(ctx, b)
		}
	})
	// Read the configs once for consecutive batches of the same topic.
	var topic string
	var reply settingrules.TopicLabelReply
	var err error
	for i, b := range batches {
		if b.err != nil {
			continue
		}
		if b.name.topic != topic {
			topic = b.name.topic
			reply, err = p.broker.topicLabels(ctx, topic)
		}
		if err != nil {
			continue
		}
		b.writer.configs = produceConfigs{
			bounds:      timeBoundsOf(reply.Labels),
			maxBatch:    maxBatchOf(reply.Labels, b.writer.partition.MaxMessage),
			compression: compressionOf(reply.Labels),
		}
		// Record the reading, so that the topic's other writers can skip theirs; see outdated.
		if !failed[i] {
			p.producer.topics[topic] = readSettings{b.writer.settings(), asked}
		}
	}
}
