package jobwire

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/protocol"
)

// MaxLookups is the number of jobs in a JOB_LOOKUP, so that their longest statuses fit one response.
const MaxLookups = 32

// NoResultPrefix starts the reason of an ack whose result could not be kept.
const NoResultPrefix = "no result: "

// NoResultReason returns the reason of an ack that says why it has no result.
func NoResultReason(why string) string { return NoResultPrefix + string(Prefix([]byte(why), MaxError)) }

// Queue is a subscription in one partition of the topic in a request's key.
//
//	partition u32 | name str | topicID u64
type Queue struct {
	Partition uint32
	Name      string
	TopicID   uint64 // 0 = whichever topic has the name
}

func (q Queue) appendTo(dst []byte) []byte {
	dst = protocol.AppendStr(binary.BigEndian.AppendUint32(dst, q.Partition), q.Name)
	return binary.BigEndian.AppendUint64(dst, q.TopicID)
}

// Selector names a job as a Lookup does.
type Selector struct {
	Offset uint64 // protocol.NoStop = none
	Ticket uint64 // 0 = none
	ID     string
}

// ByID reports whether the job has no position.
func (s Selector) ByID() bool { return s.Offset == protocol.NoStop && s.Ticket == 0 }

// Search is a set of flags that say how far a lookup goes. Release 0.5.0 takes any of them for ForgottenIDs.
type Search uint8

// The flags.
const (
	ForgottenIDs Search = 1 << iota // look for a UniqueID around its time, and for any ID among the unfinished jobs
	NearbyIDs                       // look for a UniqueID around its time, and keep all searches by time short
	Redrives                        // go from a dead job to its copy in the same partition
	Replacements                    // go from a job to the one that superseded it
	TimedIDs                        // last of all, look for a TimedID around its time
	Steps                           // go from a job to its last successor or its callback, within the partition
	WithDetails                     // answer with Details; older releases do not
	WithLabels                      // for a single job: read its type and its parent

	AllMoves = Redrives | Replacements | Steps
)

// Has reports whether s has any of the flags.
func (s Search) Has(flags Search) bool { return s&flags != 0 }

// Lookups is the payload of JOB_LOOKUP.
//
//	queue | search u8 | count u32 | ( offset u64 | ticket u64 | id str )…
type Lookups struct {
	Queue
	Search Search
	Jobs   []Selector
}

// AppendTo appends the message to dst.
func (m *Lookups) AppendTo(dst []byte) []byte {
	dst = m.appendTo(dst)
	dst = append(dst, uint8(m.Search))
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.Jobs)))
	for _, j := range m.Jobs {
		dst = binary.BigEndian.AppendUint64(dst, j.Offset)
		dst = binary.BigEndian.AppendUint64(dst, j.Ticket)
		dst = protocol.AppendStr(dst, j.ID)
	}
	return dst
}

// Decode reads the message from src.
func (m *Lookups) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Lookups{Queue: Queue{f.U32(), f.Str(), f.U64()}, Search: Search(f.U8())}
	for range f.Count(MaxLookups, 18) {
		m.Jobs = append(m.Jobs, Selector{f.U64(), f.U64(), f.Str()})
	}
	return f.Done("JOB_LOOKUP")
}

// Finding is the answer about one job of a JOB_LOOKUP.
type Finding struct {
	Code protocol.Code // unless it is OK, only Error is set
	Status
	ResultError  string // why its ack has no result
	ExpiryMillis uint32 // when to ask again, because nothing else may notice its expiry; 0 = never
	SupersededBy uint64 // the offset of the job that replaced it; 0 = none
	Details
}

// findingMin is the length in bytes of a Finding with empty strings, without Details.
const findingMin = 57

func (j *Finding) appendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint16(dst, uint16(j.Code))
	dst = j.Status.AppendTo(dst)
	dst = protocol.AppendStr(dst, j.ResultError)
	dst = binary.BigEndian.AppendUint32(dst, j.ExpiryMillis)
	return binary.BigEndian.AppendUint64(dst, j.SupersededBy)
}

func readFinding(f *protocol.Fields) Finding {
	return Finding{Code: protocol.Code(f.U16()), Status: readStatus(f), ResultError: f.Str(), ExpiryMillis: f.U32(), SupersededBy: f.U64()}
}

// Findings is the response to Lookups, in the same order.
//
//	count u32 | ( code u16 | status | resultError str | expiry u32 | supersededBy u64 )… | optional ( details )…
type Findings struct {
	Jobs     []Finding
	Detailed bool
}

// AppendTo appends the message to dst.
func (m *Findings) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.Jobs)))
	for i := range m.Jobs {
		dst = m.Jobs[i].appendTo(dst)
	}
	if m.Detailed {
		for i := range m.Jobs {
			dst = m.Jobs[i].Details.appendTo(dst)
		}
	}
	return dst
}

// Decode reads the message from src.
func (m *Findings) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	m.Jobs = nil
	for range f.Count(MaxLookups, findingMin) {
		m.Jobs = append(m.Jobs, readFinding(&f))
	}
	m.Detailed = f.More()
	for i := 0; m.Detailed && i < len(m.Jobs); i++ {
		m.Jobs[i].Details = readDetails(&f)
	}
	return f.Done("JOB_LOOKUP reply")
}

// HashID returns what names a message with protocol.CancelOne.
func HashID(id []byte) uint64 { return xxhash.Sum64(id) }
