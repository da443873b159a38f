package txn

import (
	"encoding/binary"
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// A producer's transaction writes its messages in place. In each of its partitions, it lies between two markers, which
// its coordinator relays as outputs:
//
//	TXN_BEGIN ── message frames and TXN_PENDING records of the producer, among those of others ── TXN_END

// MaxRanges bounds the ranges of offsets that one transaction has in one partition. Its consecutive batches are one range.
const MaxRanges = 500_000

// AppendTo appends the producer to dst.
func (p Producer) AppendTo(dst []byte) []byte { return p.appendTo(dst) }

// ReadProducer reads a Producer that is part of a larger structure.
func ReadProducer(r *protocol.Fields) (m Producer) {
	m.decode(r)
	return m
}

// Range is the offsets from Base up to End.
type Range struct{ Base, End uint64 }

// AppendRanges appends ascending ranges that do not overlap.
//
//	size u32 | ( distance from the previous end uvarint | length uvarint ) …
func AppendRanges(dst []byte, list []Range) []byte {
	dst = AppendU32(dst, 0)
	start, last := len(dst), uint64(0)
	for _, r := range list {
		dst = binary.AppendUvarint(dst, r.Base-last)
		dst = binary.AppendUvarint(dst, r.End-r.Base)
		last = r.End
	}
	binary.BigEndian.PutUint32(dst[start-4:], uint32(len(dst)-start))
	return dst
}

// ReadRanges reads what AppendRanges appended. It refuses a range that is truncated or empty, or whose offsets would
// overflow.
func ReadRanges(r *protocol.Fields) (list []Range, err error) {
	last := uint64(0)
	for b := readBytes(r); len(b) > 0; {
		distance, n := binary.Uvarint(b)
		length, m := binary.Uvarint(b[max(n, 0):])
		if n <= 0 || m <= 0 || length == 0 || distance > math.MaxUint64-last || length > math.MaxUint64-last-distance {
			return nil, badRequest("range %d of a transaction is malformed", len(list))
		}
		base := last + distance
		last, b = base+length, b[n+m:]
		list = append(list, Range{base, last})
	}
	return list, nil
}

// Begin is the body of a TXN_BEGIN record, after which the partition accepts the producer's transactional runs.
//
//wire:message unlisted,nested,label=TXN_BEGIN record
type Begin struct {
	Producer
	Deadline int64  // when the coordinator will abort it, ns since 1970; the partition only reports it
	Owner    string // the transactional ID
}

// ReadBegin reads a Begin that is part of a larger structure.
func ReadBegin(r *protocol.Fields) (m Begin) {
	m.decode(r)
	return m
}

// Frame returns the record.
func (m *Begin) Frame() protocol.Frame {
	return protocol.AppendControl(nil, protocol.ControlTxnBegin, nil, m.AppendTo(nil))
}

// End is the body of a TXN_END record, which closes the transaction of its producer.
//
//	producerID u64 | epoch u16 | commit u8 | nextEpoch u16 | aborted ranges
type End struct {
	Producer
	Commit    bool
	NextEpoch uint16  // if it is above Epoch, earlier epochs are fenced and sequences start again at 0
	Aborted   []Range // the messages of an aborted transaction; added by the partition that stores the record
}

// AppendTo appends the body to dst.
func (m *End) AppendTo(dst []byte) []byte {
	var commit byte
	if m.Commit {
		commit = 1
	}
	dst = append(m.Producer.AppendTo(dst), commit)
	return AppendRanges(binary.BigEndian.AppendUint16(dst, m.NextEpoch), m.Aborted)
}

// Decode reads the body from src.
func (m *End) Decode(src []byte) (err error) {
	r := protocol.FieldsOf(src)
	*m = End{Producer: ReadProducer(&r), Commit: r.U8() != 0, NextEpoch: r.U16()}
	if m.Aborted, err = ReadRanges(&r); err != nil {
		return err
	}
	return r.Done("TXN_END record")
}

// Frame returns the record. It may be larger than other control records.
func (m *End) Frame() protocol.Frame {
	return sealLarge(m.AppendTo(beginLarge(nil, protocol.ControlTxnEnd)))
}

// Pending is the body of a TXN_PENDING record: a group's offset that takes effect when the transaction commits.
//
//wire:message unlisted,nested,label=TXN_PENDING record
type Pending struct {
	Producer Producer
	protocol.GroupOffset
	Metadata string
}

// ReadPending reads a Pending that is part of a larger structure.
func ReadPending(r *protocol.Fields) (m Pending) {
	m.decode(r)
	return m
}

// IsMarker reports whether the frames of an output are one TXN_BEGIN or TXN_END record.
func IsMarker(frames []byte) bool {
	n, err := protocol.SizeStored(frames, protocol.MaxDataFrame)
	if err != nil || n == 0 || n != len(frames) {
		return false
	}
	op := protocol.Frame(frames).Opcode()
	return op == protocol.ControlTxnBegin || op == protocol.ControlTxnEnd
}

// verifyMarker checks frames for which IsMarker is true.
func verifyMarker(f protocol.Frame) error {
	if _, err := protocol.CheckStored(f, protocol.MaxDataFrame); err != nil {
		return err
	}
	if f.Opcode() == protocol.ControlTxnBegin {
		return new(Begin).Decode(f.Body())
	}
	return new(End).Decode(f.Body())
}
