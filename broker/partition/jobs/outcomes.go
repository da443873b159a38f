package jobs

import (
	"context"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/logindex"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// maxSharedBytes bounds the records that one request reads into its sharedOutcomes.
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
// have their outcomes in the same ranges of the log. It is filled when a second job in a row needs those ranges.
type sharedOutcomes struct {
	ranges  []logindex.Range
	records []outcomeRecord // those of ranges, if complete
	bytes   int             // read so far, also for earlier ranges

	complete bool
}

// scanOutcomes passes the records in ranges, as far as they lie in within, to endsJob until that returns true.
func (j *jobSearch) scanOutcomes(ctx context.Context, ranges []logindex.Range, within logindex.Range) error {
	if j.shared == nil || !j.shared.load(ctx, j, ranges) {
		var record outcomeRecord
		_, err := j.scan(ctx, ranges, within, func(f protocol.Frame) (bool, error) {
			if err := record.decode(f); err != nil {
				return false, err
			}
			return j.endsJob(&record)
		})
		return err
	}
	for i := range j.shared.records {
		record := &j.shared.records[i]
		if index := record.frame.Index(); index < within.First || index > within.Last {
			continue
		}
		switch ended, err := j.endsJob(record); {
		case err != nil:
			return j.log.At(err)
		case ended:
			return nil
		}
	}
	return nil
}

// load reports whether s has all records of ranges, after reading them if that is worthwhile.
func (s *sharedOutcomes) load(ctx context.Context, j *jobSearch, ranges []logindex.Range) bool {
	if !slices.Equal(s.ranges, ranges) {
		s.ranges, s.records, s.complete = ranges, nil, false
		return false
	}
	if s.complete || s.bytes > maxSharedBytes {
		return s.complete
	}
	tooLarge, err := j.scan(ctx, ranges, logindex.Range{First: 1, Last: math.MaxUint64}, s.add)
	if err != nil { // a job's own scan reports the error, if that reaches it
		s.bytes = math.MaxInt
	}
	s.complete = !tooLarge && err == nil
	return s.complete
}

// add keeps a copy of a frame if it can have outcomes, and reports whether too much has been read.
func (s *sharedOutcomes) add(f protocol.Frame) (tooLarge bool, err error) {
	if s.bytes += len(f); s.bytes > maxSharedBytes {
		return true, nil
	}
	switch f.Opcode() {
	case protocol.ControlSettle, protocol.ControlTxn, protocol.ControlFilter:
		var record outcomeRecord
		err = record.decode(slices.Clone(f))
		s.records = append(s.records, record)
	}
	return false, err
}
