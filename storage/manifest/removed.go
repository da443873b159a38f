package manifest

// Removed records what rewrites have taken out of a segment. A frame can be absent because a rewrite found it obsolete, or
// because it was lost, and only this record tells the two apart. The zero value is a complete segment.
type Removed struct {
	// Last is the index of the last frame that a rewrite has removed or changed; 0 = none is recorded. No rewrite passes
	// the beginning of an open transaction, so all that began up to here have ended.
	Last uint64 `json:"last,omitempty"`

	Messages bool `json:"messages,omitempty"` // it may lack messages, and not only control records
	Aborts   bool `json:"aborts,omitempty"`   // it may lack records that aborted transactions
	Links    bool `json:"links,omitempty"`    // it may lack records that lead from one job to another
	Lost     bool `json:"lost,omitempty"`     // it may also lack frames that no rewrite has removed, as after a repair

	// Thinned is the offset before which retention has removed the messages that no queue needs; 0 = it has not. Unlike
	// the gaps of compaction, those are a loss to a reader. Releases up to 0.10.0 ignore and drop it.
	Thinned uint64 `json:"thinned,omitempty"`
}

// Unknown returns the record of a segment of which anything may be missing, for any reason.
func Unknown() Removed { return Removed{Messages: true, Aborts: true, Links: true, Lost: true} }

// Union returns the record of a segment that lacks what r or other lacks.
func (r Removed) Union(other Removed) Removed {
	return Removed{
		Last:     max(r.Last, other.Last),
		Messages: r.Messages || other.Messages,
		Aborts:   r.Aborts || other.Aborts,
		Links:    r.Links || other.Links,
		Lost:     r.Lost || other.Lost,
		Thinned:  max(r.Thinned, other.Thinned),
	}
}

// Explains reports whether a missing frame with this index was removed by a rewrite, and not lost.
func (r Removed) Explains(index uint64) bool { return index <= r.Last && !r.Lost }

// WhatWasRemoved returns Segment.Removed. Releases up to 0.8.0 do not store that field. For their segments, it assumes
// that everything is missing which their other fields allow.
func (s *Segment) WhatWasRemoved() Removed {
	switch {
	case !s.Gaps:
		return Removed{}
	case s.Removed != nil:
		return *s.Removed
	case s.Removals == 0: // nothing says why its frames are missing, as after a repair
		return Unknown()
	case s.Pruned: // only control records were removed
		return Removed{Last: s.EndIndex, Aborts: true, Links: true}
	}
	return Removed{Messages: true, Aborts: true, Links: true} // compaction by key may have stopped anywhere in it
}

// SetRemoved sets Segment.Removed, which replaces Segment.Pruned.
func (s *Segment) SetRemoved(r Removed) {
	s.Removed = &r
	s.Pruned = false
}

// MarkLost records that frames of a segment with gaps were given up.
func (s *Segment) MarkLost() {
	s.SetRemoved(s.WhatWasRemoved().Union(Unknown()))
}
