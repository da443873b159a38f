package storage

import (
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/scan"
)

// badFrameError reports that no valid frame begins where one must.
type badFrameError struct {
	pos    int64
	before int64 // position of the previous frame, whose header led to pos and may be the damaged one; pos = none
	why    error
}

func (e *badFrameError) Error() string { return fmt.Sprintf("storage: at %d: %v", e.pos, e.why) }

func (e *badFrameError) Unwrap() error { return e.why }

// recordDamage turns a badFrameError into recorded damage, and returns other errors unchanged. s is acquired, and end
// is the reader's view of the log. It scans from the index entry before the previous frame to the entry after the bad
// position, and records every range that is not an intact frame, so that all readers can find the intact frames around
// it.
//
// Errors: *CorruptError, whose damage is now recorded; those of the disk.
func (s *segment) recordDamage(err error, end mark) error {
	odd, ok := errors.AsType[*badFrameError](err)
	if !ok || s.damageAt(odd.pos) != nil {
		return err
	}
	from, at, ferr := s.floor(index.ByPos, uint64(odd.before))
	if at < 0 {
		from = index.Entry{Offset: s.base, Index: s.firstIndex}
	}
	if ferr == nil {
		_, at, ferr = s.floor(index.ByPos, uint64(odd.pos))
	}
	if ferr != nil {
		return errors.Join(err, ferr)
	}
	if known := s.damageAt(odd.pos); known != nil { // the lookups have verified it
		return known
	}
	to := index.Entry{Pos: s.limit(end), Offset: end.Offset}
	if e := s.sealed.Load(); e != nil {
		to.Offset = e.Offset
	}
	if next, none := s.index.At(at + 1); none == nil && next.Pos < to.Pos {
		to = next
	}
	sc := s.scannerFrom(s.file, from, to.Pos)
	if serr := sc.Run(); serr != nil {
		return errors.Join(err, serr)
	}
	found := s.damageOf(sc, to.Pos, to.Offset)
	if n := len(found); sc.Last.Pos < to.Pos && (n == 0 || found[n-1].EndPos != to.Pos) {
		found = append(found, Damage{Segment: s.id, Pos: sc.Last.Pos, EndPos: to.Pos, From: sc.Last.Offset, To: to.Offset, Kind: odd.why.Error()})
	}
	if len(found) == 0 || !s.replaceDamage(from.Pos, to.Pos, found) {
		return err
	}
	d := found[0] // the last damage at or before the bad position, such as a wrong length that led there
	for _, f := range found {
		if f.Pos <= odd.pos {
			d = f
		}
	}
	if known := s.damageAt(d.Pos); known != nil {
		s.log.store.noteError(known)
		return known
	}
	return err
}

// damageOf converts the holes of a scan to damage. A hole at the tail extends to the given end and offset.
func (s *segment) damageOf(sc *scan.Scan, end int64, offset uint64) (found []Damage) {
	for _, h := range sc.Holes {
		d := Damage{Segment: s.id, Pos: h.Pos, EndPos: h.End, From: h.Before.Offset, To: h.Next, Kind: h.Why.Error()}
		if h.Tail {
			d.EndPos, d.To = end, offset
		}
		found = append(found, d)
	}
	return found
}

// replaceDamage replaces the known damage in [from, to) with found, and reports whether anything changed.
func (s *segment) replaceDamage(from, to int64, found []Damage) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.damaged()
	all := slices.DeleteFunc(slices.Clone(known), func(d Damage) bool { return d.Pos >= from && d.EndPos <= to })
	for _, d := range found {
		if !slices.ContainsFunc(all, func(o Damage) bool { return o.Pos < d.EndPos && d.Pos < o.EndPos }) {
			all = append(all, d)
		}
	}
	slices.SortFunc(all, func(a, b Damage) int { return int(a.Pos - b.Pos) })
	s.damage.Store(&all)
	return !slices.Equal(all, known)
}
