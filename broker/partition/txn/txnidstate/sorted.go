package txnidstate

import (
	"iter"
	"slices"
	"sort"
)

// maxRun bounds the IDs that an insertion or a removal moves.
const maxRun = 256

// sortedIDs holds IDs in ascending order, in runs that are never empty.
type sortedIDs [][]*holder

// search returns the place of the first ID that is not below id, or the end of the last run. s is not empty.
func (s sortedIDs) search(id string) (run, at int) {
	run = sort.Search(len(s)-1, func(i int) bool { return s[i][len(s[i])-1].ID >= id })
	at = sort.Search(len(s[run]), func(i int) bool { return s[run][i].ID >= id })
	return run, at
}

// insert adds an ID, and splits its run in two if that has become too long.
func (s *sortedIDs) insert(h *holder) {
	if len(*s) == 0 {
		*s = sortedIDs{{h}}
		return
	}
	n, at := s.search(h.ID)
	run := slices.Insert((*s)[n], at, h)
	(*s)[n] = run
	if len(run) > maxRun {
		*s = slices.Replace(*s, n, n+1, slices.Clone(run[:maxRun/2]), slices.Clone(run[maxRun/2:]))
	}
}

// remove deletes an ID, and frees its run if that is empty, or shrinks it if it is mostly empty.
func (s *sortedIDs) remove(h *holder) {
	n, at := s.search(h.ID)
	run := slices.Delete((*s)[n], at, at+1)
	switch {
	case len(run) == 0:
		*s = slices.Delete(*s, n, n+1)
	case len(run) < cap(run)/4:
		(*s)[n] = slices.Clone(run)
	default:
		(*s)[n] = run
	}
}

// after yields the IDs that follow id.
func (s sortedIDs) after(id string) iter.Seq[*holder] {
	return func(yield func(*holder) bool) {
		if len(s) == 0 {
			return
		}
		first, at := s.search(id)
		for _, run := range s[first:] {
			for _, h := range run[at:] {
				if h.ID != id && !yield(h) {
					return
				}
			}
			at = 0
		}
	}
}
