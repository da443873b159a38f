package coordinator

import (
	"fmt"
	"math"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// allocated returns the fewest bytes that one of several calls of f allocates.
func allocated(f func()) uint64 {
	least := uint64(math.MaxUint64)
	for range 5 {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		f()
		runtime.ReadMemStats(&after)
		least = min(least, after.TotalAlloc-before.TotalAlloc)
	}
	return least
}

func TestAPageOfGroupsCostsTheSameAmongMoreGroupsAndTopics(t *testing.T) {
	b := groupBroker(t, vfs.NewMem(), new(clock), 1)
	var lists, descriptions []uint64
	for n := range 50 {
		name := fmt.Sprintf("n%02d", n)
		topic, err := b.Create(name, nil)
		require.NoError(t, err)
		require.NoError(t, commit(topic.Partitions()[0], name, 0, 0))
		if n != 9 && n != 49 {
			continue
		}
		var page protocol.GroupListReply
		var info protocol.GroupInfo
		after := fmt.Sprintf("n%02d", n-3) // not measured: under the race detector, fmt's pool drops buffers at random
		lists = append(lists, allocated(func() { page = b.List(&protocol.TopicList{After: after, Limit: 2}) }))
		descriptions = append(descriptions, allocated(func() { info, err = b.Describe(name, &protocol.GroupDescribe{}, nil) }))
		require.Equal(t, protocol.GroupListReply{More: true, Items: []protocol.GroupSummary{{Name: fmt.Sprintf("n%02d", n-2)}, {Name: fmt.Sprintf("n%02d", n-1)}}}, page)
		require.NoError(t, err)
		require.Equal(t, name, info.Partitions[0].Topic)
	}
	require.Less(t, lists[1], lists[0]+200)
	require.Less(t, descriptions[1], descriptions[0]+200)
}
