package idstate

import "sync"

// pageSlots makes a page 12 KiB, which is a size of the allocator.
const pageSlots = 2048

type page [pageSlots]slot

// sparePages passes the pages of a resized shard to the next one. All shards grow at about the same time, and would
// otherwise leave as much garbage as the index is large.
var sparePages = sync.Pool{New: func() any { return new(page) }}

// slots is an array of slots whose length is a power of two.
type slots struct {
	len   int
	short []slot  // if len is below pageSlots
	pages []*page // otherwise
}

// newSlots returns n free slots. A large array is made of pooled pages, so that resizing reuses memory.
func newSlots(n int) slots {
	if n < pageSlots {
		return slots{len: n, short: make([]slot, n)}
	}
	pages := make([]*page, n/pageSlots)
	for i := range pages {
		pages[i] = sparePages.Get().(*page)
	}
	return slots{len: n, pages: pages}
}

func (s *slots) at(i int) *slot {
	if s.pages == nil {
		return &s.short[i]
	}
	return &s.pages[uint(i)/pageSlots][uint(i)%pageSlots]
}

// used yields the slots that are not free.
func (s *slots) used(yield func(slot) bool) {
	for i := range s.len {
		if next := s.at(i); !next.free() && !yield(*next) {
			return
		}
	}
}

// release clears the array's pages and returns them to the pool, for the next shard that is resized. s must not be used
// afterwards.
func (s *slots) release() {
	for _, p := range s.pages {
		clear(p[:])
		sparePages.Put(p)
	}
}
