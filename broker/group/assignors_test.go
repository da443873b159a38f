package group

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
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
}

// The numbers of moves are those of Kafka's uniform assignor.
func TestStickyMovesOnlyTheShareOfANewMember(t *testing.T) {
	sticky := (&Group{members: []*memberState{{flags: protocol.GroupSticky}}}).assignor()
	var names []string
	var topics []Topic
	for i := range 30 {
		names = append(names, fmt.Sprint("t", i))
		topics = append(topics, Topic{names[i], make([]Holding, 1)})
	}
	var members []Subscriber
	for i, wantMoves := range []int{30, 15, 10, 7, 6} {
		members = append(members, Subscriber{uint64(i + 1), names})
		target := sticky.assign(members, topics)
		_, kept := weigh(topics, target)
		require.Equal(t, wantMoves, len(topics)-kept, "member %d", i+1)
		for n := range topics {
			topics[n].Current[0].Member = target[n][0]
		}
	}
}
