package txncall

import (
	"encoding/binary"
	"time"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// State is that of a transactional ID's latest transaction. The numbers are stored.
type State uint8

// The states.
const (
	Empty State = iota // none has begun since the producer was initialized
	Open
	Committed
	Aborted
)

// String names the state.
func (s State) String() string {
	names := [...]string{"empty", "open", "committed", "aborted"}
	if int(s) >= len(names) {
		return "unknown"
	}
	return names[s]
}

// Status describes a transactional ID.
//
//	id str | user str | producerID u64 | epoch u16 | state u8 | serial u64 | timeoutMillis u32 | began u64 | changed u64
type Status struct {
	ID       string
	User     string // who initialized the producer; empty without authentication
	Producer Producer
	State    State
	Serial   uint64 // counts the ID's transactions from 1
	Timeout  time.Duration
	Began    int64 // when the latest transaction was opened, ns since 1970; 0 = never
	Changed  int64 // ns since 1970
}

// MinStatus is the size of a Status without its names.
const MinStatus = 43

// AppendTo appends the message to dst.
func (m *Status) AppendTo(dst []byte) []byte {
	dst = protocol.AppendStr(dst, m.ID)
	dst = protocol.AppendStr(dst, m.User)
	dst = m.Producer.AppendTo(dst)
	dst = append(dst, uint8(m.State))
	dst = binary.BigEndian.AppendUint64(dst, m.Serial)
	dst = appendMillis(dst, m.Timeout)
	dst = binary.BigEndian.AppendUint64(dst, uint64(m.Began))
	return binary.BigEndian.AppendUint64(dst, uint64(m.Changed))
}

// Decode reads the message from src.
func (m *Status) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = ReadStatus(&f)
	return f.Done("status of a transactional ID")
}

// ReadStatus reads what Status.AppendTo appended.
func ReadStatus(f *protocol.Fields) Status {
	return Status{ID: f.Str(), User: f.Str(), Producer: ReadProducer(f), State: State(f.U8()), Serial: f.U64(),
		Timeout: readMillis(f), Began: int64(f.U64()), Changed: int64(f.U64())}
}

// List is the payload of TXN_LIST, which returns a page of one coordinator's IDs, sorted. Begin with the zero value, and
// continue as the reply says.
//
//	coordinator u32 | after str | openOnly u8
type List struct {
	Coordinator uint32
	After       string
	OpenOnly    bool
}

// AppendTo appends the message to dst.
func (m *List) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, m.Coordinator)
	dst = protocol.AppendStr(dst, m.After)
	return append(dst, bit.Of[uint8](m.OpenOnly))
}

// Decode reads the message from src.
func (m *List) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = List{Coordinator: f.U32(), After: f.Str(), OpenOnly: f.U8() != 0}
	return f.Done("TXN_LIST")
}

// Listing is the reply to TXN_LIST. A page may be empty although more follow.
//
//	more u8 | coordinator u32 | after str | count u32 | count × ( txnstatus )
type Listing struct {
	More        bool
	Coordinator uint32 // for the next request, as is After
	After       string
	Items       []Status
}

// AppendTo appends the message to dst.
func (m *Listing) AppendTo(dst []byte) []byte {
	dst = append(dst, bit.Of[uint8](m.More))
	dst = binary.BigEndian.AppendUint32(dst, m.Coordinator)
	dst = protocol.AppendStr(dst, m.After)
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.Items)))
	for i := range m.Items {
		dst = m.Items[i].AppendTo(dst)
	}
	return dst
}

// Decode reads the message from src.
func (m *Listing) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Listing{More: f.U8() != 0, Coordinator: f.U32(), After: f.Str()}
	for range protocol.Room(&m.Items, f.Count(MaxListed, MinStatus)) {
		m.Items = append(m.Items, ReadStatus(&f))
	}
	return f.Done("TXN_LIST reply")
}

// Describe is the payload of TXN_DESCRIBE.
//
//	skip u32
type Describe struct {
	Skip uint32 // partitions to leave out; Description.Next of the previous page
}

// AppendTo appends the message to dst.
func (m *Describe) AppendTo(dst []byte) []byte { return binary.BigEndian.AppendUint32(dst, m.Skip) }

// Decode reads the message from src.
func (m *Describe) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	m.Skip = f.U32()
	return f.Done("TXN_DESCRIBE")
}

// Description is the reply to TXN_DESCRIBE.
//
//	txnstatus | next u32 | count u32 | count × ( topic str | partition u32 )
type Description struct {
	Status     Status
	Next       uint32      // Skip of the next page; 0 = there is none
	Partitions []Partition // of the open transaction, in the order in which they were added
}

// AppendTo appends the message to dst.
func (m *Description) AppendTo(dst []byte) []byte {
	dst = m.Status.AppendTo(dst)
	dst = binary.BigEndian.AppendUint32(dst, m.Next)
	return appendPartitions(dst, m.Partitions)
}

// Decode reads the message from src.
func (m *Description) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Description{Status: ReadStatus(&f), Next: f.U32(), Partitions: readPartitions(&f)}
	return f.Done("TXN_DESCRIBE reply")
}

// Force is the payload of TXN_FORCE, with which an operator ends a transaction.
//
// Without a partition it aborts the ID's open transaction, which must have the Serial. With one, it ends the Producer's
// transaction in that partition alone. That is for a transaction that the coordinator has finished, and whose END
// record a repair has removed.
//
//	serial u64 | topic str | partition u32 | producerID u64 | epoch u16 | commit u8
type Force struct {
	Serial    uint64
	Partition Partition
	Producer  Producer
	Commit    bool
}

// InPartition reports whether the request is about one partition.
func (m *Force) InPartition() bool { return m.Partition.Topic != "" }

// AppendTo appends the message to dst.
func (m *Force) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(dst, m.Serial)
	dst = m.Partition.appendTo(dst)
	dst = m.Producer.AppendTo(dst)
	return append(dst, bit.Of[uint8](m.Commit))
}

// Decode reads the message from src.
func (m *Force) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Force{Serial: f.U64(), Partition: readPartition(&f), Producer: ReadProducer(&f), Commit: f.U8() != 0}
	return f.Done("TXN_FORCE")
}
