package retention

import (
	"iter"
	"maps"
	"math"
	"math/bits"
	"slices"
)

// wordBits is how many offsets share an entry of an offsetSet.
const wordBits = 64

// offsetSet is a set of offsets or indexes. It takes a few bits for each member of a long backlog, and about 30 bytes for
// one that is far from all others. The zero value is empty.
type offsetSet struct {
	words map[uint64]uint64 // by offset / wordBits
	count uint64
}

func (s *offsetSet) add(offset uint64) {
	if s.has(offset) {
		return
	}
	if s.words == nil {
		s.words = make(map[uint64]uint64)
	}
	s.words[offset/wordBits] |= 1 << (offset % wordBits)
	s.count++
}

func (s *offsetSet) has(offset uint64) bool {
	return s.words[offset/wordBits]&(1<<(offset%wordBits)) != 0
}

// overlaps reports whether a member is in [base, end).
func (s *offsetSet) overlaps(base, end uint64) bool {
	if base >= end {
		return false
	}
	first, last := base/wordBits, (end-1)/wordBits
	hasMember := func(n uint64) bool {
		word := s.words[n]
		if n == first {
			word &= math.MaxUint64 << (base % wordBits)
		}
		if n == last {
			word &= math.MaxUint64 >> (wordBits - 1 - (end-1)%wordBits)
		}
		return word != 0
	}
	// A record such as a purge can span far more words than the set has.
	if last-first > uint64(len(s.words)) {
		for n := range s.words {
			if first <= n && n <= last && hasMember(n) {
				return true
			}
		}
		return false
	}
	for n := first; n <= last; n++ {
		if hasMember(n) {
			return true
		}
	}
	return false
}

// ascending yields the members in order. The set must not change meanwhile.
func (s *offsetSet) ascending() iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for _, n := range slices.Sorted(maps.Keys(s.words)) {
			for word := s.words[n]; word != 0; word &= word - 1 {
				if !yield(n*wordBits + uint64(bits.TrailingZeros64(word))) {
					return
				}
			}
		}
	}
}
