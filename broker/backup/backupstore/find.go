package backupstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// ErrNoPoint means that no point matches a Query.
var ErrNoPoint = errors.New("the store has no such point")

// Unusable is the ErrNoPoint of a Query that has rejected all points that it considered.
type Unusable struct{ Last Point }

// Error names the last of them.
func (u *Unusable) Error() string { return fmt.Sprintf("%v: %s cannot be used", ErrNoPoint, u.Last.ID) }

// Unwrap returns ErrNoPoint.
func (u *Unusable) Unwrap() error { return ErrNoPoint }

// Query selects the usable point with the latest time at or before At, or the one with an ID. With neither, it selects
// the usable point that was stored last, whatever its time.
type Query struct {
	At     time.Time
	ID     ID
	Usable func(Point) bool
	Wanted func(key string) bool // selects files
}

// Selection has the reasons why a point may not be the one that the user expects.
type Selection struct {
	Skipped  Point     // the last later point that was not usable; zero = none
	Latest   time.Time // with Query.At: the cut of the record that was stored last
	Repeated bool      // the source's clock was set back, so that it may have shown Query.At twice
	Former   int       // the last earlier chain that is kept because the source's history changed; 0 = none
}

// Find returns the point that q selects. If damage may hide that point, it fails instead of taking an older one.
//
// Errors: ErrNoPoint; *Damage; those of the store.
func Find(ctx context.Context, store Store, q Query) (*View, error) {
	chains, err := liveChains(ctx, store)
	if err != nil {
		return nil, err
	}
	s := search{Query: q}
	for i, c := range slices.Backward(chains) {
		if q.ID.Chain != 0 && q.ID.Chain != c.number {
			continue
		}
		if err := s.consider(ctx, c, chains[:i]); err != nil {
			return nil, err
		}
		// After a clock was wrong, an older chain can be closer to a time.
		if s.best != nil && q.At.IsZero() {
			break
		}
	}
	if s.best == nil {
		if s.doubt == nil && s.Skipped.Chain != 0 && (q.ID.Chain == 0 || q.ID == s.Skipped.ID) {
			// A point was found but is not usable, which says more than ErrNoPoint.
			return nil, &Unusable{s.Skipped}
		}
		return nil, cmp.Or(s.doubt, ErrNoPoint)
	}
	// Tell the caller of the last earlier chain that is kept because the source's history changed.
	for _, c := range chains {
		if c.number < s.best.Chain && c.has(keptName) {
			s.Former = c.number
		}
	}
	s.best.Selection = s.Selection
	return s.best, s.doubt
}

// search is the state of Find, which goes from the newest chain to the oldest.
type search struct {
	Query
	Selection
	best  *View
	doubt error // damage that matters unless an older chain reaches past the time
}

// consider looks in one chain for the point that the query asks for, and keeps it if it is better than what the newer
// chains had. While there is no such point yet, it also records in s.doubt why the right one may be lost, so that Find
// does not silently return an older one.
func (s *search) consider(ctx context.Context, c *chain, older []*chain) (err error) {
	var times timeRange
	if !s.At.IsZero() {
		if times, err = c.timeRange(ctx); err != nil && !isDamage(err) {
			return err
		}
		if s.Latest.IsZero() {
			s.Latest = times.last
		}
	}
	if s.best != nil && !times.overlaps(s.best.Head.Cut, s.At) {
		return nil
	}
	v := &View{Files: map[string]*Content{}}
	end, err := v.replay(ctx, c, s.Query, times)
	switch {
	case err != nil && !isDamage(err):
		return err
	// A newer chain already has a point. Damage in this older chain must not keep that from being restored.
	case s.best != nil:
	case err != nil:
		s.doubt = err
	// The chain ends before the wanted point, so an earlier doubt stands.
	case end == nil:
	// This chain has points on both sides of the wanted one, so nothing is lost.
	case v.Chain != 0:
		s.doubt = nil
	// The chain begins after the wanted point, so the end of the chain before it must be intact.
	default:
		s.doubt = lostEnd(older, end)
	}
	s.Repeated = s.Repeated || v.Repeated
	if s.best == nil && s.Skipped.Chain == 0 {
		s.Skipped = v.Skipped
	}
	if v.Chain != 0 && (s.best == nil || v.Head.Cut.After(s.best.Head.Cut)) {
		s.best = v
	}
	return nil
}

