package model

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/test/sim/model"
)

// Stream is what clients without a group were told about a topic.
type Stream struct {
	Read    []Record // by one consumer, from the start of all partitions
	Lookups []Lookup
}

// Lookup is an answered ListOffsets.
type Lookup struct {
	model.Call
	Partition uint32
	ByTime    bool // otherwise it asks for the end
	Time      time.Duration
	Offset    int64 // -1 = no record is that late
}

// Check requires that the consumer has read exactly the log, and that the offsets were current.
func (s *Stream) Check(log *Log) (v model.Verdict) {
	unread := map[uint32][]Record{}
	for partition := range log.Ends() {
		unread[partition] = log.partition(partition)
	}
	for _, r := range s.Read {
		rest := unread[r.Partition]
		if len(rest) == 0 || rest[0] != r {
			v.Require(false, "kafka/read", "the reader got record %d at %v, but the log continues with %v", r.Number, r.Address, rest[:min(1, len(rest))])
			return v
		}
		unread[r.Partition] = rest[1:]
	}
	for _, l := range s.Lookups {
		v = append(v, l.check(log)...)
	}
	return v
}

func (l Lookup) check(log *Log) (v model.Verdict) {
	records := slices.DeleteFunc(log.partition(l.Partition), func(r Record) bool { return r.Number < 0 })
	if !l.ByTime {
		v.Require(l.Offset <= int64(log.Ends()[l.Partition]), "kafka/end-offset", "%+v is beyond the final end", l)
		for _, r := range records {
			p, included := log.Produces[r.Number], int64(r.Offset) < l.Offset
			v.Require(included || !p.DoneBefore(l.Start), "kafka/end-offset", "%+v omits the confirmed record at %v", l, r.Address)
			v.Require(!included || p.PossibleBy(l.End), "kafka/end-offset", "%+v includes the later record at %v", l, r.Address)
		}
		return v
	}
	first := slices.IndexFunc(records, func(r Record) bool { return log.Produces[r.Number].Timestamp >= l.Time })
	if first < 0 {
		v.Require(l.Offset == -1, "kafka/offset-by-time", "%+v, but no record is that late", l)
		return v
	}
	r := records[first]
	notYetStored := l.Offset == -1 && !log.Produces[r.Number].DoneBefore(l.Start)
	v.Require(l.Offset == int64(r.Offset) || notYetStored, "kafka/offset-by-time", "%+v, but the first such record is at %v", l, r.Address)
	return v
}
