package txncall

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// Init is the payload of TXN_INIT, which aborts the ID's open transaction and fences its earlier producers.
//
//	timeoutMillis u32 | instance u64 | producerID u64 | epoch u16
type Init struct {
	Timeout  time.Duration // of each transaction
	Instance uint64        // a random number by which a repeat is recognized; 0 = none
	Producer Producer      // what the caller held until now; zero for a new process, which is never refused as fenced
}

// AppendTo appends the message to dst.
func (m *Init) AppendTo(dst []byte) []byte {
	dst = appendMillis(dst, m.Timeout)
	dst = binary.BigEndian.AppendUint64(dst, m.Instance)
	return m.Producer.AppendTo(dst)
}

// Decode reads the message from src.
func (m *Init) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Init{Timeout: readMillis(&f), Instance: f.U64(), Producer: ReadProducer(&f)}
	return f.Done("TXN_INIT")
}

// CheckTimeout refuses a transaction timeout outside its limits.
func CheckTimeout(timeout time.Duration) error {
	if timeout >= MinTimeout && timeout <= MaxTimeout {
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Setting: InvalidTimeout,
		Detail: fmt.Sprintf("the transaction timeout %s is not between %s and %s", timeout, MinTimeout, MaxTimeout)}
}

// Add is the payload of TXN_ADD, which opens a transaction unless one is open, and lets it write to more partitions.
//
//	producerID u64 | epoch u16 | verify u8 | count u32 | count × ( topic str | partition u32 )
type Add struct {
	Producer   Producer
	Verify     bool // only repeat the BEGIN of partitions that the open transaction has already
	Partitions []Partition
}

// AppendTo appends the message to dst.
func (m *Add) AppendTo(dst []byte) []byte {
	dst = m.Producer.AppendTo(dst)
	dst = append(dst, bit.Of[uint8](m.Verify))
	return appendPartitions(dst, m.Partitions)
}

// Decode reads the message from src.
func (m *Add) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Add{Producer: ReadProducer(&f), Verify: f.U8() != 0, Partitions: readPartitions(&f)}
	return f.Done("TXN_ADD")
}

// Added is the reply to TXN_ADD.
//
//	serial u64
type Added struct {
	Serial uint64 // of the open transaction
}

// AppendTo appends the message to dst.
func (m *Added) AppendTo(dst []byte) []byte { return binary.BigEndian.AppendUint64(dst, m.Serial) }

// Decode reads the message from src.
func (m *Added) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	m.Serial = f.U64()
	return f.Done("TXN_ADD reply")
}

// Offsets is the payload of TXN_OFFSETS, which adds partitions as TXN_ADD does, and stores a group's offsets in them.
// The offsets take effect if the transaction commits.
//
//	producerID u64 | epoch u16 | group str | count u32 |
//	count × ( topic str | partition u32 | offset u64 | ownerEpoch u32 | metadata str )
type Offsets struct {
	Producer Producer
	Group    string
	Items    []Offset
}

// Offset is the next offset that a group is to read in a partition.
type Offset struct {
	Partition  Partition
	Offset     uint64
	OwnerEpoch uint32 // of the member that owns the partition; 0 if it has no owner
	Metadata   string // the text that a Kafka client attaches
}

// The values of Offset.OwnerEpoch for a caller that has none. They are also valid while a classic Kafka group, whose
// members have no epochs, reads the partition.
const (
	// AnyOwner stores the offset for any owner of the partition, so that only the transactional ID fences the caller.
	AnyOwner = math.MaxUint32
	// NoOwner stores it unless a member owns the partition.
	NoOwner = math.MaxUint32 - 1
)

// Check refuses names that could not be stored, and a partition that appears twice.
func (m *Offsets) Check() error {
	seen := make(map[Partition]bool, len(m.Items))
	for _, it := range m.Items {
		if seen[it.Partition] {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("TXN_OFFSETS names %.300q twice", it.Partition)}
		}
		seen[it.Partition] = true
	}
	return protocol.ValidGroup(m.Group)
}

// AppendTo appends the message to dst.
func (m *Offsets) AppendTo(dst []byte) []byte {
	dst = m.Producer.AppendTo(dst)
	dst = protocol.AppendStr(dst, m.Group)
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.Items)))
	for _, it := range m.Items {
		dst = it.Partition.appendTo(dst)
		dst = binary.BigEndian.AppendUint64(dst, it.Offset)
		dst = binary.BigEndian.AppendUint32(dst, it.OwnerEpoch)
		dst = protocol.AppendStr(dst, it.Metadata)
	}
	return dst
}

// Decode reads the message from src.
func (m *Offsets) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Offsets{Producer: ReadProducer(&f), Group: f.Str()}
	for range protocol.Room(&m.Items, f.Count(MaxItems, minPartition+14)) {
		m.Items = append(m.Items, Offset{Partition: readPartition(&f), Offset: f.U64(), OwnerEpoch: f.U32(), Metadata: f.Str()})
	}
	return f.Done("TXN_OFFSETS")
}

// End is the payload of TXN_END, which commits or aborts the open transaction.
//
//	producerID u64 | epoch u16 | commit u8 | raiseEpoch u8 | serial u64
type End struct {
	Producer Producer
	Commit   bool
	// RaiseEpoch gives the next transaction an epoch of its own, so that no late request can enter it (KIP-890).
	RaiseEpoch bool
	// Serial limits the request to one transaction, which makes repeats safe without RaiseEpoch. 0 = the open one.
	Serial uint64
}

// AppendTo appends the message to dst.
func (m *End) AppendTo(dst []byte) []byte {
	dst = m.Producer.AppendTo(dst)
	dst = append(dst, bit.Of[uint8](m.Commit), bit.Of[uint8](m.RaiseEpoch))
	return binary.BigEndian.AppendUint64(dst, m.Serial)
}

// Decode reads the message from src.
func (m *End) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = End{Producer: ReadProducer(&f), Commit: f.U8() != 0, RaiseEpoch: f.U8() != 0, Serial: f.U64()}
	return f.Done("TXN_END")
}
