package gate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/clusterinfo"
)

func TestAuditLogDistinguishesClusterChanges(t *testing.T) {
	for want, m := range map[string]clusterinfo.Change{
		"t move 1 from a to b": {Action: clusterinfo.Move, Partition: 1, Node: "a", To: "b"},
		"t cancel move 1":      {Action: clusterinfo.CancelMove, Partition: 1},
		"remove a":             {Action: clusterinfo.Remove, Node: "a"},
		"cancel remove a":      {Action: clusterinfo.CancelRemove, Node: "a"},
	} {
		require.Equal(t, want, Subject(protocol.OpClusterChange, []byte("t"), m.AppendTo(nil)))
	}
}
