package jobs

import (
	"context"
	"math"
	"slices"
	"sort"

	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

const (
	// maxSharedBytes bounds the records that sharedOutcomes keeps, except for the last.
	maxSharedBytes = 1 << 20

	// How far a scan goes on after the end of its job, for the jobs that follow. A new scan would cost about as much.
	aheadFrames = 4 * jobwire.MaxLookups
	aheadBytes  = 16 << 10
)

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
	lowest, highest uint64 // the offsets that it serves

	ranges      []logindex.Range
	first, next uint64          // the indexes [first, next) of ranges have been read
	records     []outcomeRecord // those among them that can have outcomes of its offsets
	bytes       int
}

func newSharedOutcomes(jobs []jobwire.Selector) *sharedOutcomes {
	s := &sharedOutcomes{lowest: math.MaxUint64}
	for _, job := range jobs {
		s.lowest, s.highest = min(s.lowest, job.Offset), max(s.highest, job.Offset)
	}
	if s.highest == protocol.NoStop { // a job that is named by its ID or ticket can have any offset
		s.lowest = 0
	}
	return s
}

// serves reports whether s keeps the outcomes of an offset. s may be nil.
func (s *sharedOutcomes) serves(offset uint64) bool {
	return s != nil && s.lowest <= offset && offset <= s.highest
}

// scanOutcomes passes the records in ranges, from the index first on, to endsJob until that returns true.
func (j *jobSearch) scanOutcomes(ctx context.Context, ranges []logindex.Range, first uint64) error {
	shares := j.shared.serves(j.Offset)
	if shares {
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
	readsAhead := shares && j.Offset < j.shared.highest
	var record outcomeRecord
	var ended bool
	var bytesAhead int
	rest := logindex.Range{First: first, Last: math.MaxUint64}
	_, err := j.scan(ctx, ranges, rest, func(f protocol.Frame) (done bool, err error) {
		err = record.decode(f)
		if shares && err == nil {
			j.shared.add(&record)
		}
		if ended { // an invalid record fails only a job that needs it
			bytesAhead += len(f)
			return err != nil || bytesAhead >= aheadBytes || f.Index() >= j.decided+aheadFrames, nil
		}
		if err == nil {
			ended, err = j.endsJob(&record)
		}
		return ended && !readsAhead, err
	})
	return err
}

// from returns the records of ranges that s has already read, from the index first on. If s holds another part of the
// log, it is emptied.
func (s *sharedOutcomes) from(ranges []logindex.Range, first uint64) []outcomeRecord {
	covers := slices.Equal(s.ranges, ranges) && s.first <= first && first <= s.next
	if !covers {
		*s = sharedOutcomes{lowest: s.lowest, highest: s.highest, ranges: ranges, first: first, next: first}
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
	isWanted := func(it protocol.Settled) bool { return it.Base <= s.highest && s.lowest < it.End() }
	if !slices.ContainsFunc(r.settled.Items, isWanted) && r.frame.Opcode() != protocol.ControlFilter {
		return
	}
	kept := outcomeRecord{frame: slices.Clone(r.frame), settled: r.settled}
	kept.settled.Items = slices.Clone(r.settled.Items)
	s.records, s.bytes = append(s.records, kept), s.bytes+len(r.frame)
}
