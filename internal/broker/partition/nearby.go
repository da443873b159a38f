package partition

import (
	"context"
	"errors"
	"iter"
	"math"
	"sort"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Some messages have no index, but were stored at about a known time. A search starts at that time and widens in both
// directions until it has read its limit. Its cost therefore does not depend on the size of the log, and it tolerates
// clocks that differ. Each direction has half of the limit, so that large messages on one side hide nothing on the other.

const (
	firstRadius = 1  // frames or offsets on each side; the earlier side is read from its far end, so it starts small
	itemBytes   = 64 // what a search counts for a frame or a record, besides its size
)

// logRange is the indexes or offsets [from, to).
type logRange struct{ from, to uint64 }

// widening yields the parts of whole by their distance from center. Each step doubles the radius, and has the range
// before center and the one after it. Either may be empty.
func widening(whole logRange, center uint64) iter.Seq[[2]logRange] {
	return func(yield func([2]logRange) bool) {
		center = min(max(center, whole.from), whole.to)
		done := logRange{center, center}
		for radius := uint64(firstRadius); done != whole; radius *= 2 {
			wider := logRange{center - min(radius, center-whole.from), center + min(radius, whole.to-center)}
			if !yield([2]logRange{{wider.from, done.from}, {done.to, wider.to}}) {
				return
			}
			done = wider
		}
	}
}

// scanRecordsNear passes the messages around a time to match, until a step of the search has had a match or it has read
// searchBytes. The messages of a step come in the order of the log.
func scanRecordsNear(ctx context.Context, log *storage.Log, at int64, match func(*protocol.Record) bool) error {
	center, err := log.SeekTime(at)
	if err != nil {
		return err
	}
	found, left := false, [2]int{searchBytes / 2, searchBytes / 2}
	for step := range widening(logRange{log.Start(), log.Visible().Offset}, center) {
		for i, side := range step {
			if left[i] <= 0 {
				continue
			}
			err := scanRecordsWhile(log, side, func(r *protocol.Record) bool {
				found = match(r) || found
				left[i] -= itemBytes + protocol.RecordSize(r.Key, r.Value, r.Headers)
				return left[i] > 0
			})
			if err != nil {
				return err
			}
		}
		if found || ctx.Err() != nil {
			break
		}
	}
	return ctx.Err()
}

// scanRecordsWhile calls f for the readable messages of a range until it returns false.
func scanRecordsWhile(log *storage.Log, offsets logRange, f func(*protocol.Record) bool) error {
	return scanRecordsUntil(log, offsets.from, offsets.to, func(uint64, error) bool { return false }, func(r *protocol.Record) bool {
		inside := r.Offset >= offsets.from && r.Offset < offsets.to // a frame may reach beyond the range
		return inside && !f(r)
	})
}

// scanFramesNear passes the frames around a time to match, until it returns true or about limit bytes are read.
func scanFramesNear(ctx context.Context, log *storage.Log, at int64, limit int, match func(protocol.Frame) bool) error {
	center, err := indexAt(log, at)
	if err != nil {
		return err
	}
	frames := log.FrameReader()
	defer frames.Close()
	left := [2]int{limit / 2, limit / 2}
	for step := range widening(logRange{1, log.Written().Index + 1}, center) {
		for i, side := range step {
			for index := side.from; index < side.to && left[i] > 0 && ctx.Err() == nil; {
				f, err := frames.Read(index)
				left[i] -= itemBytes + len(f)
				_, damaged := errors.AsType[*storage.CorruptError](err)
				switch {
				case damaged || errors.Is(err, storage.ErrNoFrame):
					if index, err = indexAfterGap(log, index); err != nil {
						return err
					}
				case err != nil:
					return err
				case match(f):
					return nil
				default:
					index++
				}
			}
		}
	}
	return ctx.Err()
}

// indexAfterGap returns where to read on after an index that has no readable frame: at the next control record or frame
// with producer fields, or beyond the end. Retention and compaction can leave gaps of any length.
func indexAfterGap(log *storage.Log, missing uint64) (uint64, error) {
	next := uint64(math.MaxUint64)
	err := log.ReplayProducers(missing, func(f protocol.Frame) error {
		next = f.Index()
		return errSearchEnded
	})
	if errors.Is(err, errSearchEnded) {
		err = nil
	}
	return next, err
}

// indexAt returns about the index of the first frame that was appended at or after a time. The log's own index of times
// finds the two messages around it, between which there may be any number of delayed ones.
func indexAt(log *storage.Log, at int64) (uint64, error) {
	offset, err := log.SeekTime(at)
	if err != nil {
		return 0, err
	}
	frames := log.FrameReader()
	defer frames.Close()
	between := logRange{1, log.Written().Index + 1}
	if f, err := frames.Offset(offset); err == nil {
		between.to = f.Index()
	}
	if f, err := frames.Offset(offset - 1); err == nil {
		between.from = min(f.Index(), between.to)
	}
	return between.from + uint64(sort.Search(int(between.to-between.from), func(i int) bool {
		f, err := frames.Read(between.from + uint64(i))
		return err == nil && int64(f.Header().Timestamp()) >= at
	})), nil
}
