package jobwire

import "github.com/millrace-mq/millrace/protocol"

// Details is what a lookup with WithDetails adds to a Finding.
//
//wire:part unlisted
type Details struct {
	Continued       bool `wire:"flag"` // it has continued
	Batch           bool `wire:"flag"` // with a batch
	Cancelled       bool `wire:"flag"` // which was cancelled
	Chained         bool `wire:"flag"` // the lookup has followed a flow to it
	PassedDeadSteps bool `wire:"flag"` // it has passed a batch with dead steps that is not cancelled

	Progress string

	ResultIndex uint64 // for JOB_RESULT; 0 = it has no large result
	ResultBytes uint32

	Parts, PartsEnded uint32 // of its batch

	Type, Parent string // from its headers, if the search asks for them; a part always has its type

	Next Link // of the job that continues it; empty until that is stored
}

// Link names the job that continues another. In another partition, JOB_FIND gives its position.
//
//wire:part unlisted
type Link struct {
	Topic string `wire:"name=nextTopic"`
	Queue `wire:"prefix=next"`

	Offset uint64 `wire:"name=nextOffset"` // 2^64 − 1 with a ticket, or if JOB_FIND has the position
	Ticket uint64 `wire:"name=nextTicket"` // 0 unless it was delayed

	SourceTopic     uint64 // with the next two, the transaction that stored it, for JOB_FIND
	SourcePartition uint32
	Serial          uint64
}

// Placed reports whether the link has the job's position.
func (l *Link) Placed() bool { return l.Topic != "" && (l.Offset != protocol.NoStop || l.Ticket != 0) }

// AppendTo appends the link to dst.
func (l *Link) AppendTo(dst []byte) []byte { return l.appendTo(dst) }

// Find asks for the last message that a transaction has stored in a partition.
//
//wire:message name=JobFind,label=JOB_FIND
type Find struct {
	Queue
	SourceTopic     uint64 // its id
	SourcePartition uint32
	Serial          uint64
}

// Position is where a job is in its partition.
//
//wire:message name=JobPosition,label=JOB_FIND reply
type Position struct {
	Offset uint64 // 2^64 − 1 if it was delayed
	Ticket uint64
}

// MaxParts is the number of parts in a PartsPage. Fewer fit if they have results or errors.
const MaxParts = 400

// Parts asks for the parts of a batch.
//
//wire:message name=JobParts,label=JOB_PARTS
type Parts struct {
	Queue
	Offset   uint64 // of its callback, or of the job that returned it
	Returned bool   // for a callback too, the batch that the job has returned
	Skip     uint32
	Limit    uint32
}

// PartsPage has the fields of JobFindings for each part, and then its details.
//
//wire:message name=JobPartsPage,label=JOB_PARTS reply
type PartsPage struct {
	Total uint32
	Parts []Finding `wire:"max=MaxParts"` // at most 400

	size int // of Parts on the wire
}

// AddIfFits adds a part, and reports whether the page had room.
func (m *PartsPage) AddIfFits(part *Finding) bool {
	var scratch [2048]byte
	size := m.size + len(part.appendTo(scratch[:0]))
	if size > protocol.MaxControlBody || len(m.Parts) == MaxParts {
		return false
	}
	m.Parts, m.size = append(m.Parts, *part), size
	return true
}

// ResultRead asks for a page of a large result. A caller who may not read the topic appends the ID of its call, as a str.
//
//wire:message name=JobResultRead,label=JOB_RESULT
type ResultRead struct {
	Queue
	Offset uint64
	Index  uint64 // resultIndex of the job's details
	From   uint32 // the first byte

	CallID string `wire:"-"` // follows the other fields, unless it is empty; the job must have this ID
}

// AppendTo appends the message to dst.
func (m *ResultRead) AppendTo(dst []byte) []byte {
	dst = m.appendTo(dst)
	if m.CallID != "" {
		dst = protocol.AppendStr(dst, m.CallID)
	}
	return dst
}

// afterDecode is called by the generated decoder after the fields that every request has.
func (m *ResultRead) afterDecode(f *protocol.Fields) {
	m.CallID = ""
	if !f.More() {
		return
	}
	if m.CallID = f.Str(); !IsCallID(m.CallID) {
		f.Refuse("the last field is not the ID of a call")
	}
}

// ResultPage is at most 60,000 bytes of a result.
//
//wire:message name=JobResultPage,label=JOB_RESULT reply
type ResultPage struct{ Data string }
