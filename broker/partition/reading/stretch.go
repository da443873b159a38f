package reading

import (
	"errors"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// span is a log, or its history.
type span interface {
	Start() uint64
	Seek(offset uint64) (storage.Cursor, error)
	SeekTime(ns int64) (uint64, error)
}

// Stretch is the range of offsets that a reader may read. It begins at the start of the log, or of the archive
// for a reader of history. It ends before the first open transaction, unless it is Uncommitted. The name is released
// API.
type Stretch struct {
	reader      *Reader
	history     bool
	uncommitted bool
	stream      bool
}

// Uncommitted returns the range that ends at the visible end instead of the stable offset.
func Uncommitted(s Stretch) Stretch {
	s.uncommitted = true
	return s
}

// OfStream returns the range for a reader or group, as opposed to a queue. It starts after the old messages that retention
// has left for queues, so that a reader which begins at the start meets none of the gaps between them.
func OfStream(s Stretch) Stretch {
	s.stream = true
	return s
}

// Thinned returns the offset before which a gap is a loss to the reader, or 0. A reader of the archive expects gaps.
func (s Stretch) Thinned() uint64 {
	if !s.stream || s.history {
		return 0
	}
	return s.reader.Log.Thinned()
}

// End returns the offset at which a reader must stop for now. That is the first message of the oldest open transaction,
// or the visible end if there is none or the reader accepts uncommitted messages. It is never before Start.
func (s Stretch) End() uint64 {
	visible := s.reader.Log.Visible()
	if s.uncommitted {
		return visible.Offset
	}
	stable := s.reader.Tracker.StableAt(visible)
	if stable < visible.Offset { // a trim may have passed the transaction
		stable = max(stable, s.Start())
	}
	return stable
}

// span returns the log, and the part of it in which to seek: with or without the archive, and without the messages that
// a trim has hidden.
func (s Stretch) span() (*storage.Log, span, error) {
	log, err := s.reader.Log.Ready()
	switch {
	case err != nil:
		return nil, nil, err
	case s.history && s.reader.Log.HiddenInHistory() > log.History().Start():
		return log, trimmedLog{log, log.History(), s.reader.Log.HiddenInHistory()}, nil
	case s.history:
		return log, log.History(), nil
	case s.reader.Log.Hidden() > log.Start():
		return log, trimmedLog{log, log, s.reader.Log.Hidden()}, nil
	}
	return log, log, nil
}

// trimmedLog hides the messages before the start of the last TRIM record, until their segments are removed.
type trimmedLog struct {
	log   *storage.Log
	whole span // log, or its history
	start uint64
}

func (l trimmedLog) Start() uint64 { return l.start }

func (l trimmedLog) Seek(offset uint64) (storage.Cursor, error) {
	if offset < l.start {
		return storage.Cursor{}, &storage.RangeError{Offset: offset, Start: l.start, End: l.log.Visible().Offset}
	}
	return l.whole.Seek(offset)
}

func (l trimmedLog) SeekTime(ns int64) (uint64, error) {
	offset, err := l.whole.SeekTime(ns)
	return max(offset, l.start), err
}

// Start is the first offset of the range; 0 if the partition is unavailable.
func (s Stretch) Start() uint64 {
	if _, where, err := s.span(); err == nil {
		return max(where.Start(), s.Thinned())
	}
	return 0
}

// Resolve turns a position, such as the start, the end, the last n messages or a time, into an offset within the range.
// For a reader of committed messages, a time never resolves to an aborted message or beyond End. An explicit offset is
// only checked, and fails if it is outside the log.
func (s Stretch) Resolve(pos protocol.Position) (uint64, error) {
	_, where, err := s.span()
	if err != nil {
		return 0, err
	}
	start := max(where.Start(), s.Thinned())
	switch pos.Kind {
	case protocol.PositionStart:
		return start, nil
	case protocol.PositionEnd:
		return s.End(), nil
	case protocol.PositionLast:
		return s.last(pos.Value, start, s.End()), nil
	case protocol.PositionTime:
		offset, err := where.SeekTime(int64(min(pos.Value, 1<<63-1)))
		if err != nil {
			return 0, s.reader.Log.At(err)
		}
		offset = max(offset, start)
		if s.uncommitted {
			return offset, nil
		}
		return min(s.reader.Tracker.SkipAborted(offset), s.End()), nil
	case protocol.PositionOffset:
		// A seek reads a block of the log, so it is used only for its error.
		if where.Start() <= pos.Value && pos.Value <= s.reader.Log.Visible().Offset {
			return pos.Value, nil
		}
		if _, err := where.Seek(pos.Value); err != nil {
			return 0, s.reader.Log.At(err)
		}
		return pos.Value, nil
	}
	return 0, s.reader.Log.At(&protocol.Error{Code: protocol.BadRequest, Detail: "unknown position kind", Actual: uint64(pos.Kind)})
}

// ResolveStop turns the position at which a reader wants to stop into an offset. Unlike Resolve it accepts any explicit
// offset, because a reader may stop at messages that are not published yet.
func (s Stretch) ResolveStop(pos protocol.Position) (uint64, error) {
	if pos.Kind == protocol.PositionOffset {
		return pos.Value, nil
	}
	return s.Resolve(pos)
}

// Seek returns a cursor whose first section holds offset. The cursor continues from the archive into the log.
func (s Stretch) Seek(offset uint64) (storage.Cursor, error) {
	_, where, err := s.span()
	if err != nil {
		return storage.Cursor{}, err
	}
	c, err := where.Seek(offset)
	if err != nil {
		return c, s.reader.Log.At(err)
	}
	return c, nil
}

// ErrAborted is returned by NextCommitted after it has moved the cursor past aborted messages.
var ErrAborted = errors.New("the messages were aborted")

// NextCommitted returns the next frames at c, like Reader.Next, for a reader that must see only committed messages. It
// stops before the first open transaction and before aborted messages. If c is at aborted messages, it moves c past
// them and returns ErrAborted, and the caller reads again. A partition without transactions takes a shortcut.
//
// Errors: ErrAborted; those of Tracker.CheckSearched and Next.
func (s Stretch) NextCommitted(c *storage.Cursor, stop uint64, size int64) (storage.Section, error) {
	if s.history {
		if err := s.reader.Tracker.CheckSearched(c.Offset); err != nil {
			return storage.Section{}, err
		}
	}
	// Without transactions, read without a limit at the stable offset. The log would have to search for such a limit.
	if !s.reader.Tracker.InUse() {
		before := *c
		section, err := s.reader.Next(c, stop, size)
		if !s.reader.Tracker.InUse() {
			return section, err
		}
		section.Release() // a transaction has begun meanwhile
		*c = before
	}
	// If the partition is unavailable, say so now. The caller could not wait at the stable offset, and would ask again at
	// once.
	if err := s.reader.Log.Unavailable(); err != nil {
		return storage.Section{}, err
	}
	// Read the stable offset before the aborted ranges, because an abort adds its ranges before it raises that offset.
	stable := s.reader.Tracker.Stable().Offset
	aborted := s.reader.Tracker.NextAborted(c.Offset)
	if c.Offset >= min(stable, stop) {
		return storage.Section{}, nil
	}
	if aborted.Base <= c.Offset {
		return storage.Section{}, s.skip(c, min(aborted.End, stable))
	}
	limit := min(stop, stable, aborted.Base)
	section, err := s.nextChecked(c, limit, size)
	// The read has only moved over a gap and reached the aborted range, so start again from there.
	if err == nil && section.Size == 0 && c.Offset >= aborted.Base {
		return s.NextCommitted(c, stop, size)
	}
	return section, err
}

// skip moves c over aborted messages to an offset, and returns ErrAborted.
func (s Stretch) skip(c *storage.Cursor, to uint64) error {
	if c.Offset < s.Start() { // the ranges before the start are joined, so it may have missed committed messages
		to = c.Offset
	}
	next, err := s.Seek(to)
	if err != nil {
		return err
	}
	*c = next
	return ErrAborted
}
