package logindex

import (
	"testing"

	"github.com/stretchr/testify/require"
)

const cutoff = 100

// follow answers all lookups, and counts them.
func follow(s *FlowWalks, hopOf func(offset uint64) FlowHop) (lookups int) {
	for s.Moving() {
		var hops []FlowHop
		for _, job := range s.Next(100) {
			hops = append(hops, hopOf(job.Offset))
		}
		lookups += len(hops)
		s.Apply(hops, cutoff)
	}
	return lookups
}

func TestALongChainIsNotFollowedFromEachStep(t *testing.T) {
	const page, steps = 1000, 40_000
	s, lookups := &FlowWalks{Topic: "t"}, 0
	for from := uint64(0); from < steps; from += page {
		var keys []uint64
		for i := range uint64(page) {
			keys = append(keys, from+i)
		}
		s.Begin(from, keys)
		lookups += follow(s, func(offset uint64) FlowHop {
			if offset == steps {
				return FlowHop{Open: true}
			}
			return FlowHop{Next: s.linkTo(offset + 1)}
		})
		needed, _ := s.Needed(cutoff)
		require.Equal(t, keys, needed)
		require.Less(t, s.Memory(), int64(2<<20))
	}
	require.Less(t, lookups, 3*steps)
}

func TestAnEndlessChainIsOpenUntilItEnds(t *testing.T) {
	s := &FlowWalks{Topic: "t"}
	s.Begin(0, []uint64{0})
	follow(s, func(offset uint64) FlowHop {
		require.Less(t, offset, uint64(1000))
		return FlowHop{EndedAt: cutoff, Next: s.linkTo(offset + 1)}
	})
	_, open := s.Needed(cutoff + 1)
	require.True(t, open)

	s.Resume()
	follow(s, func(uint64) FlowHop { return FlowHop{EndedAt: cutoff} })
	needed, open := s.Needed(cutoff)
	require.Len(t, needed, 1)
	require.False(t, open)
	needed, _ = s.Needed(cutoff + 1)
	require.Empty(t, needed)
}

func TestACycleNeedsNothing(t *testing.T) {
	s := &FlowWalks{Topic: "t"}
	s.Begin(0, []uint64{0, 1})
	follow(s, func(offset uint64) FlowHop { return FlowHop{Next: s.linkTo(1 - offset)} })
	needed, _ := s.Needed(cutoff)
	require.Empty(t, needed)
}
