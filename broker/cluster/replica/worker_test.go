package replica

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheMetadataRunsBeforeThePartitionsThatWait(t *testing.T) {
	var q runQueue
	first, second, metadata := &Group{}, &Group{}, &Group{cfg: GroupConfig{OnCommit: func(uint64) {}}}
	for _, g := range []*Group{first, second, metadata} {
		q.push(g)
	}
	for _, want := range []*Group{metadata, first, second, nil} {
		require.Same(t, want, q.pop())
	}
}
