package match

import (
	"iter"
	"slices"
	"sort"
	"strings"
)

// Len returns the number of values.
func (p *Pattern) Len() int { return len(p.exact) + len(p.prefixes) }

// Matches reports whether the pattern accepts a value of its header. It takes at most two binary searches.
func (p *Pattern) Matches(value []byte) bool {
	_, isExact := p.findExact(value)
	return isExact || p.findPrefix(value) >= 0
}

// Lists reports whether the pattern has a value itself, and not only a prefix of it.
func (p *Pattern) Lists(value []byte) bool {
	_, isExact := p.findExact(value)
	return isExact
}

// Headers is the headers of a message. Get returns the first value of a name.
type Headers interface {
	Get(name string) (value []byte, found bool)
}

// Selects reports whether a search with the pattern selects a message. A nil pattern selects every message.
func (p *Pattern) Selects(headers Headers) bool {
	if p == nil {
		return true
	}
	value, found := headers.Get(p.Header)
	return found && p.Matches(value)
}

// ValueSet has one bit for each value of a Pattern.
type ValueSet [MaxValues / 64]uint64

func (s *ValueSet) add(i int)      { s[i/64] |= 1 << (i % 64) }
func (s *ValueSet) has(i int) bool { return s[i/64]&(1<<(i%64)) != 0 }

// AddAll adds the values of another set.
func (s *ValueSet) AddAll(other *ValueSet) {
	for i := range s {
		s[i] |= other[i]
	}
}

// Mark reports, like Matches, whether the filter accepts a header value. It also adds to matched every value of the
// filter that accepts it, so that Unmarked can list those that no message has matched. Several prefixes can match at
// once, and are marked from the longest to the shortest. A prefix that is already marked ends that, since its shorter
// ones are marked too.
func (p *Pattern) Mark(value []byte, matched *ValueSet) bool {
	exact, isExact := p.findExact(value)
	if isExact {
		matched.add(exact)
	}
	if len(p.prefixes) == 0 {
		return isExact
	}
	longest := p.findPrefix(value)
	for i := longest; i >= 0 && !matched.has(len(p.exact)+i); i = p.shorter[i] {
		matched.add(len(p.exact) + i)
	}
	return isExact || longest >= 0
}

// Unmarked yields the values that a set lacks, as a filter spells them.
func (p *Pattern) Unmarked(matched *ValueSet) iter.Seq[string] {
	return func(yield func(string) bool) {
		for i, value := range p.exact {
			if !matched.has(i) && !yield(escape(value)) {
				return
			}
		}
		for i, prefix := range p.prefixes {
			if !matched.has(len(p.exact)+i) && !yield(escape(prefix)+"*") {
				return
			}
		}
	}
}

// maxScanned is the number of exact values up to which testing each for equality is faster than a binary search. Most
// filters have that few.
const maxScanned = 4

// findExact returns the index of value among the pattern's exact values. A short list is scanned instead of searched.
func (p *Pattern) findExact(value []byte) (position int, found bool) {
	if len(p.exact) > maxScanned {
		return p.searchExact(value)
	}
	for i, exact := range p.exact {
		if exact == string(value) {
			return i, true
		}
	}
	return 0, false
}

func (p *Pattern) searchExact(value []byte) (position int, found bool) {
	i := sort.Search(len(p.exact), func(i int) bool { return p.exact[i] >= string(value) })
	return i, i < len(p.exact) && p.exact[i] == string(value)
}

// findPrefix returns the position of the longest prefix with which a value begins, or -1.
func (p *Pattern) findPrefix(value []byte) int {
	after := sort.Search(len(p.prefixes), func(i int) bool { return p.prefixes[i] > string(value) })
	return p.longestPrefix(value, after-1)
}

// longestPrefix returns the index of the longest of the filter's prefixes with which value begins, or -1. last is the
// index of the last prefix that does not sort after value. Any prefix of value is also a prefix of that one, so only
// its chain of shorter prefixes (p.shorter) needs to be tested.
func (p *Pattern) longestPrefix(value []byte, last int) int {
	for i := last; i >= 0; i = p.shorter[i] {
		if prefix := p.prefixes[i]; len(value) >= len(prefix) && string(value[:len(prefix)]) == prefix {
			return i
		}
	}
	return -1
}

// Narrows reports whether the filter after refuses some message that the filter before takes. A text that is no filter
// takes every message.
func Narrows(before, after string) bool {
	old, _ := Parse(before)
	p, _ := Parse(after)
	switch {
	case p == nil:
		return false
	case old == nil || old.Header != p.Header:
		return true
	}
	losesValue := slices.ContainsFunc(old.exact, func(value string) bool { return !p.Matches([]byte(value)) })
	losesPrefix := slices.ContainsFunc(old.prefixes, func(prefix string) bool { return p.findPrefix([]byte(prefix)) < 0 })
	return losesValue || losesPrefix
}

// escape writes a literal value as it must appear in a filter, with a backslash before each character that has a
// special meaning. A space needs one only at the start or the end.
func escape(literal string) string {
	var b strings.Builder
	for i := range len(literal) {
		c := literal[i]
		isInnerSpace := c == ' ' && i > 0 && i < len(literal)-1
		if strings.IndexByte(special, c) >= 0 && !isInnerSpace {
			b.WriteByte('\\')
		}
		b.WriteByte(c)
	}
	return b.String()
}
