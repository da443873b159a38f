// Package schema validates published values against their topic's JSON Schema, and applies require_match.
//
// Values are validated where they are accepted, and with no lock held. A run that has violations is still offered to
// the tables of producers and message IDs, and is refused only if one of its violating records is new: a repeat of what
// was stored under an earlier schema is acknowledged. Due messages, relayed outputs and dead letters were accepted
// before, and are not validated. The value of a recurring schedule is validated once for each version of the schema.
package schema

import (
	"errors"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/internal/jsonschema"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

// violationLogEvery is how often a topic logs the violations that it does not refuse.
const violationLogEvery = time.Minute

// Schema is a topic's schema, with its latest version compiled.
//
// Ownership: safe for concurrent use. A change replaces it.
type Schema struct {
	History    schemawire.History
	Violations atomic.Uint64 // of the latest version, on this node

	id         uint64
	warn       bool
	compiled   *jsonschema.Schema // nil if this version of the broker cannot compile it
	unusable   error              // why
	quietUntil atomic.Int64       // steady time

	slots      chan struct{} // one for each costly run being validated; more than there are CPUs would only slow other topics
	memoryTurn env.LongLock  // held while waiting for memory
}

// New returns the Schema of a history, or nil if that is empty.
func New(h schemawire.History) *Schema {
	if len(h) == 0 {
		return nil
	}
	s := &Schema{History: h, id: h.Fingerprint(), warn: h.Latest().Warn, slots: make(chan struct{}, runtime.GOMAXPROCS(0)), memoryTurn: env.NewLongLock()}
	s.compiled, s.unusable = jsonschema.Compile([]byte(h.Latest().Document))
	return s
}

// ID identifies the latest version. It is 0 for a nil Schema.
func (s *Schema) ID() uint64 {
	if s == nil {
		return 0
	}
	return s.id
}

// validate returns how one value violates the schema, or nil. A tombstone always passes. A value that the broker cannot
// decompress (readable is false) never does, nor does any if this version cannot compile the schema. A large value
// first waits for memory, unless memory is nil, as in a broker without a server.
func (s *Schema) validate(memory *validationMemory, value []byte, readable bool) *jsonschema.Violation {
	switch {
	case !readable:
		return schemawire.OwnCodec()
	case value == nil:
		return nil
	case s.compiled == nil:
		return jsonschema.Whole("schema", "cannot be validated; set the schema again: "+s.unusable.Error())
	case memory != nil && len(value) > schemawire.CheapBytes:
		taken := memory.take(s, jsonschema.Memory(len(value)))
		defer memory.give(s, taken)
	}
	return s.compiled.Validate(value)
}

// recordRange is the records [from, to) of a run, which have one value or one unreadable batch.
type recordRange struct {
	from, to uint64
	unwanted bool // require_match refuses them, whatever their value
}

var decompressed = sync.Pool{New: func() any { return new([]byte) }}

// eachRecord calls f with the value and the headers of each record in verified frames. A batch with an application's codec
// is passed once, as unreadable.
func eachRecord(frames []byte, f func(at recordRange, value []byte, headers protocol.Headers, readable bool)) {
	var buffer *[]byte
	defer func() {
		if buffer != nil && cap(*buffer) <= protocol.MaxRun {
			decompressed.Put(buffer)
		}
	}()
	for next := uint64(0); len(frames) > 0; {
		frame := protocol.Frame(frames[:protocol.HeaderOf(frames).FrameSize()])
		frames = frames[len(frame):]
		at, end := next, next+uint64(frame.Header().RecordCount())
		next = end
		if frame.Compressed() {
			if buffer == nil {
				buffer = decompressed.Get().(*[]byte)
			}
			if plain, err := protocol.AppendDecompressed((*buffer)[:0], frame); err == nil {
				*buffer, frame = plain, plain
			}
		}
		for it := protocol.Records(frame); it.Next(); at += uint64(it.Record.Span) {
			f(recordRange{from: at, to: at + uint64(it.Record.Span)}, it.Record.Value, it.Record.Headers, true)
		}
		if at < end {
			f(recordRange{from: at, to: end}, nil, nil, false)
		}
	}
}

// Violations are the records of one run that do not match a schema, or that no queue wants. A nil *Violations has none.
type Violations struct {
	schema *Schema // nil if all ranges are unwanted
	frames []byte
	ranges []recordRange // in order

	// Only the first violation is kept, because one takes far more memory than a small record.
	found *jsonschema.Violation
	same  recordRange // the consecutive records that have it
}

// check validates verified frames. It allocates nothing if they match.
func (s *Schema) check(shared *Memory, frames []byte) *Violations {
	if s == nil {
		return nil
	}
	return s.checkFrom(shared, frames, 0)
}

// checkFrom validates the records of frames from the number from on, and returns their violations, or nil. Only the
// first violation is described, together with the directly following records that have the same one. Costly frames wait
// for a slot, which limits how many are validated at once.
func (s *Schema) checkFrom(shared *Memory, frames []byte, from uint64) (v *Violations) {
	if schemawire.Costly(frames) {
		s.slots <- struct{}{}
		defer func() { <-s.slots }()
	}
	memory := shared.counted.Load()
	eachRecord(frames, func(at recordRange, value []byte, _ protocol.Headers, readable bool) {
		if at.from < from {
			return
		}
		switch found := s.validate(memory, value, readable); {
		case found == nil:
			return
		case v == nil:
			v = &Violations{schema: s, frames: frames, found: found, same: at}
		case at.from == v.same.to && *found == *v.found:
			v.same.to = at.to
		}
		v.ranges = append(v.ranges, at)
	})
	return v
}

// ErrViolates stands for a refusal while locks are held. Conclude replaces it.
var ErrViolates = errors.New("partition: a new record violates the schema")

// Refuses decides whether a run must be refused, and returns ErrViolates if so. It first drops the violations of the
// records for which skipped is true, such as duplicates, which will not be stored. The rest refuse the run, unless the
// schema only warns and require_match has no objection. skipped is called with rising record numbers.
func (v *Violations) Refuses(skipped func(record uint64) bool) error {
	v.ranges = slices.DeleteFunc(v.ranges, func(at recordRange) bool { return skipped(at.from) })
	unwanted := slices.ContainsFunc(v.ranges, func(at recordRange) bool { return at.unwanted })
	if len(v.ranges) == 0 || !unwanted && v.schema.warn {
		return nil
	}
	return ErrViolates
}

// RefusesTaken returns the refusal for a run with sequence numbers, or nil. parts says which of its records are
// duplicates. Those were accepted earlier, so their violations do not count.
func (v *Violations) RefusesTaken(parts []producerstate.Part) error {
	var start uint64
	return v.Refuses(func(record uint64) bool {
		for len(parts) > 0 && record >= start+uint64(parts[0].Records) {
			parts, start = parts[1:], start+uint64(parts[0].Records)
		}
		return len(parts) > 0 && parts[0].Duplicate
	})
}

// first returns the first violation that still counts, for the error or the log, and the consecutive records that have
// the same one. Only the run's very first violation was kept in detail. If that record has turned out to be a
// duplicate, the run is validated again from the next violating record.
func (v *Violations) first(shared *Memory) (*jsonschema.Violation, recordRange) {
	records := v.ranges[0]
	if records.from >= v.same.to { // the violation that was kept is that of a repeat
		later := v.schema.checkFrom(shared, v.frames, records.from)
		v.found, v.same = later.found, later.same
	}
	for _, at := range v.ranges[1:] {
		if at.from != records.to || at.to > v.same.to {
			break
		}
		records.to = at.to
	}
	return v.found, records
}
