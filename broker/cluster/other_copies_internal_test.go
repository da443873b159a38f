//go:build !skiplong

package cluster

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

func TestTheSourceOfARebuildHasEverythingThatIsCommitted(t *testing.T) {
	p := &meta.Partition{Replicas: []meta.Replica{{ID: 1, Node: 1}, {ID: 2, Node: 2}, {ID: 3, Node: 3}}}
	source := func(states ...adminwire.State) meta.Replica {
		var v view
		for i, state := range states {
			v.Replicas = append(v.Replicas, replicaView{Node: p.Replicas[i].Node, State: state, Voter: true})
		}
		s := newSurvey()
		s.views[v.ID] = v
		return s.sourceFor(v.ID, p, 1)
	}
	require.Equal(t, p.Replicas[2], source(adminwire.Damaged, adminwire.InSync, adminwire.Leader))
	require.Equal(t, p.Replicas[2], source(adminwire.Leader, adminwire.Behind, adminwire.InSync))
	require.Zero(t, source(adminwire.Leader, adminwire.Behind, adminwire.Damaged))
}
