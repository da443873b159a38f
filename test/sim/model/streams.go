package model

import (
	"maps"
	"slices"
	"time"
)

// Level is how durable a message is.
type Level uint8

// The levels, from the weakest.
const (
	LevelNone Level = iota
	LevelWritten
	LevelDurable
	LevelQuorum
)

// Refusal is the reason that a producer was given for a failure.
type Refusal string

// The reasons that the rules tell apart.
const (
	TooLarge     Refusal = "too large"
	Fenced       Refusal = "fenced"
	BacklogFull  Refusal = "backlog full"
	TooManyIDs   Refusal = "too many IDs"
	IDConflict   Refusal = "ID conflict"
	NewPartition Refusal = "partitions were added"
	OtherFailure Refusal = "other failure"
)

// Producer is one life of a producer.
type Producer struct {
	Label      string
	Level      Level // the higher of its own and the topic's
	Idempotent bool
	Retries    bool
	Named      bool                       // all named producers of a topic have the same name
	Claim      Call                       // of the name in every partition; Unknown if it made none
	Warnings   map[uint32][]time.Duration // when it was told that a partition may have lost its messages
}

// Send is one message that a producer was given.
type Send struct {
	Call
	Number   int // its index among the sends of its topic
	Producer *Producer
	Unit     []*Send // its batch or transaction, including itself; nil = none
	Atomic   bool    // its unit is a transaction

	Key, ID   string
	Value     int  // equal for equal values
	Bytes     int  // of its key, headers and value
	Keyed     bool // its key chose the partition
	Pinned    bool // its producer chose the partition of Address
	Tombstone bool
	Due       time.Duration // 0 = not delayed

	Address        // as confirmed, or that of the first message with its ID
	Located   bool // Address is set
	Reached   Level
	Duplicate bool
	Refusal   Refusal
	TimedOut  bool // Refusal is the last one that its partition gave, perhaps to another message
}

// Entry is a message as a reader got it.
type Entry struct {
	Address
	Number int
	Intact bool          // it is what was sent under that number
	At     time.Duration // when the broker appended it
}

// Log is the messages of a topic that removes none, by partition and offset.
type Log map[uint32][]Entry

// at returns the message at an address.
func (l Log) at(a Address) (Entry, bool) {
	if a.Offset >= uint64(len(l[a.Partition])) {
		return Entry{}, false
	}
	return l[a.Partition][a.Offset], true
}

// has reports whether the log still has exactly what a reader got.
func (l Log) has(e Entry) bool {
	stored, found := l.at(e.Address)
	return found && stored == e
}

// partitions returns the partitions that have messages, in order.
func (l Log) partitions() []uint32 { return slices.Sorted(maps.Keys(l)) }

// checkEntries checks what holds in every such log, and reports whether the other rules can use it.
func (l Log) checkEntries(v *Verdict) bool {
	before := len(*v)
	for _, partition := range l.partitions() {
		entries := l[partition]
		for i, e := range entries {
			v.Require(e.Offset == uint64(i), "log/offsets", "message %d of its partition is at %v", i, e.Address)
			v.Require(e.Intact, "log/intact", "%v is not what was published", e.Address)
			v.Require(i == 0 || e.At >= entries[i-1].At, "log/time", "%v has an earlier time than the message before it", e.Address)
		}
	}
	return len(*v) == before
}

// Reading is one loop of a reader.
type Reading struct {
	Reader     string
	Entries    []Entry
	LostSuffix bool // it ended with that error
}

// Lookup is a request for the first offset at or after a time.
type Lookup struct {
	Call
	Time    time.Duration
	Address        // the answer
	LogEnd  uint64 // of the partition, in the same answer
}

// Position is a request that stores or reads the offset of a group in one partition.
type Position struct {
	Call
	Address
}

// Stream is the history of a topic that removes no message.
type Stream struct {
	Conditions
	Standalone      bool
	Durability      Level
	LeaderAck       bool
	Partitions      int // at the start
	MaxMessageBytes int
	MaxIDs          int
	MaxBacklog      int
	LargestBatch    int // in messages
	IDWindow        time.Duration
	CRC32           bool // the hash of keys

	Producers   []*Producer
	Sends       []*Send
	Readings    []*Reading
	Lookups     []Lookup
	Commits     []*Position // of the only group, which has no members
	Growth      *Call       // the request that adds partitions; nil = none
	FirstEpochs map[uint32]uint32

	Log         Log
	FinalEpochs map[uint32]uint32
	Committed   map[uint32]uint64
}