// timeRange is what a chain's first and last record tell about the times of its points. Zero means that it is unknown.
type timeRange struct {
	first, last time.Time
	ordered     bool // the times are known to rise
	unordered   bool // they are known not to; release 0.5.0 records neither
}

// timeRange returns the times of the chain's first and last records, and what is known about whether the times between
// them ascend. They may not if a clock was set back.
func (c *chain) timeRange(ctx context.Context) (timeRange, error) {
	first, err := c.record(ctx, 1)
	if err != nil {
		return timeRange{}, err
	}
	last, err := c.record(ctx, c.last)
	if err != nil {
		return timeRange{}, err
	}
	t := timeRange{first: first.Head.Cut, last: last.Head.Cut}
	t.unordered = last.Unordered || t.last.Before(t.first)
	t.ordered = !t.unordered && !last.Steady.IsZero()
	return t, nil
}

// overlaps reports whether the chain may have a point after from, and at or before to. If the chain's times are unknown
// or out of order, it may have a point at any time.
func (t timeRange) overlaps(from, to time.Time) bool {
	anyTime := t.unordered || t == timeRange{}
	return from.Before(to) && (anyTime || t.last.After(from) && !t.first.After(to))
}

// endsSearch reports whether a search for the time at can stop at the chain's first point after that time. It can if
// the times ascend. If their order was not recorded, it stops only if the chain already begins after at.
func (t timeRange) endsSearch(at time.Time) bool {
	return t.ordered || !t.unordered && t.first.After(at)
}

// replay applies the chain's records to v up to the best point for q: the one with its ID, the last one before its
// time, or else the newest usable one. It returns the first point that reaches or passes what q asks for, if there is
// one. Changes are collected in pending until their point is accepted, because a later point may turn out to be
// unusable.
func (v *View) replay(ctx context.Context, c *chain, q Query, times timeRange) (end *record, _ error) {
	pending := map[string]*Content{} // the files that changed after v's point; nil = removed
	byTime, passedTime := !q.At.IsZero(), false
	for r, err := range c.records(ctx, noData) {
		if err == nil {
			r.Changes = slices.DeleteFunc(r.Changes, func(c change) bool { return !q.Wanted(c.Key) })
			err = v.apply(pending, c, r)
		}
		switch {
		// The wanted point has been reached, and the damage affects only later points.
		case isDamage(err) && end != nil && !times.unordered:
			return end, nil
		case err != nil:
			return nil, err
		// This record only saves the progress of a long copy, and is not a point.
		case r.Unfinished:
			continue
		case byTime && r.Head.Cut.After(q.At):
			end, passedTime = cmp.Or(end, r), true
			if times.endsSearch(q.At) {
				return end, nil
			}
			continue
		}
		// Getting here after a point beyond q.At means that the source's clock was set back. The best point is then the
		// one closest to q.At, which need not be the last.
		v.Repeated = v.Repeated || passedTime
		if byTime && r.Head.Cut.Before(v.Head.Cut) {
			continue
		}
		if !q.Usable(r.Point) {
			v.Skipped = r.Point
			if q.ID == r.ID {
				return nil, nil
			}
			continue
		}
		// The point is usable, so its changes become part of the view.
		v.accept(pending)
		v.Skipped = Point{}
		if q.ID.Chain == 0 || q.ID == r.ID {
			v.Point = r.Point
		}
		if q.ID == r.ID {
			return r, nil
		}
		if q.At.Equal(r.Head.Cut) {
			end = r
		}
	}
	return end, nil
}

// accept applies the pending changes to the view's files, once their point has proved usable. A nil entry removes its
// file.
func (v *View) accept(pending map[string]*Content) {
	for key, f := range pending {
		if f == nil {
			delete(v.Files, key)
		} else {
			v.Files[key] = f
		}
	}
	clear(pending)
}
