package jobwire

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// Details is what a lookup with WithDetails adds to a Finding.
//
//	flags u8 | progress str | resultIndex u64 | resultBytes u32 | parts u32 | partsEnded u32 | type str | parent str | link
type Details struct {
	Continued bool // it ended with successors or a batch
	Batch     bool // it ended with a batch
	Cancelled bool // that batch was cancelled
	Chained   bool // the lookup has followed another job to this one

	PassedDeadSteps bool // the lookup has passed a batch that has had dead steps, and is not cancelled

	Progress string

	// A large result is read with JOB_RESULT.
	ResultIndex uint64 // 0 = it has none
	ResultBytes uint32

	Parts, PartsEnded uint32 // of its batch

	Type, Parent string // from its headers; only with WithLabels, but a part always has its Type

	Next Link // the job that continues it; zero until that is stored
}

// Link names the job that continues another. In another partition, JOB_FIND gives its position.
//
//	topic str | queue | offset u64 | ticket u64 | sourceTopic u64 | sourcePartition u32 | serial u64
type Link struct {
	Topic string
	Queue

	Offset uint64 // protocol.NoStop unless the position is known
	Ticket uint64 // 0 unless it was delayed

	// The transaction that stored it.
	SourceTopic     uint64
	SourcePartition uint32
	Serial          uint64
}

// Placed reports whether the link has the job's position.
func (l *Link) Placed() bool { return l.Topic != "" && (l.Offset != protocol.NoStop || l.Ticket != 0) }

// AppendTo appends the link to dst.
func (l *Link) AppendTo(dst []byte) []byte {
	dst = l.appendTo(protocol.AppendStr(dst, l.Topic))
	dst = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, l.Offset), l.Ticket)
	dst = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(dst, l.SourceTopic), l.SourcePartition)
	return binary.BigEndian.AppendUint64(dst, l.Serial)
}

func readLink(f *protocol.Fields) Link {
	return Link{Topic: f.Str(), Queue: readQueue(f), Offset: f.U64(), Ticket: f.U64(), SourceTopic: f.U64(), SourcePartition: f.U32(), Serial: f.U64()}
}

func readQueue(f *protocol.Fields) Queue { return Queue{f.U32(), f.Str(), f.U64()} }

func (d *Details) appendTo(dst []byte) []byte {
	flags := bit.Of[uint8](d.Continued) | bit.Of[uint8](d.Batch)<<1 | bit.Of[uint8](d.Cancelled)<<2 | bit.Of[uint8](d.Chained)<<3
	flags |= bit.Of[uint8](d.PassedDeadSteps) << 4
	dst = protocol.AppendStr(append(dst, flags), d.Progress)
	dst = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(dst, d.ResultIndex), d.ResultBytes)
	dst = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(dst, d.Parts), d.PartsEnded)
	return d.Next.AppendTo(protocol.AppendStr(protocol.AppendStr(dst, d.Type), d.Parent))
}

func readDetails(f *protocol.Fields) Details {
	flags := f.U8()
	return Details{Continued: flags&1 != 0, Batch: flags&2 != 0, Cancelled: flags&4 != 0, Chained: flags&8 != 0,
		PassedDeadSteps: flags&16 != 0, Progress: f.Str(),
		ResultIndex: f.U64(), ResultBytes: f.U32(), Parts: f.U32(), PartsEnded: f.U32(), Type: f.Str(), Parent: f.Str(), Next: readLink(f)}
}

// Find is the payload of JOB_FIND, which looks for the last message that a transaction stored in a partition. The
// response is a Position.
//
//	queue | sourceTopic u64 | sourcePartition u32 | serial u64
type Find struct {
	Queue
	SourceTopic     uint64
	SourcePartition uint32
	Serial          uint64
}

// AppendTo appends the message to dst.
func (m *Find) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(m.appendTo(dst), m.SourceTopic), m.SourcePartition)
	return binary.BigEndian.AppendUint64(dst, m.Serial)
}

