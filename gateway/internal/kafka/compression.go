package kafka

import (
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// This file decides how converted batches are stored.

const compressionType = "compression.type"

// compressionOf returns what the label of compression.type asks for. LZ4 stands for every codec.
func compressionOf(set settingrules.Labels) protocol.Compression {
	switch set[labelPrefix+compressionType] {
	case "", "producer":
		return protocol.CompressionProducer
	case "uncompressed":
		return protocol.CompressionNone
	}
	return protocol.CompressionLZ4
}

// describeCompression returns the value of compression.type, and whether the topic has one. The label applies while the
// setting has its default, because it may have been set before the broker had the setting.
func (d *definition) describeCompression() (text string, set bool) {
	switch protocol.Compression(settingOf(d.settings, protocol.SettingCompression)) {
	case protocol.CompressionProducer, compressionOf(d.Labels):
		text, set = d.Labels[labelPrefix+compressionType]
		return text, set
	case protocol.CompressionNone:
		return "uncompressed", true
	}
	return "lz4", true
}

// encodeCompression changes the setting together with the label of compression.type.
func (r *revision) encodeCompression() {
	_, named := r.Set[labelPrefix+compressionType]
	named = named || slices.Contains(r.Remove, labelPrefix+compressionType)
	// The setting stays as it is unless this revision sets or removes compression.type.
	if named {
		r.Settings = append(r.Settings, protocol.Setting{ID: protocol.SettingCompression, Value: uint64(compressionOf(r.Set))})
	}
}

// layoutFor chooses how a converted batch is compressed in the log. sent is the codec that its producer used. A
// compression that the broker demanded when the partition was opened comes first. Otherwise LZ4 is used if the broker
// can store it and the topic's compression.type asks for it or, by default, the producer compressed the batch.
func (w *partitionWriter) layoutFor(sent codec) protocol.Layout {
	byProducer := protocol.CompressionLZ4
	if sent == codecNone {
		byProducer = protocol.CompressionNone
	}
	switch items := w.partition.Items; {
	case items&protocol.OpenedLZ4 != 0:
		return protocol.LayoutLZ4
	case items&protocol.OpenedCompress != 0:
		return protocol.LayoutCompressed
	case items&protocol.OpenedKeepsLZ4 != 0 && cmp.Or(w.configs.compression, byProducer) == protocol.CompressionLZ4:
		return protocol.LayoutLZ4
	}
	return protocol.LayoutPlain
}

// sizeFlags returns rpc.RunConverted if the broker must relax the topic's size limit for run, the frames converted from
// one batch, and otherwise 0. Kafka applies the limit to the batch as its producer compressed it, which took sentSize
// bytes. The frames can be larger, because LZ4 cannot shrink some records that gzip and zstd can, such as hexadecimal
// text.
func (c conversion) sizeFlags(sent codec, sentSize int, run []byte) uint32 {
	limit := c.maxMessage
	countsCompressed := sent != codecNone && c.layout != protocol.LayoutPlain
	if !countsCompressed || sentSize > limit {
		return 0
	}
	for rest := run[protocol.HeaderSize:]; len(rest) > 0; {
		f := firstFrame(rest)
		counted := f.DecompressedSize()
		if f.LZ4() {
			counted = len(f.Body())
		}
		if counted > limit {
			return rpc.RunConverted
		}
		rest = rest[len(f):]
	}
	return 0
}

// appendFrame appends a plain frame in the given layout, or as it is if that would not shrink it.
func appendFrame(run []byte, f protocol.Frame, layout protocol.Layout) []byte {
	shrunk := false
	switch layout {
	case protocol.LayoutLZ4:
		run, shrunk = protocol.AppendLZ4(run, f, nil)
	case protocol.LayoutCompressed:
		run, shrunk = protocol.AppendCompressed(run, f)
	}
	if shrunk {
		return run
	}
	return append(run, f...)
}
