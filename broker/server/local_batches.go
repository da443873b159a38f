package server

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/broker/server/socket"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkabatch"
	"github.com/millrace-mq/millrace/storage"
)

// This file offers large Kafka batches to a gateway in this process, which sends them from the segment with sendfile.

// minOffered is the mean size of a run's frames, in bytes, below which copying the run costs less than three system calls
// for each frame.
const minOffered = 32 << 10

// mayOffer reports whether the run can consist of large Kafka batches that a consumer gets as they are. A batch that
// begins before the subscription's start is converted, because its earlier records may have been trimmed.
func (r *streamRun) mayOffer() bool {
	return r.section.Size >= minOffered && r.section.MayHaveKafka() && r.from >= r.sub.unsliced
}

// offerRun is pipeSection for a run whose batches the gateway may take. It then takes over the section.
func (c *conn) offerRun(to *inproc.Conn, r *streamRun) error {
	if err := c.sock.Write(r.head); err != nil {
		return err
	}
	fill := func(b []byte, at int) error {
		c.server.counts.copyBytes.Add(uint64(len(b)))
		return readSection(&r.section, b, int64(at))
	}
	locate := func() ([]inproc.Batch, func()) {
		batches := c.locateBatches(&r.section, r.from, r.sub.cursor.Offset)
		if batches == nil {
			return nil, nil
		}
		taken := r.section
		r.section = storage.Section{Size: taken.Size} // endRun counts the size, and has nothing to release
		return batches, taken.Release
	}
	n, err := to.Offer(int(r.section.Size), fill, locate)
	c.server.counts.bytesOut.Add(uint64(n))
	return err
}

// locateBatches reads the head of each frame in a section that has the offsets [from, to). It returns nil unless the
// frames are large, and all their messages are in Kafka batches.
//
// No frame's checksum is verified, and a batch's CRC does not cover its offset. So the batches must have exactly the
// section's offsets. After damage or a failed read the result is nil too, and reading the frames reports the error.
func (c *conn) locateBatches(section *storage.Section, from, to uint64) (batches []inproc.Batch) {
	var head [len(frameHead{}) + kafkabatch.RecordsAt + protocol.TailSize]byte
	for pos, frames := int64(0), int64(0); pos < section.Size; frames++ {
		// Two small frames are tolerated, since a group's commits lie between the batches.
		if frames > 2+pos/minOffered {
			return nil
		}
		left := section.Size - pos
		f := protocol.Frame(head[:min(int64(len(head)), left)])
		if readSection(section, f, pos) != nil {
			return nil
		}
		size, err := protocol.SizeStored(f, uint64(left))
		if size == 0 || err != nil {
			return nil
		}
		// A control record has no offsets, and is skipped.
		if base, end := f.Span(); end > base {
			header, at, length := batchIn(f, size)
			if header == nil || base != from {
				return nil
			}
			header.Place(base)
			records := socket.FileRange{File: section.File(), Pos: section.Pos() + pos + int64(at+len(header)), Size: int64(length - len(header)),
				Sendfile: &c.server.counts.sendfileBytes, Copied: &c.server.counts.copyBytes}
			batches = append(batches, inproc.Batch{Header: [kafkabatch.RecordsAt]byte(header), Records: records, End: end})
			from = end
		}
		pos += int64(size)
	}
	if from != to {
		return nil
	}
	return batches
}

// batchIn finds the Kafka batch in a frame of size bytes, of which head has the first. It returns the batch's header, and
// its position and length in the frame. The header is nil if there is no batch, or if it disagrees with the frame.
func batchIn(head protocol.Frame, size int) (header kafkabatch.Batch, at, length int) {
	if size < len(head) || head.Header().KeySize() != 0 || !head.Kafka() {
		return nil, 0, 0
	}
	if p := head.Prelude(); p.Opcode != 0 || p.Flags&^protocol.FlagProducer != 0 {
		return nil, 0, 0
	}
	// Frame's methods take the last bytes of head for the frame's tail, so start lacks what head lacks.
	start := kafkabatch.Batch(head.KafkaBatch())
	if start == nil {
		return nil, 0, 0
	}
	at, length = len(head)-protocol.TailSize-len(start), len(start)+size-len(head)
	declared := int64(binary.BigEndian.Uint32(start[kafkabatch.LengthEnd-4:])) + kafkabatch.LengthEnd
	if declared != int64(length) || start[kafkabatch.MagicAt] != 2 || start.Count() != head.Header().RecordCount() {
		return nil, 0, 0
	}
	return start[:kafkabatch.RecordsAt], at, length
}
