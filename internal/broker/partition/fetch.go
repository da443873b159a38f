package partition

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// span is a log, or its history.
type span interface {
	Start() uint64
	Seek(offset uint64) (storage.Cursor, error)
	SeekTime(ns int64) (uint64, error)
}

// Stretch is the range that a reader reads: the log, or the archive and the log.
type Stretch struct {
	p           *Partition
	history     bool
	uncommitted bool
}

// Stretch returns the log's range, or with history the archive's and the log's.
func (p *Partition) Stretch(history bool) Stretch { return Stretch{p: p, history: history} }

// Uncommitted returns the range that ends at the visible end instead of the stable offset.
func Uncommitted(s Stretch) Stretch {
	s.uncommitted = true
	return s
}

// End is the offset after the range.
func (s Stretch) End() uint64 {
	visible := s.p.Visible()
	if s.uncommitted {
		return visible.Offset
	}
	stable := s.p.producers.tracker.stable(visible)
	if stable < visible.Offset { // a trim may have passed the transaction
		stable = max(stable, s.Start())
	}
	return stable
}

func (s Stretch) span() (*storage.Log, span, error) {
	log, err := s.p.served.Ready()
	switch {
	case err != nil:
		return nil, nil, err
	case s.history:
		return log, log.History(), nil
	case s.p.served.Hidden() > log.Start():
		return log, trimmedLog{log, s.p.served.Hidden()}, nil
	}
	return log, log, nil
}

// trimmedLog hides the messages before the start of the last TRIM record, until their segments are removed.
type trimmedLog struct {
	log   *storage.Log
	start uint64
}

func (l trimmedLog) Start() uint64 { return l.start }

func (l trimmedLog) Seek(offset uint64) (storage.Cursor, error) {
	if offset < l.start {
		return storage.Cursor{}, &storage.RangeError{Offset: offset, Start: l.start, End: l.log.Visible().Offset}
	}
	return l.log.Seek(offset)
}

func (l trimmedLog) SeekTime(ns int64) (uint64, error) {
	offset, err := l.log.SeekTime(ns)
	return max(offset, l.start), err
}

// Start is the first offset of the range; 0 if the partition is not served.
func (s Stretch) Start() uint64 {
	if _, where, err := s.span(); err == nil {
		return where.Start()
	}
	return 0
}

// Resolve turns a position into an offset.
func (p *Partition) Resolve(pos protocol.Position) (uint64, error) {
	return p.Stretch(false).Resolve(pos)
}

// Resolve is Partition.Resolve within the range.
func (s Stretch) Resolve(pos protocol.Position) (uint64, error) {
	p := s.p
	_, where, err := s.span()
	if err != nil {
		return 0, err
	}
	switch pos.Kind {
	case protocol.PositionStart:
		return where.Start(), nil
	case protocol.PositionEnd:
		return s.End(), nil
	case protocol.PositionLast:
		return s.last(pos.Value, where.Start(), s.End()), nil
	case protocol.PositionTime:
		offset, err := where.SeekTime(int64(min(pos.Value, 1<<63-1)))
		if err != nil {
			return 0, p.served.At(err)
		}
		if s.uncommitted {
			return offset, nil
		}
		return min(p.skipAborted(offset), s.End()), nil
	case protocol.PositionOffset:
		if _, err := where.Seek(pos.Value); err != nil {
			return 0, p.served.At(err)
		}
		return pos.Value, nil
	}
	return 0, p.served.At(&protocol.Error{Code: protocol.BadRequest, Detail: "unknown position kind", Actual: uint64(pos.Kind)})
}

// ResolveStop is Resolve, but accepts offsets outside the log.
func (p *Partition) ResolveStop(pos protocol.Position) (uint64, error) {
	return p.Stretch(false).ResolveStop(pos)
}

// ResolveStop is Partition.ResolveStop within the range.
func (s Stretch) ResolveStop(pos protocol.Position) (uint64, error) {
	if pos.Kind == protocol.PositionOffset {
		return pos.Value, nil
	}
	return s.Resolve(pos)
}

// Seek returns a cursor whose first section holds offset.
func (p *Partition) Seek(offset uint64) (storage.Cursor, error) { return p.Stretch(false).Seek(offset) }

// Seek is Partition.Seek within the range. The cursor continues from the archive into the log.
func (s Stretch) Seek(offset uint64) (storage.Cursor, error) {
	_, where, err := s.span()
	if err != nil {
		return storage.Cursor{}, err
	}
	c, err := where.Seek(offset)
	if err != nil {
		return c, s.p.served.At(err)
	}
	return c, nil
}

// Next returns the whole frames at c and advances c.
func (p *Partition) Next(c *storage.Cursor, stop uint64, size int64) (storage.Section, error) {
	log, err := p.served.Ready()
	if err != nil {
		return storage.Section{}, err
	}
	section, err := log.Next(c, stop, size)
	if err != nil {
		return section, p.served.At(err)
	}
	return section, nil
}

// Verify checks the frame that holds offset, so that the log knows of damage there.
func (p *Partition) Verify(offset uint64) {
	_ = p.verify(offset) // whatever is wrong, Seek or Next reports it
}

func (p *Partition) verify(offset uint64) error {
	log, err := p.served.Ready()
	if err != nil {
		return err
	}
	r := log.FrameReader()
	defer r.Close()
	_, err = r.Offset(offset)
	return err
}
