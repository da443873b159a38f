// Package model states the manual's rules for Kafka and SQS clients, and decides whether a history of calls and answers
// obeys them. It shares no code with the gateway or the broker. All times count from the start of the run.
package model

import (
	"time"

	"github.com/millrace-mq/millrace/test/sim/model"
)

// Produce is a record of an idempotent producer. Its call includes the client's retries.
type Produce struct {
	model.Call
	model.Address // the offset is that of the confirmation
	Producer      int
	Key           int
	Timestamp     time.Duration
}

// Record is what a consumer has found at an address.
type Record struct {
	model.Address
	Number int // -1 if it differs from every record that was produced
}

// Log is the history of a topic.
type Log struct {
	Produces  []*Produce // by number, which is the order in which they were sent
	Stored    []Record   // at the end, as a native client reads them
	Compacted bool
}

// Ends returns the offset after the last record of each partition that has one.
func (l *Log) Ends() map[uint32]uint64 {
	ends := map[uint32]uint64{}
	for _, r := range l.Stored {
		ends[r.Partition] = r.Offset + 1
	}
	return ends
}

// partition returns the stored records of a partition, in order.
func (l *Log) partition(number uint32) (records []Record) {
	for _, r := range l.Stored {
		if r.Partition == number {
			records = append(records, r)
		}
	}
	return records
}

// Check requires that each record is stored once, in order, and where its producer was told.
func (l *Log) Check() (v model.Verdict) {
	type sequence struct {
		producer  int
		partition uint32
	}
	addresses, last := map[int]model.Address{}, map[sequence]int{}
	for _, r := range l.Stored {
		if r.Number < 0 {
			v.Require(false, "kafka/content", "nobody produced the record at %v", r.Address)
			continue
		}
		p := l.Produces[r.Number]
		earlier, repeated := addresses[r.Number]
		v.Require(!repeated, "kafka/once", "record %d is stored at %v and at %v", r.Number, earlier, r.Address)
		v.Require(r.Partition == p.Partition, "kafka/offset", "record %d for partition %d is at %v", r.Number, p.Partition, r.Address)
		s := sequence{p.Producer, p.Partition}
		v.Require(r.Number >= last[s], "kafka/order", "record %d at %v follows record %d of its producer", r.Number, r.Address, last[s])
		addresses[r.Number], last[s] = r.Address, r.Number
	}
	for number, p := range l.Produces {
		address, stored := addresses[number]
		switch {
		case stored && p.Outcome == model.Done:
			v.Require(address == p.Address, "kafka/offset", "record %d was confirmed at %v, and is at %v", number, p.Address, address)
		case stored, l.mayBeReplaced(p):
		case p.Outcome == model.Done:
			v.Require(false, "kafka/durable", "record %d was confirmed at %v, and is lost", number, p.Address)
		default:
			later := last[sequence{p.Producer, p.Partition}]
			v.Require(later <= number, "kafka/order", "record %d is missing before record %d of its producer", number, later)
		}
	}
	return v
}

// mayBeReplaced reports whether compaction can have removed a record.
func (l *Log) mayBeReplaced(p *Produce) bool {
	if !l.Compacted {
		return false
	}
	for _, r := range l.Stored {
		if r.Number >= 0 && l.Produces[r.Number].Key == p.Key && (p.Outcome != model.Done || r.Offset > p.Offset) {
			return true
		}
	}
	return false
}

// Replaced returns the stored records that have a later record with the same key.
func (l *Log) Replaced() (replaced []Record) {
	latest := map[int]Record{}
	for _, r := range l.Stored {
		if r.Number < 0 {
			continue
		}
		key := l.Produces[r.Number].Key
		if earlier, exists := latest[key]; exists {
			replaced = append(replaced, earlier)
		}
		latest[key] = r
	}
	return replaced
}

// has reports whether a consumer can have read the record.
func (l *Log) has(r Record) bool {
	for _, stored := range l.Stored {
		if stored.Address == r.Address || stored.Number == r.Number {
			return stored == r
		}
	}
	if !l.Compacted || r.Number < 0 {
		return false
	}
	p := l.Produces[r.Number]
	return p.Outcome != model.Done || p.Address == r.Address
}
