package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

func TestFailedCopiesAreForgottenOnceTheyAreNotNeeded(t *testing.T) {
	for name, c := range map[string]struct {
		change    func(g *Group)
		forgotten bool
	}{
		"the log has caught up": {func(*Group) {}, true},
		"a snapshot is needed":  {func(g *Group) { g.files.offered++ }, false},
		"files have changed":    {func(g *Group) { g.files.announced.count++ }, false},
		"a copy is running":     {func(g *Group) { g.job = func() {} }, false},
		"the replica stops":     {func(g *Group) { g.files.offered, g.stopping = 9, true }, true},
	} {
		forgotten := false
		g := &Group{n: &Node{cfg: Config{OnCopy: func(_ meta.PartitionID, err error) { forgotten = err == nil }}}}
		g.applied, g.files.offered, g.files.failures = 5, 5, 3
		c.change(g)
		g.advanceFiles()
		require.Equal(t, c.forgotten, forgotten, name)
	}
}
