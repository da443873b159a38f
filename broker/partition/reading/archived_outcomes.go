package reading

import (
	"cmp"
	"errors"
	"io/fs"
	"math"
	"slices"
	"sort"

	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnindex"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

// The tracker forgets aborted ranges once the leader has rewritten its log without them. Another replica may archive the
// original segments later, and from there they reach other archives and backups at any time. So before the last forgotten
// offset, a reader of the archive takes the outcomes from the TXN_END records, for a window of frames at a time.

const (
	// A window ends after so many frames of producers, or so many bytes of them.
	windowFrames, windowBytes = 256, 16 << 20
	// windowAttempts bounds how often one read starts again because a segment was replaced or found damaged.
	windowAttempts = 8
)

// outcomeWindow is what readers must skip among the offsets [from, to) of an archived segment. It is immutable.
type outcomeWindow struct {
	segment  storage.HistorySegment
	from, to uint64
	hidden   []txn.Range // ascending
}

// rangeAfter returns the first of the ascending ranges that ends after an offset, or txnindex.NoRange.
func rangeAfter(list []txn.Range, offset uint64) txn.Range {
	if i := sort.Search(len(list), func(i int) bool { return list[i].End > offset }); i < len(list) {
		return list[i]
	}
	return txnindex.NoRange
}

// nextChecked returns the next frames at c like Reader.Next, but also hides aborted messages in the archive that the
// tracker no longer remembers. For such frames it looks up the outcomes in the log's TXN_END records. If the frames
// include aborted ones, it reads again with a limit before them, or skips them if they come first.
//
// Errors: ErrAborted; those of Next.
func (s Stretch) nextChecked(c *storage.Cursor, stop uint64, size int64) (storage.Section, error) {
	for limit, attempts := stop, 1; ; {
		before := *c
		section, err := s.reader.Next(c, limit, size)
		if err != nil || !s.history {
			return section, err
		}
		// The read has only moved over a gap up to the reduced limit, so go on with the caller's limit.
		if section.Size == 0 && limit < stop {
			limit = stop
			continue
		}
		segment, archived := section.Archived()
		if !archived || before.Offset >= s.reader.Tracker.Forgotten() {
			return section, nil
		}

		// Find the first aborted range. The section is good if it ends before that, and within the window that was
		// examined.
		w, err := s.reader.windowAt(segment, before.Offset)
		hidden := txnindex.NoRange
		if err == nil {
			hidden = rangeAfter(w.hidden, before.Offset)
			if c.Offset <= min(hidden.Base, w.to) {
				return section, nil
			}
		}
		section.Release()
		*c = before
		switch {
		case errors.Is(err, storage.ErrNoFrame) && attempts < windowAttempts:
			// The segment was replaced or found damaged meanwhile.
			attempts++
		case err != nil:
			return storage.Section{}, s.reader.Log.At(err)
		case hidden.Base <= c.Offset:
			return storage.Section{}, s.skip(c, hidden.End)
		default:
			limit = min(stop, hidden.Base, w.to)
		}
	}
}

// windowAt returns which messages are aborted in the part of an archived segment that begins at or contains offset.
// Finding that out reads ahead in the archive, so it keeps the last result, which a reader asks for many times.
func (r *Reader) windowAt(segment storage.HistorySegment, offset uint64) (*outcomeWindow, error) {
	if w := r.window.Load(); w != nil && w.segment == segment && w.from <= offset && offset < w.to {
		return w, nil
	}
	search := outcomeSearch{window: &outcomeWindow{segment: segment, from: offset, to: math.MaxUint64}, forgotten: r.Tracker.Forgotten()}
	if err := search.run(r.Log.Storage, r.Log.Compacts()); err != nil {
		return nil, err
	}
	r.window.Store(search.window)
	return search.window, nil
}

// outcomeSearch fills a window.
type outcomeSearch struct {
	window    *outcomeWindow
	forgotten uint64
	undecided []transactionalFrame // ascending
}

type transactionalFrame struct {
	txn.Range
	producer txn.Producer
}

// run finds the aborted messages in the window: it lists the window's transactional frames, and reads on until it has
// seen how their transactions ended. If such an end may have been lost, the frames are hidden to be safe. The exception
// is a segment that a rewrite has left with only committed messages. byKey means that the topic is compacted by key,
// which can stop in the middle of a segment.
func (s *outcomeSearch) run(log *storage.Log, byKey bool) error {
	w := s.window
	removed := w.segment.Removed()
	// Compaction and thinning remove no marker before the aborted messages, and no rewrite removes an abort before them.
	// A segment in the middle of a large transaction has never had a marker.
	onlyCommitted := false
	if removed.Messages || removed.Aborts {
		marked, err := hasMarkers(w.segment)
		if err != nil {
			return err
		}
		onlyCommitted = !marked
	}
	if onlyCommitted && w.segment.Cleaned() {
		return nil
	}
	thinned := onlyCommitted && !byKey && !removed.Lost
	if err := s.listFrames(); err != nil {
		return err
	}
	lost, err := s.findEnds()
	if err != nil {
		return err
	}
	if lost && !thinned {
		if err := s.hideUnlessInLog(log); err != nil {
			return err
		}
	}
	slices.SortFunc(w.hidden, func(a, b txn.Range) int { return cmp.Compare(a.Base, b.Base) })
	return nil
}

// listFrames reads the segment from the start of the window, and collects the frames of transactions whose outcome the
// tracker has forgotten. It ends the window after windowFrames or windowBytes, so that one search does a limited amount
// of work.
func (s *outcomeSearch) listFrames() error {
	w, frames, bytes := s.window, 0, 0
	err := w.segment.Replay(w.from, true, func(f protocol.Frame) error {
		base, end := f.Span()
		if end <= max(base, w.from) {
			return nil
		}
		if producer, ok := txnstate.TransactionalProducerOf(f); ok && base < s.forgotten {
			s.undecided = append(s.undecided, transactionalFrame{txn.Range{Base: base, End: end}, producer})
		}
		frames++
		bytes += len(f)
		if frames < windowFrames && bytes < windowBytes {
			return nil
		}
		w.to = end
		return logread.ErrSearchEnded
	})
	if err == logread.ErrSearchEnded {
		return nil
	}
	return err
}

// findEnds reads the history until all frames are decided. It stops with lost where a TXN_END record may be missing,
// because the next one of that producer would belong to another transaction.
func (s *outcomeSearch) findEnds() (lost bool, err error) {
	segment := s.window.segment
	for len(s.undecided) > 0 && segment != (storage.HistorySegment{}) {
		lost, err := s.findEndsIn(segment)
		if errors.Is(err, fs.ErrNotExist) {
			return true, nil
		}
		if lost || err != nil {
			return lost, err
		}
		if segment, lost = segment.Next(); lost {
			return true, nil
		}
	}
	return false, nil
}

// findEndsIn reads one segment for the TXN_END records of the undecided frames. lost reports that the search cannot go
// on, because such a record may have been removed or damaged here.
func (s *outcomeSearch) findEndsIn(segment storage.HistorySegment) (lost bool, err error) {
	// A rewrite removes the end of an aborted transaction only after its messages, which the window's segment still has.
	if removed := segment.Removed(); removed.Lost || removed.Aborts && segment != s.window.segment {
		return true, nil
	}
	from := s.undecided[0].Base
	damage, damageEnd := segment.DamageAfter(from)
	if damage < s.window.to && damage > s.window.from { // the frames after it get a window of their own
		s.window.to = damage
	}
	err = segment.Replay(from, false, func(f protocol.Frame) error {
		if len(s.undecided) == 0 || f.Header().Offset() >= damageEnd {
			return logread.ErrSearchEnded
		}
		return s.decide(f)
	})
	if err == logread.ErrSearchEnded {
		err = nil
	}
	return damage != math.MaxUint64, err
}

// decide resolves the undecided frames of the transaction that f ends, if f is a TXN_END record. The frames that it
// lists as aborted are hidden, and the producer's other earlier frames were committed. Frames of other transactions
// stay undecided.
func (s *outcomeSearch) decide(f protocol.Frame) error {
	if f.Opcode() != protocol.ControlTxnEnd {
		return nil
	}
	var end txn.End
	if err := end.Decode(f.Body()); err != nil {
		return err
	}
	rest := s.undecided[:0]
	for _, frame := range s.undecided {
		aborted := rangeAfter(end.Aborted, frame.Base).Base <= frame.Base
		ended := frame.producer == end.Producer && frame.End <= f.Header().Offset()
		if aborted {
			s.window.hidden = append(s.window.hidden, frame.Range)
		} else if !ended {
			rest = append(rest, frame)
		}
	}
	s.undecided = rest
	return nil
}

// hideUnlessInLog handles the frames whose outcome cannot be found. It hides them, because they may have been aborted.
// A frame that the partition's own log still has is not hidden, since the tracker forgets an aborted range only after
// its messages have left that log.
func (s *outcomeSearch) hideUnlessInLog(log *storage.Log) error {
	frames := log.FrameReader()
	defer frames.Close()
	for _, frame := range s.undecided {
		f, err := frames.Offset(frame.Base)
		_, compacted := errors.AsType[*storage.GapError](err)
		_, expired := errors.AsType[*storage.RangeError](err)
		if err != nil && !compacted && !expired {
			return err
		}
		if err != nil || f.Live() == 0 {
			s.window.hidden = append(s.window.hidden, frame.Range)
		}
	}
	return nil
}

// hasMarkers reports whether a segment has the beginning or the commit of a transaction. The end of an aborted one does not
// count, because it can stay longer.
func hasMarkers(segment storage.HistorySegment) (bool, error) {
	err := segment.Replay(0, false, func(f protocol.Frame) error {
		var end txn.End
		commits := f.Opcode() == protocol.ControlTxnEnd && end.Decode(f.Body()) == nil && end.Commit
		if commits || f.Opcode() == protocol.ControlTxnBegin {
			return logread.ErrSearchEnded
		}
		return nil
	})
	if err == logread.ErrSearchEnded {
		return true, nil
	}
	return false, err
}
