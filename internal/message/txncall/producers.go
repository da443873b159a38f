package txncall

import (
	"encoding/binary"
	"math"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// ListProducers is the payload of PRODUCER_LIST, whose key is a topic. It returns a page of the idempotent and
// transactional producers that a partition knows, sorted by their IDs.
//
//	partition u32 | from u64 | openOnly u8 | countFrom u64 | countTo u64
type ListProducers struct {
	Partition uint32
	From      uint64 // 0, or Producers.Next of the previous page
	OpenOnly  bool   // only those with an open transaction in the partition

	CountFrom, CountTo uint64 // the range of offsets in which the reply counts the aborted ones
}

// AppendTo appends the message to dst.
func (m *ListProducers) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, m.Partition)
	dst = binary.BigEndian.AppendUint64(dst, m.From)
	dst = append(dst, bit.Of[uint8](m.OpenOnly))
	dst = binary.BigEndian.AppendUint64(dst, m.CountFrom)
	return binary.BigEndian.AppendUint64(dst, m.CountTo)
}

// Decode reads the message from src.
func (m *ListProducers) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = ListProducers{Partition: f.U32(), From: f.U64(), OpenOnly: f.U8() != 0, CountFrom: f.U64(), CountTo: f.U64()}
	return f.Done("PRODUCER_LIST")
}

// NoMessage is ProducerState.First unless an open transaction has a message in the partition.
const NoMessage = math.MaxUint64

// ProducerState is what a partition knows of an epoch of a producer.
//
//	producerID u64 | epoch u16 | nextSequence u32 | lastUse u64 | began u64 | first u64 | id str
type ProducerState struct {
	Producer     Producer
	NextSequence uint32
	LastUse      int64 // ns since 1970; 0 = unknown

	// Of its open transaction:
	Began int64  // in this partition, ns since 1970; 0 = none is open
	First uint64 // the offset of its first message, or NoMessage
	ID    string // the transactional ID; empty if the user may not describe it
}

// MinProducerState is the size of a ProducerState without its transactional ID.
const MinProducerState = 40

// Producers is the reply to PRODUCER_LIST.
//
//	next u64 | aborted u64 | count u32 | count × ( producerstate )
type Producers struct {
	Next    uint64 // From of the next page; 0 = there is none
	Aborted uint64 // the number of aborted offsets from CountFrom up to CountTo
	Items   []ProducerState
}

// AppendTo appends the message to dst.
func (m *Producers) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(dst, m.Next)
	dst = binary.BigEndian.AppendUint64(dst, m.Aborted)
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.Items)))
	for _, it := range m.Items {
		dst = it.Producer.AppendTo(dst)
		dst = binary.BigEndian.AppendUint32(dst, it.NextSequence)
		dst = binary.BigEndian.AppendUint64(dst, uint64(it.LastUse))
		dst = binary.BigEndian.AppendUint64(dst, uint64(it.Began))
		dst = binary.BigEndian.AppendUint64(dst, it.First)
		dst = protocol.AppendStr(dst, it.ID)
	}
	return dst
}

// Decode reads the message from src.
func (m *Producers) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Producers{Next: f.U64(), Aborted: f.U64()}
	for range protocol.Room(&m.Items, f.Count(protocol.MaxControlBody/MinProducerState, MinProducerState)) {
		m.Items = append(m.Items, ProducerState{Producer: ReadProducer(&f), NextSequence: f.U32(), LastUse: int64(f.U64()),
			Began: int64(f.U64()), First: f.U64(), ID: f.Str()})
	}
	return f.Done("PRODUCER_LIST reply")
}
