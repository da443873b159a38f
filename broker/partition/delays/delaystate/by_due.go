package delaystate

import (
	"cmp"
	"math"
	"slices"
	"sync/atomic"
)

const (
	// A search keeps 1/lookaheadShare of the tickets for later pages. A listing of all tickets therefore needs about this
	// many searches, and what is kept adds 1 % to their memory.
	lookaheadShare = 64

	// maxOutdated bounds the tickets that ByDue skips because they have left or moved since the search.
	maxOutdated = 4096
)

func byDue(a, b Ticket) int { return cmp.Or(cmp.Compare(a.Due, b.Due), cmp.Compare(a.Index, b.Index)) }

// DueSearch finds the earliest tickets after a position. A Book does not keep them in that order, so a search examines
// them all.
//
// Ownership: its caller uses it without the owner's lock.
type DueSearch struct {
	after      Ticket
	page, most int
	earliest   []Ticket // the first most are sorted if cut is set
	cut        bool     // tickets after those were dropped

	found       atomic.Pointer[[]Ticket] // earliest, once the search has ended
	validBefore int64                    // the earliest due time that was added since it began; guarded by the owner
}

// ByDue returns the n tickets that follow a position in the order of due time and index, if the last search has found
// them. Otherwise it begins a new search, to which the caller must pass all tickets.
func (b *Book) ByDue(after Ticket, n int) ([]Ticket, *DueSearch) {
	if page := b.foundAfter(after, n); len(page) == n {
		return page, nil
	}
	search := &DueSearch{after: after, page: n, most: max(n, b.live/lookaheadShare), validBefore: math.MaxInt64}
	b.lastSearch = nil
	if search.most > n {
		b.lastSearch = search
	}
	return nil, search
}

// foundAfter returns up to n of the tickets that follow a position, as far as the last search still knows them.
func (b *Book) foundAfter(after Ticket, n int) (page []Ticket) {
	s := b.lastSearch
	if s == nil || s.found.Load() == nil || byDue(after, s.after) < 0 {
		return nil
	}
	found := *s.found.Load()
	first, isAfter := slices.BinarySearchFunc(found, after, byDue)
	if isAfter {
		first++
	}
	for _, old := range found[first:min(len(found), first+n+maxOutdated)] {
		if len(page) == n || old.Due >= s.validBefore {
			break
		}
		if t, _, waits := b.Get(old.Index); waits && t.Due == old.Due {
			page = append(page, t)
		}
	}
	return page
}

// noteAdded records that a ticket has a new place in the order, which the search may have missed. s may be nil.
func (s *DueSearch) noteAdded(t *Ticket) {
	if s != nil && byDue(*t, s.after) > 0 {
		s.validBefore = min(s.validBefore, t.Due)
	}
}

// Examine considers one ticket.
func (s *DueSearch) Examine(t Ticket) {
	tooLate := s.cut && byDue(t, s.earliest[s.most-1]) > 0
	if tooLate || byDue(t, s.after) <= 0 {
		return
	}
	s.earliest = append(s.earliest, t)
	if len(s.earliest) == 2*s.most {
		s.keepEarliest()
	}
}

func (s *DueSearch) keepEarliest() {
	slices.SortFunc(s.earliest, byDue)
	if len(s.earliest) > s.most {
		s.earliest, s.cut = s.earliest[:s.most], true
	}
}

// End returns the page that was asked for, once all tickets have been examined. The caller must not change it.
func (s *DueSearch) End() []Ticket {
	s.keepEarliest()
	found := slices.Clone(s.earliest) // without the spare room
	s.earliest = nil
	s.found.Store(&found)
	return found[:min(len(found), s.page)]
}
