package idstate

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestGrowingShardsReuseTheirPages(t *testing.T) {
	x := index{shards: make([]shard, 64)}
	pages := map[*page]bool{}
	for size := pageSlots; size <= 4*pageSlots; size *= 2 {
		for i := range x.shards {
			s := &x.shards[i]
			x.resize(s, size)
			for moved := range s.slots.used {
				require.EqualValues(t, i, moved.number(), "a reused page is empty")
			}
			s.insert(slot{hash: 1, low: uint16(i)})
			for _, p := range s.slots.pages {
				pages[p] = true
			}
		}
	}
	// A shard ends with 4 pages, and has had 7. Under the race detector, a pool drops a quarter of what it gets.
	require.Less(t, len(pages), 6*len(x.shards))
}
