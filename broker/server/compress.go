package server

import (
	"fmt"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
	"github.com/millrace-mq/millrace/storage"
)

// A run is the batch of messages in one publish, and consists of frames. A frame's layout says how its messages are
// stored: plain, compressed with DEFLATE or LZ4, or as an unchanged Kafka batch. Older clients cannot read all layouts.

// withSettings completes the response to OPEN with the topic's settings that a producer must apply. They travel as bits
// in the header's item count. A client is told only of the layouts that it has announced.
func (c *conn) withSettings(t *broker.Topic, reply message) message {
	items := t.Settings().KeyHash.Opened()
	if c.decompresses.Load() && t.Settings().Compress {
		items |= protocol.OpenedCompress
	}
	if c.readsLZ4.Load() && keepsLZ4(t.Settings()) {
		items |= protocol.OpenedKeepsLZ4
		if t.Settings().Compression == protocol.CompressionLZ4 {
			items |= protocol.OpenedLZ4
		}
	}
	if c.readsKafka.Load() && keepsKafka(t.Settings()) {
		items |= protocol.OpenedKeepsKafka
		if c.server.broker.HasQueues(t.Name()) {
			items |= protocol.OpenedHasQueues
		}
	}
	// Older clients do not know this bit, so it is sent only to those that are new enough to read LZ4.
	if c.readsLZ4.Load() && t.Settings().MaxBacklog > 0 {
		items |= protocol.OpenedMaxBacklog
	}
	if t.Settings().LogAppendTime {
		items |= protocol.OpenedLogAppendTime
	}
	// A proxy may send costly runs of a topic with a schema on a further connection, unless the user's connections are
	// limited.
	if c.hasConnectionQuota() {
		items |= schemawire.OpenedConnectionQuota
	} else if schemas, _ := c.server.broker.Schema(t.Name()); len(schemas) > 0 {
		items |= schemawire.OpenedIsolate
	}
	if items == 0 {
		return reply
	}
	return service.Counted{Reply: reply, Items: int(items)}
}

// hasConnectionQuota reports whether the user's number of connections is limited, which the response to OPEN tells the
// client. It may run on another goroutine than the reader, so it reads the access table and not the gate's view.
func (c *conn) hasConnectionQuota() bool {
	if c.gate == nil {
		return false
	}
	user := c.server.options.Guard.Table().User(c.gate.User())
	return user != nil && user.Quotas.Connections > 0
}

// mayRead refuses a topic with the compress setting to a client that cannot decompress. Such a client would fail in the
// middle of a stream, and would nack the messages of a queue until they are dead-lettered.
func (c *conn) mayRead(t *broker.Topic) error {
	if c.decompresses.Load() || !t.Settings().Compress {
		return nil
	}
	return &protocol.Error{Code: protocol.Unsupported, Setting: "compress",
		Detail: fmt.Sprintf("topic %s is compressed and this client cannot decompress it; upgrade the client", t.Name())}
}

// mayReadLegacy is mayRead for a HermitMQ consumer, whose protocol has no error frame: the reason is logged.
func (c *conn) mayReadLegacy(t *broker.Topic, group string) error {
	err := c.mayRead(t)
	if err != nil {
		c.log().Warn("legacy consumer closed: the topic is compressed", "topic", t.Name(), "group", group)
	}
	return err
}

// storesAsSent reports whether the topic may store a run with the compression that it has. DEFLATE frames need the
// compress setting, and LZ4 frames need keepsLZ4.
func storesAsSent(r *protocol.Run, topic *broker.Settings) bool {
	if protocol.Frame(r.Bytes).Kafka() { // checkKafkaRun has decided
		return true
	}
	// LZ4 is the part of Decompressed that comes from LZ4 frames, so the two are equal if there is no DEFLATE frame.
	return (r.Decompressed == r.LZ4 || topic.Compress) && (r.LZ4 == 0 || keepsLZ4(topic))
}

// decompressRun returns the frames of a verified run without compression, for a topic that does not store it. The
// producer has not yet seen that a setting was changed, or that the topic was created again.
func decompressRun(r *protocol.Run) ([]byte, error) {
	if r.Decompressed > protocol.MaxDecompressed {
		return nil, &protocol.Error{Code: protocol.TooLarge, Detail: "records of a run that the topic stores decompressed",
			Actual: uint64(r.Decompressed), Limit: protocol.MaxDecompressed, Setting: "decompressed"}
	}
	out := make([]byte, 0, len(r.Bytes)+int(r.Decompressed))
	for rest := r.Bytes; len(rest) > 0; {
		f := protocol.Frame(rest[:protocol.HeaderOf(rest).FrameSize()])
		var err error
		if out, err = protocol.AppendDecompressed(out, f); err != nil {
			return nil, err
		}
		rest = rest[len(f):]
	}
	return out, nil
}

// frameHead has room for a frame's header, its longest prelude and the size of its compressed records.
type frameHead [sliceOverhead - protocol.TailSize + 4]byte

// decompressedSize returns the size in bytes that the single frame of a section has after decompression; 0 if it is not
// compressed. The head is not verified: a damaged frame is found when it is sliced, or by the client.
func (h *frameHead) decompressedSize(section *storage.Section) (int64, error) {
	f := protocol.Frame(h[:min(int64(len(h)), section.Size)])
	if err := readSection(section, f, 0); err != nil || f.Header().KeySize() != 0 || !f.Compressed() {
		return 0, err
	}
	return int64(f.DecompressedSize()), nil
}

// keepsLZ4 reports whether a topic may store LZ4 frames.
func keepsLZ4(topic *broker.Settings) bool { return topic.Compression != protocol.CompressionNone }
