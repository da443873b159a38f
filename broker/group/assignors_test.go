package group

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRangeAndRoundRobinAssignAsKafkaDocumentsIt(t *testing.T) {
	members := []Subscriber{{1, []string{"a", "b"}}, {2, []string{"a", "b"}}}
	topics := []Topic{{"a", make([]Holding, 3)}, {"b", make([]Holding, 3)}, {"unread", make([]Holding, 1)}}
	require.Equal(t, Target{{1, 1, 2}, {1, 1, 2}, {0}}, assignRanges(members, topics))
	require.Equal(t, Target{{1, 2, 1}, {2, 1, 2}, {0}}, assignInTurn(members, topics))
}

func TestNewcomerGetsAPartOfEveryTopic(t *testing.T) {
	members := []Subscriber{{1, []string{"a", "b"}}, {2, []string{"a", "b"}}}
	held := slices.Repeat([]Holding{{Member: 1}}, 4)
	topics := []Topic{{"a", held}, {"b", held}}
	require.Equal(t, Target{{1, 1, 2, 2}, {1, 1, 2, 2}}, Assign(members, topics))
	require.Equal(t, Target{{1, 1, 2, 2}, {1, 1, 2, 2}}, assignSticky(members, topics))
}

func TestStickyBalancesEachTopicAndTheTotalsAndThenMovesNothing(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		members, topics := make([]Subscriber, 1+random.IntN(6)), make([]Topic, 1+random.IntN(6))
		for i := range topics {
			topics[i].Name = fmt.Sprint(i)
			for range 1 + random.IntN(9) {
				topics[i].Current = append(topics[i].Current, Holding{random.Uint64N(8), random.IntN(4) == 0})
			}
			for m := range members {
				members[m] = Subscriber{uint64(m + 1), append(members[m].Topics, topics[i].Name)}
			}
		}
		target, totals := assignSticky(members, topics), make([]int, len(members))
		for i, owners := range target {
			counts := make([]int, len(members))
			for p, id := range owners {
				counts[id-1]++
				totals[id-1]++
				topics[i].Current[p] = Holding{Member: id}
			}
			require.LessOrEqual(t, slices.Max(counts)-slices.Min(counts), 1)
		}
		require.LessOrEqual(t, slices.Max(totals)-slices.Min(totals), 1)
		require.Equal(t, target, assignSticky(members, topics))
	}
}
