package txnstate

import (
	"slices"
	"sort"

	"github.com/millrace-mq/millrace/protocol/txn"
)

// ranges is a set of offsets. Its ranges ascend, and neither overlap nor touch.
type ranges []txn.Range

// firstAfter returns the position of the first range that ends after an offset.
func (s ranges) firstAfter(offset uint64) int {
	return sort.Search(len(s), func(i int) bool { return s[i].End > offset })
}

// add merges ascending ranges into the set. It copies only the existing ranges after the first new one, which are
// usually few.
func (s *ranges) add(added []txn.Range) {
	if len(added) == 0 {
		return
	}
	kept := s.firstAfter(added[0].Base)
	later := slices.Clone((*s)[kept:])
	*s = (*s)[:kept]
	for len(added) > 0 || len(later) > 0 {
		if len(later) == 0 || len(added) > 0 && added[0].Base < later[0].Base {
			s.push(added[0])
			added = added[1:]
		} else {
			s.push(later[0])
			later = later[1:]
		}
	}
}

// push adds a range that begins at or after the last one, and merges the two if they overlap or touch.
func (s *ranges) push(r txn.Range) {
	if n := len(*s); n > 0 && r.Base <= (*s)[n-1].End {
		last := &(*s)[n-1]
		last.End = max(last.End, r.End)
		return
	}
	*s = append(*s, r)
}
