package jobwire

import (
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
type Queue struct {
	Partition uint32
	Name      string // of the queue
	TopicID   uint64 // UNKNOWN_JOB if the topic has another id; 0 = any
}

// Selector names a job as a Lookup does.
type Selector struct {
	Offset uint64 // 2^64 − 1 = none
	Ticket uint64 // 0 = none
	ID     string
}

// ByID reports whether the job has no position.
func (s Selector) ByID() bool { return s.Offset == protocol.NoStop && s.Ticket == 0 }

// Search is a set of flags that say how far a lookup goes.
type Search uint8

// The flags.
const (
	ForgottenIDs Search = 1 << iota // look for a UniqueID around its time, and for any ID among the unfinished jobs
	NearbyIDs                       // look for a UniqueID around its time, and keep all searches by time short
	Redrives                        // go from a dead job to its copy in the same partition
	Replacements                    // go from a job to the one that superseded it
	TimedIDs                        // last of all, look for a TimedID around its time
	Steps                           // go from a job to its last successor or its callback, within the partition
	WithDetails                     // answer with Details
	WithLabels                      // for a single job: read its type and its parent

	AllMoves = Redrives | Replacements | Steps
)

// Has reports whether s has any of the flags.
func (s Search) Has(flags Search) bool { return s&flags != 0 }

// Lookups names jobs as JobLookup does.
//
//wire:message name=JobLookups,label=JOB_LOOKUP
type Lookups struct {
	Queue

	// Search is a set of flags. 1: look for a task's forgotten id around its time, and for any among the unfinished jobs; 2:
	// look for a task's id, and only close to an id's time; 4: follow redrives; 8: follow replacements; 16: last of
	// all, look for a UUID of version 7 around its time; 32: follow flows; 64: add details; 128: add the type and
	// parent of a single job.
	Search Search

	Jobs []Selector `wire:"max=MaxLookups"` // at most 32
}

// Finding is the answer about one job of a JOB_LOOKUP.
//
//wire:part unlisted
type Finding struct {
	Code         protocol.Code `wire:"means=code"` // unless it is OK, only error is set, and has the detail
	Status       `wire:"inline"`
	ResultError  string // why its ack has no result
	ExpiryMillis uint32 // when to ask again, because nothing else may notice its expiry; 0 = never
	SupersededBy uint64 // the offset of the job that replaced it; 0 = none
	Details
}

// ProgressDying is the progress of a job that is reported as retrying because its dead letter is not stored yet. It is
// reported as dead once the letter is stored, and after ExpiryMillis at the latest.
const ProgressDying = "waits for its dead letter"

// Dying reports whether the job has died, and is not reported as dead yet.
func (f Finding) Dying() bool {
	return f.State == protocol.StateRetrying && f.Progress == ProgressDying
}

// Findings has one item for each job, in the order of the request, with the fields of JobStatus. If the request asked
// for details, those of JobPartsPage follow for each job.
//
//wire:message name=JobFindings,label=JOB_LOOKUP reply
type Findings struct {
	Jobs     []Finding `wire:"max=MaxLookups,omit=Details"`
	Detailed bool      `wire:"-"`
}

// AppendTo appends the message to dst. If the request asked for details, those of all jobs follow the list, which keeps
// the layout that older clients know.
func (m *Findings) AppendTo(dst []byte) []byte {
	dst = m.appendTo(dst)
	for i := 0; m.Detailed && i < len(m.Jobs); i++ {
		dst = m.Jobs[i].Details.appendTo(dst)
	}
	return dst
}

// afterDecode is called by the generated decoder after the list of jobs. If more bytes follow, they are the details of
// each job, which WithDetails asks for.
func (m *Findings) afterDecode(f *protocol.Fields) {
	m.Detailed = f.More()
	for i := 0; m.Detailed && i < len(m.Jobs); i++ {
		m.Jobs[i].Details.decode(f)
	}
}

// HashID returns the hash of a message ID by which a SCHEDULE_CANCEL with protocol.CancelOne selects one message of a
// delayed batch.
func HashID(id []byte) uint64 { return xxhash.Sum64(id) }