// Check returns the rules that the history breaks.
func (s *Stream) Check() (v Verdict) {
	if !s.Log.checkEntries(&v) {
		return v
	}
	copies := s.copies()
	for _, m := range s.Sends {
		s.checkAnswer(&v, m)
		s.checkStored(&v, m, copies[m.Number])
	}
	s.checkUnits(&v, copies)
	s.checkOrder(&v, copies)
	s.checkRealTime(&v)
	s.checkKeys(&v)
	s.checkWarnings(&v, copies)
	s.checkNames(&v, copies)
	s.checkIDs(&v)
	s.checkBacklog(&v)
	s.checkReadings(&v)
	s.checkLookups(&v)
	s.checkCommitted(&v)
	return v
}

// copies returns where each message is stored, by its number.
func (s *Stream) copies() map[int][]Entry {
	copies := map[int][]Entry{}
	for _, partition := range s.Log.partitions() {
		for _, e := range s.Log[partition] {
			copies[e.Number] = append(copies[e.Number], e)
		}
	}
	return copies
}

// mayLoseWrites reports whether a disk may have lost what was written and not flushed.
func (s *Stream) mayLoseWrites() bool {
	return s.Had("power_cut", "power_cut_all", "crash_in_disk_call", "flush_error")
}

// mayLoseVisible reports whether readers may have seen messages that were lost later.
func (s *Stream) mayLoseVisible() bool {
	return s.Standalone && s.Durability < LevelDurable && s.mayLoseWrites()
}

func (s *Stream) checkReadings(v *Verdict) {
	for _, r := range s.Readings {
		v.Require(!r.LostSuffix || s.mayLoseVisible(), "read/committed", "%s was told that messages are lost", r.Reader)
		next := map[uint32]uint64{}
		lost := map[uint32]bool{}
		for _, e := range r.Entries {
			v.Require(e.Offset == next[e.Partition], "read/order", "%s got %v instead of offset %d", r.Reader, e.Address, next[e.Partition])
			next[e.Partition] = e.Offset + 1
			kept := s.Log.has(e)
			v.Require(kept || e.Intact && s.mayLoseVisible(), "read/committed", "%s got %+v, which the log does not have", r.Reader, e)
			v.Require(!kept || !lost[e.Partition], "read/lost-suffix", "%s went on to %v after a lost message, without an error", r.Reader, e.Address)
			lost[e.Partition] = !kept
		}
	}
}

func (s *Stream) checkLookups(v *Verdict) {
	if s.mayLoseVisible() {
		return
	}
	for _, l := range s.Lookups {
		entries := s.Log[l.Partition]
		if l.LogEnd > uint64(len(entries)) {
			v.Require(false, "read/committed", "partition %d ended at %d, and now at %d", l.Partition, l.LogEnd, len(entries))
			continue
		}
		s.checkEnd(v, l)
		want := uint64(0)
		for want < l.LogEnd && entries[want].At < l.Time {
			want++
		}
		// The end may have moved between the two parts of the answer, in either order.
		movedOn := want == l.LogEnd && l.Offset > want && l.Offset <= uint64(len(entries)) && entries[l.Offset-1].At < l.Time
		wasEnd := l.Offset < want && !s.Sends[entries[l.Offset].Number].DoneBefore(l.Start)
		v.Require(l.Offset == want || movedOn || wasEnd, "read/time", "the time %v is at %v instead of offset %d", l.Time, l.Address, want)
		for _, m := range s.Sends {
			visible := m.Located && m.Partition == l.Partition && m.DoneBefore(l.Start) && !s.LeaderAck && (s.Standalone || s.Calm(l.End))
			v.Require(!visible || m.Offset < l.LogEnd, "read/visible", "%v was confirmed, and then the partition ended at %d", m.Address, l.LogEnd)
		}
	}
}

// checkCommitted requires that the group is at its last confirmed commit, or at one whose outcome is unknown.
func (s *Stream) checkCommitted(v *Verdict) {
	if s.mayLoseVisible() {
		return
	}
	for _, partition := range s.Log.partitions() {
		confirmed, explained := uint64(0), false
		for _, c := range s.Commits {
			switch {
			case c.Partition != partition:
			case c.Outcome == Done:
				confirmed = c.Offset
			case c.Outcome == Unknown:
				explained = explained || c.Offset == s.Committed[partition]
			}
		}
		v.Require(explained || s.Committed[partition] == confirmed, "group/position", "partition %d is committed at %d instead of %d", partition, s.Committed[partition], confirmed)
	}
}
