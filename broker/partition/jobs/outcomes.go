package jobs

import (
	"context"
	"math"
	"slices"
	"sort"

	"github.com/millrace-mq/millrace/broker/partition/logindex"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// maxSharedBytes bounds the records that sharedOutcomes keeps, except for the last.
const maxSharedBytes = 1 << 20

// outcomeRecord is a record that may say how jobs have failed or ended.
type outcomeRecord struct {
	frame   protocol.Frame
	settled protocol.SettleRecord // without items unless the frame is or contains a SETTLE record
}

// decode makes r the record of the frame f, and reuses the memory of its items.
func (r *outcomeRecord) decode(f protocol.Frame) (err error) {
	r.frame, r.settled.Items = f, r.settled.Items[:0]
	if f.Opcode() == protocol.ControlTxn {
		if f, err = txn.InputOf(f); err != nil {
			return err
		}
	}
	if f.Opcode() != protocol.ControlSettle {
		return nil
	}
	return r.settled.Decode(f.Body())
}

// sharedOutcomes saves the lookups of one request from reading and decoding the same records, since neighboring jobs
// have their outcomes in the same ranges of the log.
type sharedOutcomes struct {
	ranges      []logindex.Range
	first, next uint64          // the indexes [first, next) of ranges have been read
	records     []outcomeRecord // those among them that can have outcomes
	bytes       int
}

// scanOutcomes passes the records in ranges, from the index first on, to endsJob until that returns true.
func (j *jobSearch) scanOutcomes(ctx context.Context, ranges []logindex.Range, first uint64) error {
	if j.shared != nil {
		known := j.shared.from(ranges, first)
		for i := range known {
			switch ended, err := j.endsJob(&known[i]); {
			case err != nil:
				return j.log.At(err)
			case ended:
				return nil
			}
		}
		first = j.shared.next
	}
	var record outcomeRecord
	rest := logindex.Range{First: first, Last: math.MaxUint64}
	_, err := j.scan(ctx, ranges, rest, func(f protocol.Frame) (bool, error) {
		if err := record.decode(f); err != nil {
			return false, err
		}
		if j.shared != nil {
			j.shared.add(&record)
		}
		return j.endsJob(&record)
	})
	return err
}

// from returns the known records of ranges from the index first on. If s covers another part, it starts over.
func (s *sharedOutcomes) from(ranges []logindex.Range, first uint64) []outcomeRecord {
	covers := slices.Equal(s.ranges, ranges) && s.first <= first && first <= s.next
	if !covers {
		*s = sharedOutcomes{ranges: ranges, first: first, next: first}
	}
	at := sort.Search(len(s.records), func(i int) bool { return s.records[i].frame.Index() >= first })
	return s.records[at:]
}

// add notes the next record of the ranges, unless s is full.
func (s *sharedOutcomes) add(r *outcomeRecord) {
	if s.bytes >= maxSharedBytes {
		return
	}
	s.next = r.frame.Index() + 1
	if len(r.settled.Items) == 0 && r.frame.Opcode() != protocol.ControlFilter {
		return
	}
	kept := outcomeRecord{frame: slices.Clone(r.frame), settled: r.settled}
	kept.settled.Items = slices.Clone(r.settled.Items)
	s.records, s.bytes = append(s.records, kept), s.bytes+len(r.frame)
}
