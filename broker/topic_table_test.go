package broker

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTopicTableKeepsNamesIDsAndOrderWhenANameIsReused(t *testing.T) {
	var table topicTable
	a, b, newB := &Topic{name: "a", id: 3}, &Topic{name: "b", id: 2}, &Topic{name: "b", id: 1}
	table.put(b)
	table.put(a)
	before := table.inOrder()
	table.put(newB)
	require.Equal(t, []*Topic{a, newB}, table.inOrder())
	require.Same(t, b, table.withID(2), "its deletion has yet to find it")

	table.remove(b)
	require.Nil(t, table.withID(2))
	require.Equal(t, []*Topic{a, newB}, table.inOrder())
	table.remove(a)
	require.Equal(t, []*Topic{newB}, table.inOrder())
	require.Equal(t, []*Topic{a, b}, before, "a list that was returned does not change")
}

func TestAChangeOfTheTopicTableRebuildsNothing(t *testing.T) {
	var table topicTable
	for id := range uint64(1000) {
		table.put(&Topic{name: fmt.Sprint(id), id: id})
	}
	topic := &Topic{name: "new", id: 1000}
	allocations := testing.AllocsPerRun(10, func() {
		table.put(topic)
		_ = table.withID(topic.id)
		table.remove(topic)
	})
	require.Less(t, allocations, 10.0)
}
