package protocol

import (
	"encoding/binary"
	"fmt"
	"math"
)

// FeatureIDs in HELLO means that the broker stores a message with an ID once per partition within the topic's id_window.
const FeatureIDs uint64 = 1 << 9

const (
	// IDHeader is the header that holds a message's ID. The broker checks it only in a frame that HasIDs, where it
	// is the first header of every record.
	IDHeader = "x-message-id"
	// MaxID is the length of the longest ID, in bytes.
	MaxID = 255
)

// AckConflict in the flags of an ACK means that the records were not stored, because their IDs belong to messages that
// were cancelled, or that have another key, value or headers. The offset or ticket is that of those messages.
const AckConflict uint8 = 8

// AckCancelled accompanies AckConflict if the earlier messages were cancelled, while they were delayed or in a queue.
const AckCancelled uint8 = 16

// AckElsewhere accompanies AckDuplicate or AckConflict if the earlier messages are in another partition, because the topic
// has gained partitions since. The header then has no position, and the payload has it; see AckPosition.
const AckElsewhere uint8 = 32

// AckPosition is where the records of a successful ACK are stored.
type AckPosition struct {
	Base      uint64 // the first offset, or with AckTicket the first ticket
	Flags     uint8  // of the ACK
	Partition uint32 // only with AckElsewhere
}

// elsewhereBytes is the size of the payload of an ACK with AckElsewhere.
//
//	partition u32 | offset or ticket u64 | the flag AckTicket u8
const elsewhereBytes = 13

// AppendAck appends a successful ACK for records at p to dst.
func (p AckPosition) AppendAck(dst []byte, level Level, handle, records uint32) []byte {
	var h Header
	if p.Flags&AckElsewhere == 0 {
		h.PutAck(level, OK, handle, p.Base, records, 0)
		h.SetAckFlags(p.Flags)
		return append(dst, h[:]...)
	}
	// A client that ignores the payload must not take the position for one in its own partition.
	h.PutAck(level, OK, handle, NoStop, records, elsewhereBytes)
	h.SetAckFlags(p.Flags &^ AckTicket)
	dst = binary.BigEndian.AppendUint32(append(dst, h[:]...), p.Partition)
	dst = binary.BigEndian.AppendUint64(dst, p.Base)
	return append(dst, p.Flags&AckTicket)
}

// AckPositionOf reads the position from a successful ACK.
func AckPositionOf(h *Header, payload []byte) AckPosition {
	if h.AckFlags()&AckElsewhere == 0 || len(payload) < elsewhereBytes {
		return AckPosition{Base: h.Offset(), Flags: h.AckFlags() &^ AckElsewhere}
	}
	return AckPosition{
		Partition: binary.BigEndian.Uint32(payload),
		Base:      binary.BigEndian.Uint64(payload[4:]),
		Flags:     h.AckFlags() | payload[12]&AckTicket,
	}
}

// CancelFreeIDs in the flags of SCHEDULE_CANCEL lets the IDs of the batch be used again. It also applies to a batch
// that was cancelled before.
const CancelFreeIDs uint16 = 1

// CancelOne in the flags of SCHEDULE_CANCEL cancels only one message of the batch. ScheduleTicket.Due is then the
// XXH64 of its ID. It cannot be combined with CancelFreeIDs.
const CancelOne uint16 = 2

// idEpoch with producer id 0 marks a frame with IDs. A new prelude flag would make the frame unreadable for clients
// that predate IDs, whereas they ignore the producer fields.
const idEpoch = math.MaxUint16

// MarkIDs marks the frame as one whose records have IDs. Such a frame has no sequence number. partitions is the
// number of partitions among which the sender chose by key or ID, or 0 if the application chose the partition.
func (p *Prelude) MarkIDs(partitions uint32) {
	p.Flags |= FlagProducer
	p.ProducerID, p.ProducerEpoch, p.FirstSequence = 0, idEpoch, partitions
}

// HasIDs reports whether the frame was marked with Prelude.MarkIDs.
func (f Frame) HasIDs() bool {
	p := f[HeaderSize+int(f.Header().KeySize()):]
	return p[1]&FlagProducer != 0 && marksIDs(p[PreludeSize:])
}

// marksIDs reports whether the encoded producer fields of a prelude are the marker that MarkIDs writes: producer 0 with
// the epoch idEpoch. Such a frame is deduplicated by its message IDs, and has no real producer or sequence.
func marksIDs(fields []byte) bool {
	return binary.BigEndian.Uint64(fields) == 0 && binary.BigEndian.Uint16(fields[8:]) == idEpoch
}

// checkIDs verifies a frame that is marked as having message IDs. The broker deduplicates by those IDs and looks for
// them only in the first header, so every record must begin with IDHeader, with a value of 1 to MaxID bytes.
func checkIDs(f Frame) error {
	n := uint32(0)
	for it := Records(f); it.Next(); n++ {
		name, id, _, _ := it.Record.Headers.Next()
		if string(name) != IDHeader || len(id) == 0 {
			break
		}
		if len(id) > MaxID {
			return &Error{Code: TooLarge, Detail: "message ID", Actual: uint64(len(id)), Limit: MaxID, Setting: "id"}
		}
	}
	if n != f.Header().RecordCount() {
		return &Error{Code: BadFrame, Detail: fmt.Sprintf("record %d of a frame with IDs does not start with the header %s", n, IDHeader)}
	}
	return nil
}