// Decode reads the message from src.
func (m *Find) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Find{readQueue(&f), f.U64(), f.U32(), f.U64()}
	return f.Done("JOB_FIND")
}

// Position is where a job is in its partition.
//
//	offset u64 | ticket u64
type Position struct {
	Offset uint64 // protocol.NoStop for a delayed job
	Ticket uint64
}

// AppendTo appends the message to dst.
func (m *Position) AppendTo(dst []byte) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, m.Offset), m.Ticket)
}

// Decode reads the message from src.
func (m *Position) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Position{f.U64(), f.U64()}
	return f.Done("JOB_FIND reply")
}

// MaxParts is the number of parts in a PartsPage. Fewer fit if they have results or errors.
const MaxParts = 400

// Parts is the payload of JOB_PARTS.
//
//	queue | offset u64 | returned u8 | skip u32 | limit u32
type Parts struct {
	Queue
	Offset   uint64 // of a callback, or of the job that returned the batch
	Returned bool   // for a callback, too, it means the batch that the job returned
	Skip     uint32
	Limit    uint32
}

// AppendTo appends the message to dst.
func (m *Parts) AppendTo(dst []byte) []byte {
	dst = append(binary.BigEndian.AppendUint64(m.appendTo(dst), m.Offset), bit.Of[uint8](m.Returned))
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(dst, m.Skip), m.Limit)
}

// Decode reads the message from src.
func (m *Parts) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Parts{readQueue(&f), f.U64(), f.U8() != 0, f.U32(), f.U32()}
	return f.Done("JOB_PARTS")
}

// PartsPage is the response to Parts.
//
//	total u32 | count u32 | ( finding | details )…
type PartsPage struct {
	Total uint32
	Parts []Finding

	size int // of Parts on the wire
}

// AddIfFits adds a part, and reports whether the page had room.
func (m *PartsPage) AddIfFits(part *Finding) bool {
	var scratch [2048]byte
	size := m.size + len(part.Details.appendTo(part.appendTo(scratch[:0])))
	if size > protocol.MaxControlBody || len(m.Parts) == MaxParts {
		return false
	}
	m.Parts, m.size = append(m.Parts, *part), size
	return true
}

// AppendTo appends the message to dst.
func (m *PartsPage) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(dst, m.Total), uint32(len(m.Parts)))
	for i := range m.Parts {
		dst = m.Parts[i].Details.appendTo(m.Parts[i].appendTo(dst))
	}
	return dst
}

// Decode reads the message from src.
func (m *PartsPage) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = PartsPage{Total: f.U32()}
	for range protocol.Room(&m.Parts, f.Count(MaxParts, findingMin)) {
		part := readFinding(&f)
		part.Details = readDetails(&f)
		m.Parts = append(m.Parts, part)
	}
	return f.Done("JOB_PARTS reply")
}

// ResultRead is the payload of JOB_RESULT. The response is a ResultPage.
//
//	queue | offset u64 | index u64 | from u32
type ResultRead struct {
	Queue
	Offset uint64
	Index  uint64 // Details.ResultIndex
	From   uint32 // the first byte
}

// AppendTo appends the message to dst.
func (m *ResultRead) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(m.appendTo(dst), m.Offset), m.Index)
	return binary.BigEndian.AppendUint32(dst, m.From)
}

// Decode reads the message from src.
func (m *ResultRead) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = ResultRead{readQueue(&f), f.U64(), f.U64(), f.U32()}
	return f.Done("JOB_RESULT")
}

// ResultPage is some bytes of a result.
//
//	data str
type ResultPage struct{ Data string }

// AppendTo appends the message to dst.
func (m *ResultPage) AppendTo(dst []byte) []byte { return protocol.AppendStr(dst, m.Data) }

// Decode reads the message from src.
func (m *ResultPage) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	m.Data = f.Str()
	return f.Done("JOB_RESULT reply")
}
